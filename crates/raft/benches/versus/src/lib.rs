//! The same workload on two Raft libraries.

#[path = "../../group/mod.rs"]
mod group;

mod job;
mod kiva;
mod raft_rs;

pub use job::{Job, Library};
pub use kiva::memory as memory_of_kiva;
pub use raft_rs::memory as memory_of_raft_rs;

use bytes::Bytes;

/// A group in one thread with immediate messages and immediately durable writes.
pub trait Group {
    /// Proposes `burst` commands at once and runs until all are applied; repeats that `count`
    /// times.
    fn bursts(&mut self, count: u64, burst: u64, command: &Bytes);

    /// Ticks one member `count` times.
    fn ticks(&mut self, member: usize, count: u64);

    /// Asks the leader for work `count` times when there is none.
    fn empty_readies(&mut self, count: u64);

    /// Runs `count` heartbeat rounds: ticks of all members, heartbeats, and responses.
    fn heartbeats(&mut self, count: u64);

    /// Returns the applied index of the leader.
    fn applied(&self) -> u64;

    /// Returns the number of delivered messages.
    fn messages(&self) -> u64;
}

/// Ticks between heartbeats in both libraries, the default of this crate.
pub const HEARTBEAT_TICKS: u32 = 2;

/// An interval longer than any measurement, in ticks.
pub const NEVER: u32 = 1 << 29;

/// Effect of ticks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Timers {
    /// A heartbeat every [`HEARTBEAT_TICKS`].
    Running,
    /// Neither heartbeats nor elections, to measure the tick alone.
    Stopped,
}
