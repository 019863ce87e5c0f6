//! Tests of the transactional commands on an engine.

mod atomic_batch;
mod bounded;
mod layout;
mod model;
mod requests;
mod scripts;
mod shared;
mod support;
mod unequal_gc;
