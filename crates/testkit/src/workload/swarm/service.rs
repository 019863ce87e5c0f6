//! Caller of the transaction service, behind a proxy that sends each request to any of two servers,
//! and repeats commits.

use std::time::Duration;

use futures_util::future::join_all;
use kiva_base::{KeyRange, Order, Timestamp, successor};
use kiva_client::{Client, KvPair, Priority};
use kiva_txn_service::{
    CommitAttempt, KeyWrite, SeenCommits, TxnError, ValidCommit, ValidGet, ValidScan, ValidSettle,
    token,
};

use super::SwarmFeature::{Gc, Serializable};
use super::program::{self, Call, Span};
use super::steps::Attempt;
use super::{Shared, SwarmClient, key_range};
use crate::check::log_replay::{Answer, ObservedTxn, Step, WriteOp};

/// Attempts after which the caller gives up.
const ATTEMPTS_MAX: usize = 3;
/// Pairs in a page of a scan.
const PAGE_PAIRS: usize = 3;

/// Server of the service, with its own cache of regions.
struct ServiceServer {
    client: Client,
    seen: SeenCommits,
}

/// Transaction of a caller, over all its attempts.
struct ServiceTxn<'a> {
    caller: &'a mut SwarmClient,
    servers: &'a [ServiceServer],
    /// Token of its last conflict.
    priority: Option<Priority>,
}

impl SwarmClient {
    pub(super) async fn call_service(&mut self, shared: &Shared) {
        // The service takes a transaction with reads for serializable.
        let is_serializable = self.sometimes(Serializable, 50);
        let mut calls = self.draw_calls(if is_serializable { program::READS } else { &[] });
        calls.extend(self.draw_calls(program::SERVICE_WRITES));
        let other = self.client.kv.another_txn_client().expect("there is a first one");
        let servers = [self.cluster.clone(), other];
        let servers = servers.map(|client| ServiceServer { client, seen: SeenCommits::default() });
        let mut txn = ServiceTxn { caller: self, servers: &servers, priority: None };
        for _ in 0..ATTEMPTS_MAX {
            let begin = shared.log.event();
            let turn = kiva_txn_service::begin(&txn.draw_server().client, txn.priority.clone());
            let Ok(start_ts) = turn.await else { break };
            let observed = ObservedTxn { start_ts, begin, is_serializable, ..Default::default() };
            let attempt = Attempt::begin(shared, observed);
            let commit = txn.call_all(attempt, &calls).await;
            let commit = commit.inspect_err(|error| check_error(attempt, error));
            let Some(commit) = commit.ok().filter(|it| !it.writes.is_empty()) else { break };
            txn.priority = txn.commit(attempt, commit).await;
            if txn.priority.is_none() {
                break;
            }
        }
        // A commit without mutations gives up the reservation.
        drop(CommitAttempt::new(
            txn.draw_server().client.clone(),
            txn.priority,
            Box::new(|_| true),
        ));
    }
}

impl<'a> ServiceTxn<'a> {
    fn draw_server(&mut self) -> &'a ServiceServer {
        &self.servers[self.caller.client.rng.index(self.servers.len())]
    }

    /// Executes the reads, and returns the commit with them and the writes.
    async fn call_all(
        &mut self,
        attempt: Attempt<'_>,
        calls: &[Call],
    ) -> Result<ValidCommit, TxnError> {
        let start_ts = Some(attempt.start_ts());
        let mut commit = ValidCommit { start_ts, ..Default::default() };
        for call in calls {
            match call.clone() {
                Call::Get(keys) => {
                    let get = ValidGet { start_ts, keys: keys.clone() };
                    let read = get.execute(&self.draw_server().client).await?;
                    attempt.add_results(&keys, read.pairs, Step::Read);
                    commit.read_keys.extend(keys);
                }
                Call::Scan(Span { keys, .. }, order) | Call::Stream(keys, order) => {
                    let pairs = self.scan(start_ts, key_range(&keys), order).await?;
                    commit.read_ranges.push(key_range(&keys));
                    attempt.add_scan(&Span { keys, limit: usize::MAX }, order, pairs, Step::Read);
                }
                Call::Write(key, op) => {
                    attempt.add_step(key.clone(), Step::Write(op.clone()));
                    commit.writes.push((key, key_write(op)));
                }
                call => unreachable!("the service has no {call:?}"),
            }
        }
        Ok(commit)
    }

    /// Reads a range page by page.
    async fn scan(
        &mut self,
        start_ts: Option<Timestamp>,
        mut range: KeyRange,
        order: Order,
    ) -> Result<Vec<KvPair>, TxnError> {
        let mut pairs = Vec::new();
        loop {
            let scan = ValidScan { start_ts, range: range.clone(), limit: PAGE_PAIRS, order };
            let page = scan.execute(&self.draw_server().client).await?;
            pairs.extend(page.pairs);
            let Some(KvPair { key, .. }) = pairs.last().filter(|_| page.more) else {
                return Ok(pairs);
            };
            let rest = match order {
                Order::Forward => KeyRange::new(successor(key.as_bytes()), range.end().clone()),
                Order::Reverse => KeyRange::new(range.start().clone(), key.0.clone()),
            };
            range = rest.expect("the last key is in the range");
        }
    }

    /// Sends a commit up to three times, and records all answers. Returns the token of a conflict.
    async fn commit(&mut self, attempt: Attempt<'_>, commit: ValidCommit) -> Option<Priority> {
        let copies = self.caller.client.rng.number(1..4);
        let send = |copy| {
            let server = self.draw_server();
            let delay = Duration::from_micros(copy << self.caller.client.rng.number(8..19));
            let clock = self.caller.client.clock.clone();
            let request = CommitAttempt::new(
                server.client.clone(),
                self.priority.clone(),
                Box::new(|_| true),
            );
            let commit = commit.clone();
            async move {
                clock.sleep(delay).await;
                let result = request.run(commit, &server.seen).await;
                match result.as_ref().inspect_err(|error| check_error(attempt, error)) {
                    Ok(commit_ts) => attempt.add_answer(Answer::Committed(*commit_ts)),
                    Err(TxnError::Unknown(_)) => {}
                    // These say nothing about the other copies.
                    Err(TxnError::Unavailable(_) | TxnError::TooOld(_)) if copies > 1 => {}
                    Err(_) => attempt.add_answer(Answer::Failed),
                }
                result
            }
        };
        let sent = join_all((0..copies).map(send));
        // Dropped commits stand for killed servers. The caller gets the answer to the last copy.
        match self.caller.await_commit(sent).await.and_then(|mut results| results.pop()) {
            Some(Err(TxnError::Conflict { retry, .. })) => {
                return Some(token::decode(&retry).expect("the service has made the token"));
            }
            Some(Err(TxnError::Unknown(_))) | None => self.settle(attempt, &commit).await,
            Some(_) => {}
        }
        None
    }

    async fn settle(&mut self, attempt: Attempt<'_>, commit: &ValidCommit) {
        let (key, _) = self.caller.client.rng.choose(&commit.writes).expect("it has writes");
        let settle = ValidSettle { start_ts: attempt.start_ts(), key: key.clone() };
        match settle.execute(&self.draw_server().client).await {
            Ok(outcome) => attempt.add_settled(key, outcome),
            Err(TxnError::TooOld(_)) if attempt.shared.features.may_erase_records() => {}
            Err(error) => check_error(attempt, &error),
        }
    }
}

/// Checks that an error has a reason.
fn check_error(attempt: Attempt<'_>, error: &TxnError) {
    let is_allowed = match error {
        TxnError::Unavailable(_) => true,
        // Atomic operations may be rolled back, which has the same name, but meet no other write.
        TxnError::Conflict { reason, .. } if attempt.is_only_atomic() => {
            ["rolled back", "deadlock"].iter().any(|cause| reason.starts_with(cause))
        }
        TxnError::Conflict { .. } | TxnError::Unknown(_) => !attempt.with(|txn| txn.is_read_only()),
        TxnError::TooOld(_) => attempt.shared.features.has(Gc),
        TxnError::Invalid(_) => attempt.accept_refusal(),
        TxnError::Denied(_) | TxnError::TooLarge(_) | TxnError::WrongCluster(_) => false,
    };
    if !is_allowed {
        attempt.fail(error);
    }
}

fn key_write(op: WriteOp) -> KeyWrite {
    match op {
        WriteOp::Put(value) => KeyWrite::Put(value),
        WriteOp::Delete => KeyWrite::Delete,
        WriteOp::Add(operand) => KeyWrite::Add(operand),
        WriteOp::Min(operand) => KeyWrite::Min(operand),
        WriteOp::Max(operand) => KeyWrite::Max(operand),
        WriteOp::PutCommitTs => KeyWrite::PutCommitTs,
    }
}
