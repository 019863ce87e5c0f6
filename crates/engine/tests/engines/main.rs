//! Tests of both engines through their public interface.

mod amplification;
mod contract;
mod crash_points;
mod damage;
mod differential;
mod memory;
mod stepped;
mod tree;
