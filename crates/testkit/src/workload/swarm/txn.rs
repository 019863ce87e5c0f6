//! Runs transactions in each of the client's ways, and records their outcomes.

use std::mem::take;
use std::sync::Mutex;

use futures_util::future::join_all;
use kiva_base::{IgnorePoison, Order, Timestamp};
use kiva_client::{
    CommitError, CommitModes, IsolationLevel, ReadFrom, RunError, Transaction, TxnReadError,
};

use super::SwarmFeature::*;
use super::program::{self, Call, Span};
use super::steps::{Attempt, CallError};
use super::{Shared, SwarmClient, key, key_range};
use crate::check::commit_log::Event;
use crate::check::log_replay::{Answer, ObservedTxn};

/// Old start timestamps of each client.
const OLD_STARTS: usize = 30;

/// Attempts of a transaction that the client repeats.
struct Attempts<'a> {
    shared: &'a Shared,
    begin: Event,
    is_serializable: bool,
    last: Mutex<Option<Attempt<'a>>>,
}

impl SwarmClient {
    /// Runs random transactions, and after the faults one that must commit.
    pub(super) async fn run_txns(&mut self) {
        let shared = self.shared.clone();
        let official = self.official_client();
        if self.has(OldStarts) {
            let timestamps = join_all((0..OLD_STARTS).map(|_| self.cluster.timestamp())).await;
            self.old_timestamps.extend(timestamps.into_iter().flatten());
        }
        while !shared.is_stopped() {
            self.hold_live_keys();
            if let Some(client) = &official {
                let only_reads = self.client.rng.happens(shared.features.reads);
                let calls = self.draw_calls(if only_reads { &[Gets] } else { program::OFFICIAL });
                self.run_official(&shared, client, &calls).await;
            } else if self.sometimes(ManyKeys, 15) || self.sometimes(Sweeps, 10) {
                let calls = self.draw_sweep();
                self.run_once(&shared, &calls).await;
            } else if self.sometimes(Queues, 15) {
                let call = self.draw_take();
                self.run_with_retries(&shared, &[call]).await;
            } else if self.client.rng.happens(shared.features.reads) {
                self.only_read(&shared).await;
            } else if self.sometimes(ReadsAhead, 15) {
                self.used_keys.insert(key(self.favourite));
                self.client.read_ahead(&self.cluster, key(self.favourite)).await;
            } else if self.sometimes(Settles, 15) {
                self.settle_any(&shared).await;
            } else if self.sometimes(Bursts, 10) {
                self.run_burst(&shared).await;
            } else if self.sometimes(Service, 15) {
                self.call_service(&shared).await;
            } else if self.sometimes(LargeTxns, 10) {
                self.run_large(&shared).await;
            } else if self.sometimes(ManualLargeTxns, 5) {
                self.run_manual_large(&shared).await;
            } else if self.sometimes(Retries, 15) {
                self.write_with_retries(&shared).await;
            } else if self.sometimes(Retries, 30) {
                let calls = self.draw_calls(program::ALL);
                self.run_with_retries(&shared, &calls).await;
            } else {
                let calls = self.draw_calls(program::ALL);
                self.run_once(&shared, &calls).await;
            }
            shared.note(take(&mut self.used), &take(&mut self.used_keys));
            self.release_live_keys();
            self.pause(shared.features.pause_ms_max).await;
        }
        self.commit_at_last().await;
    }

    /// Repeats a transaction on the first and the last key until it commits.
    pub(super) async fn commit_at_last(&mut self) {
        let shared = self.shared.clone();
        let live = self.hold_live_keys();
        // A lock changes no value, which would hide a wrong one from the last reads.
        let calls = [live.start, live.end - 1].map(|number| Call::Lock(key(number)));
        let official = self.official_client();
        loop {
            let is_committed = match &official {
                Some(client) => self.run_official(&shared, client, &calls).await,
                None => self.run_with_retries(&shared, &calls).await,
            };
            if is_committed {
                return self.release_live_keys();
            }
            self.pause(500).await;
        }
    }

    /// Reads all keys in every way.
    pub(super) async fn read_all(&self, read_from: ReadFrom) -> Result<(), CallError> {
        let all = Span { keys: 0..self.shared.features.keys(), limit: usize::MAX };
        let calls = [
            Call::Get(all.keys.clone().map(key).collect()),
            Call::Scan(all.clone(), Order::Forward),
            Call::Scan(all, Order::Reverse),
        ];
        // A read that has ended binds only the snapshots that are taken after it.
        for call in calls {
            self.read(&self.shared, &[call], read_from, None).await?;
        }
        Ok(())
    }

    async fn only_read(&mut self, shared: &Shared) {
        let calls = self.draw_calls(program::READS);
        let earlier = if self.sometimes(OldSnapshots, 30) { self.draw_commit_ts() } else { None };
        let read_from = self.draw_replica();
        let _ = self.read(shared, &calls, read_from, earlier).await;
    }

    /// Reads at this timestamp, or at a new one.
    async fn read(
        &self,
        shared: &Shared,
        calls: &[Call],
        read_from: ReadFrom,
        at: Option<Timestamp>,
    ) -> Result<(), CallError> {
        let (begin, start_ts) = match at {
            Some(ts) => (0, ts),
            None => (shared.log.event(), self.cluster.timestamp().await?),
        };
        let reads_from_leader = read_from == ReadFrom::Leader;
        let observed = ObservedTxn { start_ts, begin, reads_from_leader, ..Default::default() };
        let mut txn = self.cluster.begin_at(start_ts).with_read_from(read_from);
        self.call_all(Attempt::begin(shared, observed), &mut txn, calls).await
    }

    async fn call_all(
        &self,
        attempt: Attempt<'_>,
        txn: &mut Transaction,
        calls: &[Call],
    ) -> Result<(), CallError> {
        for call in calls {
            attempt.call(txn, call, &*self.client.clock).await?;
        }
        Ok(())
    }

    /// Begins a transaction at a new timestamp, or at one that was left unused.
    async fn begin(&mut self, attempts: &mut Attempts<'_>) -> Option<Transaction> {
        let equal_ts = self.spare_ts.take().filter(|_| self.sometimes(EqualTimestamps, 80));
        let old_ts = || self.sometimes(OldStarts, 20).then(|| self.old_timestamps.pop()).flatten();
        match equal_ts.or_else(old_ts) {
            Some(start_ts) => {
                attempts.begin = 0;
                self.cluster.resume(start_ts, attempts.isolation()).await.ok()
            }
            None => self.cluster.begin_with(attempts.isolation()).await.ok(),
        }
    }

    /// Sends several commits at once, so that a store decides them in one batch.
    async fn run_burst(&mut self, shared: &Shared) {
        let mut attempts = Vec::new();
        let mut commits = Vec::new();
        for _ in 0..self.client.rng.number(2..7) {
            let mut only = Attempts::new(shared, false);
            let Some(mut txn) = self.begin(&mut only).await else { continue };
            let attempt = only.next(&txn);
            for call in &self.draw_calls(program::WRITES) {
                attempt.write(&mut txn, call);
            }
            // To the store this is a commit that was delayed until its client had given up.
            if self.sometimes(Settles, 10) {
                self.settle(attempt).await;
            }
            attempts.push(attempt);
            commits.push(txn.commit());
        }
        for (attempt, result) in attempts.into_iter().zip(join_all(commits).await) {
            self.finish(attempt, Some(result)).await;
        }
    }

    async fn run_once(&mut self, shared: &Shared, calls: &[Call]) {
        let mut attempts = Attempts::new(shared, self.sometimes(Serializable, 50));
        let Some(txn) = self.begin(&mut attempts).await else { return };
        let modes = self.draw_commit_modes();
        let mut txn = txn.with_commit_modes(modes).with_read_from(self.draw_replica());
        let attempt = attempts.next(&txn);
        if self.call_all(attempt, &mut txn, calls).await.is_err() {
            return attempt.add_answer(Answer::Failed);
        }
        let result = if self.sometimes(Settles, 25) {
            self.await_commit(txn.commit_settled()).await
        } else {
            self.await_commit(txn.commit()).await
        };
        if let (Some(Ok(commit_ts)), CommitModes::TWO_PHASES) = (&result, modes) {
            self.spare_ts = *commit_ts;
        }
        self.finish(attempt, result).await;
    }

    /// Returns true if the transaction has committed.
    async fn run_with_retries(&mut self, shared: &Shared, calls: &[Call]) -> bool {
        let attempts = Attempts::new(shared, self.sometimes(Serializable, 50));
        let cluster = self.cluster.clone();
        let clock = self.client.clock.clone();
        let body = async |txn: &mut Transaction| {
            let attempt = attempts.next(txn);
            for call in calls {
                attempt.call(txn, call, &*clock).await?;
            }
            Ok(())
        };
        let result = self.await_commit(cluster.run(attempts.isolation(), body)).await;
        let is_committed = matches!(result, Some(Ok(())));
        let Some(attempt) = attempts.last() else { return false };
        match result {
            Some(Ok(())) => self.finish(attempt, Some(Ok(None))).await,
            Some(Err(RunError::Commit(error))) if !error.is_locked() => {
                self.finish(attempt, Some(Err(error))).await;
            }
            Some(Err(_)) => attempt.add_answer(Answer::Failed),
            None => self.finish(attempt, None).await,
        }
        is_committed
    }

    async fn write_with_retries(&mut self, shared: &Shared) {
        let calls = self.draw_calls(program::WRITES);
        let attempts = Attempts::new(shared, false);
        let cluster = self.cluster.clone();
        let write = cluster.write(|txn| {
            let attempt = attempts.next(txn);
            for call in &calls {
                attempt.write(txn, call);
            }
        });
        let result = self.await_commit(write).await;
        if let Some(attempt) = attempts.last() {
            self.finish(attempt, result).await;
        }
    }

    /// Waits for a commit; `None` if its caller disconnects.
    pub(super) async fn await_commit<T>(&mut self, commit: impl Future<Output = T>) -> Option<T> {
        let commit = Box::pin(commit);
        if self.has(Disconnects) && !self.shared.is_stopped() {
            self.client.wait_or_cancel(commit).await
        } else {
            Some(commit.await)
        }
    }

    /// Records the result of a commit, and settles it if that tells nothing.
    pub(super) async fn finish(
        &mut self,
        attempt: Attempt<'_>,
        result: Option<Result<Option<Timestamp>, CommitError>>,
    ) {
        match result {
            Some(Ok(commit_ts)) => attempt.add_answer(Answer::Committed(commit_ts)),
            Some(Err(error)) if !error.is_unknown() => {
                attempt.check_error(&error);
                attempt.add_answer(Answer::Failed);
            }
            _ if self.has(Settles) => {
                self.settle(attempt).await;
                match attempt.with(|txn| txn.answers.last().copied()) {
                    Some(Answer::Committed(_)) => self.shared.lock().confirmed += 1,
                    Some(Answer::Failed) => self.shared.lock().revoked += 1,
                    None => {}
                }
            }
            _ => {}
        }
    }

    /// Settles some transactions of any client that have ended, however long ago.
    async fn settle_any(&mut self, shared: &Shared) {
        let ended = {
            let txns = &shared.lock().observed.txns;
            Vec::from_iter((0..txns.len()).filter(|&at| !txns[at].answers.is_empty()))
        };
        for _ in 0..4 {
            let Some(&position) = self.client.rng.choose(&ended) else { return };
            self.settle(Attempt { shared, position }).await;
        }
    }

    async fn settle(&mut self, attempt: Attempt<'_>) {
        let mut keys = attempt.with(|txn| txn.written_keys());
        keys.retain(|key| key_range(&self.shared.live()).contains(key.as_bytes()));
        let Some(key) = self.client.rng.choose(&keys) else { return };
        self.shared.note([Settles], [key]);
        match self.cluster.settle(attempt.start_ts(), key.clone()).await {
            Ok(outcome) => attempt.add_settled(key, outcome),
            Err(TxnReadError::TooOld { .. }) if self.shared.features.may_erase_records() => {}
            failed => drop(attempt.read(failed)),
        }
    }

    pub(super) fn draw_commit_modes(&mut self) -> CommitModes {
        CommitModes {
            one_phase: self.sometimes(OnePhase, 70),
            async_commit: self.sometimes(AsyncCommit, 70),
        }
    }

    pub(super) fn draw_replica(&mut self) -> ReadFrom {
        if self.sometimes(FollowerReads, 30) {
            ReadFrom::AnyReplica
        } else if self.sometimes(StaleReads, 30) {
            ReadFrom::StaleReplica
        } else {
            ReadFrom::Leader
        }
    }

    /// Draws the timestamp of an acknowledged commit, or the one before it.
    fn draw_commit_ts(&mut self) -> Option<Timestamp> {
        let state = self.shared.lock();
        let txn = self.client.rng.choose(&state.observed.txns)?;
        let Answer::Committed(Some(commit_ts)) = *txn.answers.first()? else { return None };
        Some([commit_ts, commit_ts.prev()][self.client.rng.index(2)])
    }
}

impl<'a> Attempts<'a> {
    fn new(shared: &'a Shared, is_serializable: bool) -> Self {
        Self { shared, begin: shared.log.event(), is_serializable, last: Mutex::default() }
    }

    fn isolation(&self) -> IsolationLevel {
        if self.is_serializable { IsolationLevel::Serializable } else { IsolationLevel::Snapshot }
    }

    /// Begins an attempt, which means that the one before it has failed.
    fn next(&self, txn: &Transaction) -> Attempt<'a> {
        let Self { begin, is_serializable, .. } = *self;
        let start_ts = txn.start_ts();
        let observed = ObservedTxn { start_ts, begin, is_serializable, ..Default::default() };
        let attempt = Attempt::begin(self.shared, observed);
        if let Some(earlier) = self.last.lock().ignore_poison().replace(attempt) {
            earlier.add_answer(Answer::Failed);
        }
        attempt
    }

    fn last(&self) -> Option<Attempt<'a>> {
        *self.last.lock().ignore_poison()
    }
}
