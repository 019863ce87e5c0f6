//! Benchmark driver for this crate.

use std::hint::black_box;

use bytes::Bytes;
use kiva_raft::{Config, Node};

use crate::group::Group;
use crate::{HEARTBEAT_TICKS, NEVER, Timers};

pub(crate) fn group(voters: u64, timers: Timers) -> Group {
    match timers {
        Timers::Running => Group::new(voters),
        Timers::Stopped => Group::configured(voters, |id| Config {
            heartbeat_ticks: NEVER,
            election_ticks: 2 * NEVER,
            ..Config::new(id)
        }),
    }
}

impl crate::Group for Group {
    fn bursts(&mut self, count: u64, burst: u64, command: &Bytes) {
        for _ in 0..count {
            self.burst(burst, command);
        }
    }

    fn ticks(&mut self, member: usize, count: u64) {
        let node = &mut self.members[member].node;
        for _ in 0..count {
            black_box(&mut *node).tick();
        }
    }

    fn empty_readies(&mut self, count: u64) {
        let node = &mut self.members[0].node;
        for _ in 0..count {
            assert!(black_box(&mut *node).ready().is_none());
        }
    }

    fn heartbeats(&mut self, count: u64) {
        for _ in 0..count {
            for member in &mut self.members {
                for _ in 0..HEARTBEAT_TICKS {
                    member.node.tick();
                }
            }
            self.settle();
        }
    }

    fn applied(&self) -> u64 {
        Self::applied(self).0
    }

    fn messages(&self) -> u64 {
        self.delivered
    }
}

/// Returns the mean heap memory of a node in a group of three after `bursts` of 64, in bytes.
/// `freed` returns the total bytes freed so far. The log is not included, since it is the driver's.
pub fn memory(bursts: u64, is_quiescent: bool, freed: impl Fn() -> usize) -> usize {
    let mut group = group(3, Timers::Running);
    crate::Group::bursts(&mut group, bursts, 64, &Bytes::from(vec![7; 256]));
    crate::Group::heartbeats(&mut group, 4);
    let count = group.members.len();
    let total: usize = group
        .members
        .drain(..)
        .map(|mut member| {
            if is_quiescent {
                member.node.quiesce().expect("there is no work");
            }
            let _log = member.store;
            let before = freed();
            drop(member.node);
            freed() - before
        })
        .sum();
    total / count + size_of::<Node>()
}
