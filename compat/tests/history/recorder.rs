//! Both clients, and the history of their transactions.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::front_end::FrontEnd;
use crate::model::{Client, Lists, Mode, Outcome, Plan, Record};
use crate::rust_client::RustClient;
use crate::{checker, plans, retry};

pub struct Recorder {
    rust: RustClient,
    go: FrontEnd,
    history: Mutex<Vec<Record>>,
}

impl Recorder {
    pub fn connect(scheduler: String) -> Self {
        let rust = RustClient::connect(scheduler.clone());
        let program = std::env::var_os("KIVA_GO_HISTORY").expect("compat/run names the program");
        let go = FrontEnd::start(Command::new(program).arg(scheduler));
        Self { rust, go, history: Mutex::default() }
    }

    /// Executes and records a transaction. Returns its reads, or fails unless it has committed.
    pub fn execute(&self, plan: Plan) -> Result<Lists> {
        let began = Instant::now();
        let (snapshot, outcome) = match plan.mode.client {
            Client::Rust => self.rust.execute(&plan),
            Client::Go => self.go.execute(&plan),
        };
        let record = Record { plan, began, ended: Instant::now(), snapshot, outcome };
        self.history.lock().unwrap().push(record.clone());
        ensure!(record.outcome == Outcome::Committed, "{record:?}");
        Ok(record.snapshot)
    }

    /// Returns the counts of the writers' outcomes so far.
    pub fn summary(&self) -> String {
        let mut counts = [0; 3];
        for record in self.history.lock().unwrap().iter() {
            match record.outcome {
                _ if record.plan.writes.is_empty() => {}
                Outcome::Committed => counts[0] += 1,
                Outcome::Refused(_) => counts[1] += 1,
                Outcome::Unknown(_) => counts[2] += 1,
            }
        }
        let [committed, refused, unknown] = counts;
        format!("{committed} committed, {refused} refused, {unknown} unknown")
    }

    /// Reads the final lists, and panics if the history has an anomaly.
    pub fn check(self) {
        let mut keys = BTreeSet::new();
        for Record { plan, .. } in self.history.lock().unwrap().iter() {
            keys.extend(plan.reads.iter().chain(&plan.writes).cloned());
        }
        // Only the Go client resolves abandoned async commits.
        let mode = Mode { client: Client::Go, ..Mode::default() };
        let last = retry(|| self.execute(plans::read(mode, Vec::from_iter(keys.clone()))));
        let history = self.history.into_inner().unwrap();
        let anomalies = checker::check(&history, &last);
        for (anomaly, id) in &anomalies {
            println!("{anomaly:?} {id}: {:?}", history.iter().find(|it| it.plan.id == *id));
        }
        assert!(anomalies.is_empty(), "{anomalies:?}\nfinal lists: {last:?}");
    }
}
