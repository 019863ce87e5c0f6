//! Clients that append to lists, with new lists in each round.
//!
//! The Go and Python clients share their lists, which the feed reads. etcd's client has lists of
//! the same names among etcd's keys. The [checker] judges both histories.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rand::seq::IteratorRandom;
use rand::thread_rng;

use crate::front_end::FrontEnd;
use crate::model::{Client, Lists, Mode, Outcome, Plan, Record};
use crate::zones::{Zones, schedulers};
use crate::{checker, pause, retry};

const REGIONS: usize = 3;
const LISTS: usize = 2 * REGIONS;
/// Workers of a client that has no modes.
const WORKERS: usize = 3;

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// Clients of the transactional keys, and of etcd's.
pub struct Clients([KeySpace; 2]);

/// Clients whose transactions make one history.
struct KeySpace {
    clients: Vec<ListClient>,
    /// Lists at the end of each round.
    rounds: Vec<Lists>,
}

struct ListClient {
    name: &'static str,
    front_end: FrontEnd,
    /// Mode of each worker.
    modes: Vec<Mode>,
    writes: bool,
}

impl Clients {
    pub fn start(zones: &Zones) -> Result<Self> {
        for region in 0..REGIONS {
            zones.ctl(&format!("region split list/{region} --mode txn"))?;
        }
        let program = std::env::var_os("KIVA_GO_HISTORY").context("compat/run names it")?;
        let go = || zones.with_certificate("app", &program);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/endure/front_end.py");
        let python = || zones.with_certificate("app", "python3");
        let client = |name, command: &mut Command| ListClient {
            name,
            front_end: FrontEnd::start(command.arg(schedulers())),
            modes: vec![Mode::default(); WORKERS],
            writes: true,
        };
        let modes = Mode::all().filter(|mode| mode.client == Client::Go).collect();
        let transactional = vec![
            ListClient { modes, ..client("Go", &mut go()) },
            client("Python", python().args(["-B", script, "transactions"])),
            ListClient { writes: false, ..client("feed", python().args(["-B", script, "feed"])) },
        ];
        let etcd = vec![client("etcd", go().arg("-etcd"))];
        Ok(Self([transactional, etcd].map(|clients| KeySpace { clients, rounds: Vec::new() })))
    }

    /// Runs all workers during an event, checks their histories, and returns a summary.
    pub fn round(&mut self, event: impl FnOnce() -> Result<()> + Send) -> Result<String> {
        thread::scope(|scope| {
            let event = scope.spawn(event);
            let summaries = at_once(&mut self.0, |space| space.round(&|| event.is_finished()));
            event.join().expect("the event does not panic")?;
            Ok(summaries?.concat())
        })
    }

    /// Checks that no later fault has changed the lists of a round, and returns a summary.
    pub fn finish(self) -> Result<String> {
        let mut count = 0;
        for KeySpace { clients, rounds } in &self.0 {
            for (round, then) in rounds.iter().enumerate() {
                for client in clients {
                    // A commit with an unknown outcome may have arrived after its round.
                    let now = client.read(round)?;
                    let is_kept = then.iter().all(|(key, list)| now[key].starts_with(list));
                    ensure!(is_kept, "{} reads {now:?} instead of {then:?}", client.name);
                }
                count += then.values().flatten().count();
            }
        }
        Ok(format!("all {count} appends are kept"))
    }
}

impl KeySpace {
    fn round(&mut self, has_ended: &(dyn Fn() -> bool + Sync)) -> Result<String> {
        let round = self.rounds.len();
        let histories = at_once(&self.clients, |client| {
            let records = at_once(&client.modes, |mode| client.work(*mode, round, has_ended));
            Ok(records.context(client.name)?.concat())
        })?;
        let last = self.clients[0].read(round)?;
        let anomalies = checker::check(&histories.concat(), &last);
        let mut summary = String::new();
        for (ListClient { name, .. }, history) in self.clients.iter().zip(&histories) {
            for record in
                history.iter().filter(|it| anomalies.iter().any(|(_, id)| *id == it.plan.id))
            {
                println!("{name}: {record:?}");
            }
            let committed = history.iter().filter(|it| it.outcome == Outcome::Committed).count();
            let slowest = history.iter().map(|it| it.ended - it.began).max().unwrap_or_default();
            summary += &format!("{name} {committed:4} ≤{:4.1} s   ", slowest.as_secs_f64());
        }
        ensure!(anomalies.is_empty(), "{anomalies:?}\nfinal lists: {last:?}");
        self.rounds.push(last);
        Ok(summary)
    }
}

impl ListClient {
    /// Runs transactions until the event has ended, and then until one commits.
    fn work(&self, mode: Mode, round: usize, has_ended: &dyn Fn() -> bool) -> Result<Vec<Record>> {
        let mut history = Vec::new();
        let mut attempt = || {
            let count = if self.writes { 2 } else { 0 };
            let mut writes = keys(round).choose_multiple(&mut thread_rng(), count);
            // Avoids deadlocks of pessimistic locks.
            writes.sort();
            let record = self.execute(mode, round, writes);
            history.push(record.clone());
            committed(record)
        };
        while !has_ended() {
            let _ = attempt();
            pause();
        }
        retry(attempt)?;
        Ok(history)
    }

    fn read(&self, round: usize) -> Result<Lists> {
        retry(|| committed(self.execute(Mode::default(), round, Vec::new())))
    }

    fn execute(&self, mode: Mode, round: usize, writes: Vec<String>) -> Record {
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let plan = Plan { id, mode, reads: keys(round).collect(), writes, checked: None };
        let began = Instant::now();
        let (snapshot, outcome) = self.front_end.execute(&plan);
        Record { plan, began, ended: Instant::now(), snapshot, outcome }
    }
}

fn keys(round: usize) -> impl Iterator<Item = String> {
    (0..LISTS).map(move |list| format!("list/{}/{round}/{list}", list % REGIONS))
}

fn committed(Record { plan, snapshot, outcome, .. }: Record) -> Result<Lists> {
    ensure!(outcome == Outcome::Committed, "{plan:?}: {outcome:?}");
    Ok(snapshot)
}

/// Maps each item on a thread of its own.
fn at_once<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(|| work(item))));
        threads.into_iter().map(|thread| thread.join().ok().context("a worker panics")?).collect()
    })
}
