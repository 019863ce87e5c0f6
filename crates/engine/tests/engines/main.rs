//! Tests of both engines through their public interface.

mod contract;
mod damage;
mod differential;
mod memory;
mod tree;
