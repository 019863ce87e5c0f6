//! Effect of each optimisation: the same load with it and without.
//!
//! Time is counted in simulation steps. Messages take some steps and everything else takes none, so
//! the numbers are the same on every machine.
//!
//! ```sh
//! cargo test -p kiva-raft --test optimisations -- --nocapture
//! ```
#![expect(clippy::print_stdout, reason = "the measurements are printed")]

mod support;

use std::cell::Cell;
use std::collections::VecDeque;

use kiva_raft::{Config, ReadMode, RoleName};
use support::group::{Group, id};

/// Steps until a message arrives.
const LATENCY: usize = 5;
/// Steps with client requests.
const STEPS: usize = 200;

/// Cost of a load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Cost {
    messages: usize,
    /// 99th percentile of the latency, in steps.
    p99: usize,
}

/// Three nodes with delayed messages; the first is the leader.
struct DelayedGroup {
    group: Group,
    /// Number of messages sent in each of the last steps.
    in_flight: VecDeque<usize>,
}

impl DelayedGroup {
    fn new(adjust: impl Fn(&mut Config)) -> Self {
        let mut group = Group::of(3, adjust);
        group.elect(1);
        Self { group, in_flight: [0; LATENCY - 1].into() }
    }

    /// Runs all nodes and delivers the messages that are due.
    fn step(&mut self) {
        for number in 1..=3 {
            while self.group.ready(number) {
                self.group.sync(number, usize::MAX);
                self.group.apply(number, usize::MAX);
            }
        }
        let known = self.in_flight.iter().sum::<usize>();
        self.in_flight.push_back(self.group.network.len() - known);
        let due = Cell::new(self.in_flight.pop_front().expect("it is never empty"));
        self.group.deliver(|_| due.replace(due.get().saturating_sub(1)) > 0);
    }

    /// Issues `burst` requests in every step and waits for all of them. `done` returns the number
    /// of finished ones.
    fn load(
        &mut self,
        burst: usize,
        mut request: impl FnMut(&mut Group, usize),
        done: impl Fn(&Group) -> usize,
    ) -> Cost {
        let sent = self.group.sent.len();
        let before = done(&self.group);
        let mut waits = Vec::new();
        for step in 0.. {
            if step < STEPS {
                for number in 0..burst {
                    request(&mut self.group, step * burst + number);
                }
            }
            self.step();
            let answered = done(&self.group) - before;
            waits.extend((waits.len()..answered).map(|number| step - number / burst));
            if waits.len() == STEPS * burst {
                break;
            }
            assert!(
                step < 100 * STEPS,
                "{} of {} requests are answered",
                waits.len(),
                STEPS * burst
            );
        }
        waits.sort_unstable();
        Cost { messages: self.group.sent.len() - sent, p99: waits[waits.len() * 99 / 100] }
    }

    fn writes(&mut self, burst: usize) -> Cost {
        let request = |group: &mut Group, number: usize| {
            group.propose(1, &format!("write {number}")).expect("it leads");
        };
        self.load(burst, request, |group| group.applied.get(&id(1)).map_or(0, Vec::len))
    }

    fn reads(&mut self) -> Cost {
        let request = |group: &mut Group, number: usize| {
            let context = number.to_be_bytes().to_vec().into();
            group.peer(1).node().read_index(context).expect("it leads");
        };
        self.load(1, request, |group| group.reads.get(&id(1)).map_or(0, Vec::len))
    }
}

/// Prints the cost of a load with an optimisation and without.
fn compare(name: &str, of: impl Fn(bool) -> Cost) -> [Cost; 2] {
    let costs = [true, false].map(of);
    println!("{name}\n    with    {:?}\n    without {:?}", costs[0], costs[1]);
    costs
}

/// Covers OPT-bench: every optimisation enabled by default lowers latency or work.
#[test]
fn every_optimisation_lowers_latency_or_messages() {
    let [with, without] = compare("several appends in flight", |is_on| {
        let in_flight = if is_on { Config::new(id(1)).inflight_messages_max } else { 1 };
        DelayedGroup::new(|config| config.inflight_messages_max = in_flight).writes(1)
    });
    assert_eq!(with.p99, 2 * LATENCY, "requests do not wait for each other");
    assert!(3 * with.p99 <= 2 * without.p99);

    let [with, without] = compare("many entries in one append", |is_on| {
        let bytes = if is_on { Config::new(id(1)).append_bytes_max } else { 1 };
        DelayedGroup::new(|config| config.append_bytes_max = bytes).writes(16)
    });
    assert!(8 * with.messages <= without.messages && with.p99 <= without.p99);

    let [with, without] = compare("lease reads", |is_on| {
        let mode = if is_on { ReadMode::Lease { ticks: 8 } } else { ReadMode::Confirm };
        let mut delayed = DelayedGroup::new(|config| config.reads = mode);
        // The first read acquires the lease.
        delayed.reads();
        delayed.reads()
    });
    assert_eq!((with.p99, with.messages), (0, 0));
    assert!(without.p99 >= 2 * LATENCY && without.messages > 0);
}

/// A partitioned node that returns deposes no leader.
#[test]
fn a_pre_vote_saves_an_election() {
    let terms = [true, false].map(|is_on| {
        let mut delayed = DelayedGroup::new(|config| config.pre_vote = is_on);
        let before = delayed.group.term(1);
        delayed.group.isolate(3);
        for _ in 0..5 {
            delayed.group.tick(3, 20);
            delayed.group.stabilise_only(&[3]);
        }
        delayed.group.heal();
        delayed.group.tick(1, 2);
        delayed.group.stabilise();
        (delayed.group.term(1) - before, delayed.group.role(1))
    });
    assert_eq!(terms[0], (0, RoleName::Leader));
    assert!(terms[1].0 > 0 && terms[1].1 != RoleName::Leader, "{:?}", terms[1]);
}

/// Off by default, because it costs messages: followers receive the commit index with the next
/// append.
#[test]
fn eager_commit_costs_messages() {
    let [with, without] = compare("eager commit index", |is_on| {
        DelayedGroup::new(|config| config.eager_commit = is_on).writes(1)
    });
    assert!(with.messages > without.messages && with.p99 == without.p99);
    assert!(!Config::new(id(1)).eager_commit);
}
