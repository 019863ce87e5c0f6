//! Executes a transaction in one of the client's ways, and finds out its outcome.

use std::error::Error;
use std::sync::Mutex;

use kiva_base::{IgnorePoison, Key, KeyRange, Timestamp};
use kiva_client::{CommitError, RunError, Transaction};

use super::plan::{Plan, Read};
use super::{AtomicsClient, Mix, Shared};
use crate::check::Value;
use crate::check::replay::{ObservedCommit, WriteOp};
use crate::sim::Probability;
use crate::workload::RETRY_PAUSE;

/// Outcome of a transaction, as its caller is told.
enum Outcome {
    /// Committed; `Client::run` does not return the timestamp.
    Committed(Option<Timestamp>),
    Failed(CommitError),
    /// Failure before the commit.
    Abandoned,
    /// No answer, or a caller that has disconnected.
    Unknown,
}

/// Attempt whose body has ended, so that it may commit.
struct Attempt {
    start_ts: Timestamp,
    marker: Key,
    reads: Vec<(Key, Option<Value>)>,
    writes: Vec<(Key, WriteOp)>,
}

/// Body of a transaction, which remembers its last attempt. If an earlier one commits, the checker
/// finds a marker that no commit has written.
struct Body<'a> {
    plan: &'a Plan,
    shared: &'a Shared,
    last: Mutex<Option<Attempt>>,
}

impl AtomicsClient {
    pub(super) async fn transact(&mut self) {
        let plan = Plan::draw(self.shared.mix, &mut self.client.rng);
        let shared = self.shared.clone();
        let body = Body { plan: &plan, shared: &shared, last: Mutex::default() };
        let begin_event = shared.event();
        let outcome = match self.client.rng.number(0..10) {
            0..=3 if plan.read.is_none() => self.by_write(&body).await,
            0 | 4 | 5 => self.by_run(&body).await,
            _ => self.by_commit(&body).await,
        };
        let Some(attempt) = body.last.into_inner().ignore_poison() else { return };
        if let Outcome::Failed(error) = &outcome {
            self.check_error(&plan, &attempt, error);
        }
        let commit_ts = self.decide(&attempt, &outcome).await;
        let Attempt { marker, reads, writes, .. } = attempt;
        if let Some(commit_ts) = commit_ts {
            let end_event = shared.event();
            let commit = ObservedCommit { commit_ts, begin_event, end_event, reads, writes };
            shared.lock().commits.push(commit);
        }
        if matches!(outcome, Outcome::Unknown) {
            shared.lock().confirmed += u64::from(commit_ts.is_some());
            shared.lock().revoked += u64::from(commit_ts.is_none());
            self.read(KeyRange::prefix(marker.0)).await;
        }
    }

    async fn by_write(&mut self, body: &Body<'_>) -> Outcome {
        let write = self.txn_client.write(|txn: &mut Transaction| body.write(txn, None));
        self.client.wait_or_cancel(write).await.map_or(Outcome::Unknown, Outcome::of_commit)
    }

    async fn by_run(&mut self, body: &Body<'_>) -> Outcome {
        let execute = async |txn: &mut Transaction| body.execute(txn).await;
        let run = self.txn_client.run(body.plan.isolation(), execute);
        match self.client.wait_or_cancel(run).await {
            Some(Ok(())) => Outcome::Committed(None),
            Some(Err(RunError::Commit(error))) => Outcome::of_commit(Err(error)),
            Some(Err(error)) if !error.is_unknown() => Outcome::Abandoned,
            Some(Err(_)) | None => Outcome::Unknown,
        }
    }

    async fn by_commit(&mut self, body: &Body<'_>) -> Outcome {
        let Ok(txn) = self.txn_client.begin_with(body.plan.isolation()).await else {
            return Outcome::Abandoned;
        };
        let mut txn = match self.shared.mix {
            Mix::All => txn.with_commit_modes(self.client.random_commit_modes()),
            Mix::WithoutLocks => txn,
        };
        if body.execute(&mut txn).await.is_err() {
            return Outcome::Abandoned;
        }
        let result = if self.client.rng.happens(Probability::percent(25)) {
            self.client.wait_or_cancel(txn.commit_settled()).await
        } else {
            self.client.commit(txn).await
        };
        result.map_or(Outcome::Unknown, Outcome::of_commit)
    }

    fn check_error(&self, plan: &Plan, attempt: &Attempt, error: &CommitError) {
        let is_allowed = match error {
            CommitError::Conflict(_) => plan.read.is_some(),
            CommitError::Refused(_) => {
                self.shared.lock().refused += 1;
                plan.may_overflow()
            }
            _ => true,
        };
        if !is_allowed {
            let Attempt { start_ts, writes, .. } = attempt;
            self.shared.fail(format!("transaction {start_ts} fails with {error:?}: {writes:?}"));
        }
    }

    /// Returns the commit timestamp, if there is one. Settles some known outcomes too, which must
    /// give the same answer.
    async fn decide(&mut self, attempt: &Attempt, outcome: &Outcome) -> Option<Timestamp> {
        let told = match outcome {
            Outcome::Committed(Some(commit_ts)) => Some(Some(*commit_ts)),
            Outcome::Failed(_) | Outcome::Abandoned => Some(None),
            Outcome::Committed(None) | Outcome::Unknown => None,
        };
        let answer = match told {
            Some(told) => told,
            None => self.settle(attempt).await,
        };
        let start_ts = attempt.start_ts;
        if matches!(outcome, Outcome::Committed(_)) && answer.is_none() {
            self.shared.fail(format!("transaction {start_ts} succeeds, and is rolled back"));
        }
        if self.client.rng.happens(Probability::percent(10)) {
            let again = self.settle(attempt).await;
            if again != answer {
                let failure = format!("transaction {start_ts} ends as {answer:?}, then {again:?}");
                self.shared.fail(failure);
            }
        }
        answer
    }

    /// Settles an attempt by any of its keys, until there is an answer.
    async fn settle(&mut self, attempt: &Attempt) -> Option<Timestamp> {
        let start_ts = attempt.start_ts;
        loop {
            let (key, _) = &attempt.writes[self.client.rng.index(attempt.writes.len())];
            match self.txn_client.settle(start_ts, key.clone()).await {
                Ok(answer) => return answer,
                Err(error) if error.is_retryable() => self.client.clock.sleep(RETRY_PAUSE).await,
                Err(error) => {
                    self.shared.fail(format!("transaction {start_ts} cannot be settled: {error}"));
                    return None;
                }
            }
        }
    }
}

impl Outcome {
    fn of_commit(result: Result<Option<Timestamp>, CommitError>) -> Self {
        match result {
            Ok(commit_ts) => Self::Committed(Some(commit_ts.expect("the marker is a write"))),
            Err(error) if error.is_unknown() => Self::Unknown,
            Err(error) => Self::Failed(error),
        }
    }
}

impl Body<'_> {
    async fn execute(&self, txn: &mut Transaction) -> Result<(), Box<dyn Error + Send + Sync>> {
        let value = match &self.plan.read {
            Some((key, Read::LockedIncrement)) => txn.get_for_update(key.clone()).await?,
            Some((key, _)) => txn.get(key.clone()).await?,
            None => None,
        };
        self.write(txn, value);
        Ok(())
    }

    /// Writes the plan and a new marker. `value` is the result of the plan's read.
    fn write(&self, txn: &mut Transaction, value: Option<Value>) {
        let mut reads = Vec::new();
        let mut writes = Vec::new();
        if let Some((key, read)) = &self.plan.read {
            let overwrite = match read {
                Read::Serializable => None,
                Read::Increment | Read::LockedIncrement => Some(WriteOp::Put(successor(&value))),
                Read::Delete => Some(WriteOp::Delete),
            };
            writes.extend(overwrite.map(|op| (key.clone(), op)));
            reads.push((key.clone(), value));
        }
        writes.extend(self.plan.writes.iter().cloned());
        let (marker, marker_op) = self.plan.marker(self.shared.event());
        writes.push((marker.clone(), marker_op));
        for (key, op) in writes.iter().cloned() {
            match op {
                WriteOp::Put(value) => txn.put(key, value),
                WriteOp::Delete => txn.delete(key),
                WriteOp::Add(operand) => txn.add(key, operand),
                WriteOp::Min(operand) => txn.min(key, operand),
                WriteOp::Max(operand) => txn.max(key, operand),
                WriteOp::PutCommitTs => txn.put_commit_ts(key),
            }
        }
        let attempt = Attempt { start_ts: txn.start_ts(), marker, reads, writes };
        *self.last.lock().ignore_poison() = Some(attempt);
    }
}

fn successor(value: &Option<Value>) -> Value {
    let parse = |value: &Value| std::str::from_utf8(value).ok()?.parse::<i64>().ok();
    let number = value.as_ref().map_or(Some(0), parse).expect("a sum is a number");
    Value::from((number + 1).to_string())
}
