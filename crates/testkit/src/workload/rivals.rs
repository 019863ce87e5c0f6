//! Rivals: a dozen clients that contend for the same keys through `Client::run`, without pauses.
//!
//! In the [liveness phase](super::liveness) every one of them must commit, again and again.
//!
//! Safety is checked under the faults too, in the same way for every [`Contention`]. Each value has
//! a count, and each transaction raises the [total](Contention::total) of the counts by one. So:
//!
//! - No two successful transactions have written the same count: no lost update, no item that is
//!   taken twice, no night that is booked twice.
//! - The total equals the successful transactions, plus at most those with an unknown outcome:
//!   `run` applies its body exactly once.
//!
//! An auditor compares snapshots with that, and with the further invariant of the contention.

mod contention;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::{IgnorePoison, KeyRange, Timestamp};
use kiva_client::{Client, CommitError, IsolationLevel, RunError, Transaction};

pub use self::contention::Contention;
pub(crate) use self::contention::REGION_STARTS;
use self::contention::{BodyError, Job, Ticket};
use super::liveness::Liveness;
use super::{ClientTask, RETRY_PAUSE, Workload, WorkloadClient};

/// Number of rivals. The auditor is one more client.
const RIVALS: u64 = 12;
/// Time in which every rival must commit. A turn of all takes some hundred milliseconds. The bound
/// is below the TTL of locks, so that nobody may depend on their expiry.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(2);
/// The same with deadlocks across stores. Each takes up to half a second to detect, and a turn may
/// have several. The bound is below the client's timeout, which ends an undetected one.
const COMMIT_TIME_WITH_DEADLOCKS_MAX: Duration = Duration::from_secs(5);
/// Pause between two audits.
const AUDIT_PAUSE: Range<Duration> = Duration::from_millis(50)..Duration::from_millis(400);
/// First and longest backoff of [`Retries::Backoff`].
const BACKOFF: Range<Duration> = Duration::from_millis(2)..Duration::from_millis(200);

/// Way in which a rival repeats a transaction after a conflict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retries {
    /// `Client::run`.
    Run,
    /// A loop of begin, commit and exponential backoff, in which a slow transaction starves.
    Backoff,
}

/// Workload of contending transactions.
pub struct Rivals {
    shared: Arc<Shared>,
}

struct Shared {
    contention: Contention,
    retries: Retries,
    liveness: Liveness,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_stopped: bool,
    /// Tickets of the successful transactions, with their clients.
    tickets: BTreeMap<Ticket, u64>,
    /// Number of transactions in progress.
    running: u64,
    /// Number of transactions that have ended with an unknown outcome.
    unknown: u64,
    /// Number of executions of a body.
    attempts: u64,
    audits: u64,
    failure: Option<String>,
}

impl Rivals {
    /// Creates the workload.
    pub fn new(contention: Contention, retries: Retries) -> Self {
        let bound = match contention {
            Contention::Transfers => COMMIT_TIME_WITH_DEADLOCKS_MAX,
            _ => COMMIT_TIME_MAX,
        };
        let liveness = Liveness::new(RIVALS, bound);
        Self { shared: Arc::new(Shared { contention, retries, liveness, state: Mutex::default() }) }
    }
}

impl Workload for Rivals {
    fn name(&self) -> &'static str {
        "rivals"
    }

    fn clients(&self) -> u64 {
        RIVALS + 1
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        let rival = Rival::new(client, &self.shared);
        if rival.client.number < RIVALS {
            Box::pin(rival.contend())
        } else {
            Box::pin(rival.audit_until_stopped())
        }
    }

    fn liveness(&self) -> Option<&Liveness> {
        Some(&self.shared.liveness)
    }

    fn stop(&self) {
        self.shared.lock().is_stopped = true;
    }

    fn has_failed(&self) -> bool {
        self.shared.lock().failure.is_some()
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let auditor = Rival::new(client, &self.shared);
        Box::pin(async move {
            while auditor.audit().await.is_none() {
                auditor.client.clock.sleep(RETRY_PAUSE).await;
            }
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let contention = self.shared.contention;
        let State { tickets, attempts, unknown, audits, failure, .. } = &*self.shared.lock();
        if let Some(failure) = failure {
            return Err(format!("{contention:?}: {failure}").into());
        }
        let committed = tickets.len();
        Ok(format!(
            "{contention:?}: {committed} committed, {attempts} attempts, {unknown} unknown, \
             {audits} audits"
        ))
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    fn is_stopped(&self) -> bool {
        self.lock().is_stopped
    }

    fn fail(&self, failure: String) {
        self.lock().failure.get_or_insert(failure);
    }

    /// Records the end of a transaction.
    fn record(&self, client: u64, result: &Result<Option<Ticket>, RunError>) {
        let mut state = self.lock();
        state.running -= 1;
        match result {
            Ok(Some(ticket)) => {
                self.liveness.on_commit(client);
                if let Some(other) = state.tickets.insert(ticket.clone(), client) {
                    let failure = format!("c{other} and c{client} have both committed {ticket}");
                    state.failure.get_or_insert(failure);
                }
            }
            Ok(None) => self.liveness.on_failure(client, &"found nothing to do"),
            Err(error) => {
                self.liveness.on_failure(client, error);
                state.unknown += u64::from(error.is_unknown());
            }
        }
    }
}

/// Rival or auditor.
struct Rival {
    client: WorkloadClient,
    txn_client: Client,
    shared: Arc<Shared>,
}

impl Rival {
    fn new(client: WorkloadClient, shared: &Arc<Shared>) -> Self {
        let txn_client = client.kv.txn_client().expect("the cluster supports transactions");
        Self { client, txn_client, shared: shared.clone() }
    }

    async fn contend(mut self) {
        let number = self.client.number;
        let contention = self.shared.contention;
        while contention.prepare(&self.txn_client).await.is_err() {
            self.client.clock.sleep(RETRY_PAUSE).await;
        }
        while !self.shared.is_stopped() {
            self.shared.liveness.await_turn(number).await;
            let job = contention.draw_job(number, &mut self.client.rng);
            let start_ts = Cell::new(Timestamp::ZERO);
            self.shared.lock().running += 1;
            let result = self.transact(job, &start_ts).await;
            self.shared.record(number, &result);
            if let (Job::Report(_), Ok(_)) = (job, &result) {
                self.check_report(start_ts.get()).await;
            }
        }
    }

    /// Runs a job to its end, and leaves the start timestamp of its last attempt in `start_ts`.
    async fn transact(
        &self,
        job: Job,
        start_ts: &Cell<Timestamp>,
    ) -> Result<Option<Ticket>, RunError> {
        let body = async |txn: &mut Transaction| {
            self.shared.lock().attempts += 1;
            start_ts.set(txn.start_ts());
            job.execute(txn, &*self.client.clock).await
        };
        match (job, self.shared.retries) {
            (Job::Sale(_), _) => self.attempt(job.isolation(), body).await,
            (_, Retries::Run) => self.txn_client.run(job.isolation(), body).await,
            (_, Retries::Backoff) => {
                let mut rng = self.client.rng.clone();
                let mut backoff = BACKOFF.start;
                loop {
                    match self.attempt(job.isolation(), body).await {
                        Err(RunError::Commit(error)) if error.is_conflict() => {}
                        result => return result,
                    }
                    self.client.clock.sleep(rng.duration(&(backoff / 2..backoff))).await;
                    backoff = (2 * backoff).min(BACKOFF.end);
                }
            }
        }
    }

    /// Runs a body once, between a plain begin and commit.
    async fn attempt<T>(
        &self,
        isolation: IsolationLevel,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, BodyError>,
    ) -> Result<T, RunError> {
        let mut txn = self.txn_client.begin_with(isolation).await?;
        let result = body(&mut txn).await.map_err(|error| {
            error.downcast::<CommitError>().map_or_else(RunError::Body, |it| (*it).into())
        })?;
        txn.commit().await?;
        Ok(result)
    }

    /// Checks that a committed report has all sales up to its commit, unless a read fails.
    async fn check_report(&self, start_ts: Timestamp) {
        let commit_ts = match self.txn_client.settle(start_ts, contention::report_key()).await {
            Ok(Some(commit_ts)) => commit_ts,
            Ok(None) => return self.shared.fail(format!("report {start_ts} is not committed")),
            Err(_) => return,
        };
        let sales = async |ts| {
            self.txn_client.snapshot(ts).scan(contention::sales(), usize::MAX).await.ok()
        };
        if let (Some(read), Some(last)) = (sales(start_ts).await, sales(commit_ts.prev()).await)
            && read != last
        {
            self.shared.fail(format!("report {start_ts} misses a sale before {commit_ts}"));
        }
    }

    async fn audit_until_stopped(mut self) {
        while !self.shared.is_stopped() {
            self.shared.liveness.await_turn(self.client.number).await;
            self.audit().await;
            let pause = self.client.rng.duration(&AUDIT_PAUSE);
            self.client.clock.sleep(pause).await;
        }
    }

    /// Checks a snapshot of all keys; `None` if it could not be read.
    async fn audit(&self) -> Option<()> {
        let least = self.shared.lock().tickets.len() as u64;
        let now = self.txn_client.timestamp().await.ok()?;
        let snapshot = self.txn_client.snapshot(now);
        let pairs = snapshot.scan(KeyRange::ALL, usize::MAX).await.ok()?;
        let mut state = self.shared.lock();
        state.audits += 1;
        let most = state.tickets.len() as u64 + state.unknown + state.running;
        let failure = match self.shared.contention.total(&pairs) {
            Ok(total) if (least..=most).contains(&total) => return Some(()),
            Ok(total) => format!("{total} transactions are applied, instead of {least} to {most}"),
            Err(violation) => violation,
        };
        state.failure.get_or_insert(format!("at {now} {failure}: {pairs:?}"));
        Some(())
    }
}
