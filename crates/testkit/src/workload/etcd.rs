//! Workload of etcd's API: transactions, leases, compactions and watches, on random members.
//!
//! [`crate::check::etcd`] has the invariants. At the end every lease has to expire, and every watch
//! has to reach the last revision.

mod requests;
mod watcher;

use std::error::Error;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::IgnorePoison;
use kiva_etcd::pb::watch_request::RequestUnion;
use kiva_etcd::pb::*;
use kiva_etcd::{EtcdError, EtcdResult};

use super::{ClientTask, RETRY_PAUSE, Workload, WorkloadClient};
use crate::check::etcd::{EtcdHistory, KvCall};
use crate::sim::Probability;
use watcher::Watcher;

/// Pause between two requests.
const PAUSE: Range<Duration> = Duration::ZERO..Duration::from_millis(60);
/// TTL of leases in seconds.
const TTL: i64 = 2;

/// Request to a member.
#[derive(Clone, PartialEq, Debug)]
pub enum EtcdCall {
    /// Operation on keys.
    Kv(Operation),
    /// Command for the leader.
    Command(Op),
    /// Requests on a watch stream, and a wait for its responses.
    Watch {
        /// Number of the stream.
        stream: usize,
        /// True for its first call.
        is_new: bool,
        /// Requests in their order.
        requests: Vec<RequestUnion>,
    },
    /// Commands of another member's clients.
    Forward(Vec<Command>),
    /// Request of the operator of a migration, by its number.
    Takeover(u64),
}

/// Response of a member.
#[derive(Clone, Debug)]
pub enum EtcdReply {
    /// Result of an operation on keys.
    Kv(ResponseHeader, OperationResult),
    /// Results of commands.
    Commands(Vec<Reply>),
    /// Responses on a watch stream.
    Watch(Vec<WatchResponse>),
    /// True after a takeover, false after its rehearsal.
    Takeover(bool),
}

/// Workload of etcd's API.
#[derive(Clone, Default)]
pub struct EtcdWorkload(Arc<SharedHistory>);

#[derive(Default)]
struct SharedHistory {
    history: Mutex<EtcdHistory>,
    violation: Mutex<Option<String>>,
    is_stopped: AtomicBool,
}

impl EtcdWorkload {
    fn history(&self) -> MutexGuard<'_, EtcdHistory> {
        self.0.history.lock().ignore_poison()
    }

    fn violation(&self) -> MutexGuard<'_, Option<String>> {
        self.0.violation.lock().ignore_poison()
    }

    fn is_stopped(&self) -> bool {
        self.0.is_stopped.load(Ordering::Relaxed)
    }

    /// Sends an operation to a random member, and records it.
    async fn send(
        &self,
        client: &mut WorkloadClient,
        operation: Operation,
    ) -> Option<OperationResult> {
        let before = self.history().seen.clone();
        let call = client.kv.call_etcd(client.rng.next_u64(), EtcdCall::Kv(operation.clone()));
        let result = call.await.map(|reply| match reply {
            EtcdReply::Kv(header, result) => (header, result),
            other => panic!("unexpected reply to an operation: {other:?}"),
        });
        let mut history = self.history();
        let has_live_lease = match &operation {
            Operation::RequestPut(put) => !history.may_have_ended(put.lease, client.clock.now()),
            _ => false,
        };
        if let Ok((header, _)) = &result {
            history.seen.add(header);
        }
        history.calls.push(KvCall { operation, before, result: result.clone(), has_live_lease });
        result.ok().map(|(_, result)| result)
    }

    async fn read_and_write(self, mut client: WorkloadClient) {
        while !self.is_stopped() {
            if client.rng.happens(Probability::percent(3)) {
                self.compact(&mut client).await;
            } else {
                let revision = self.history().seen.revision;
                let operation = requests::operation(&mut client.rng, revision);
                self.send(&mut client, operation).await;
            }
            client.clock.sleep(client.rng.duration(&PAUSE)).await;
        }
    }

    async fn compact(&self, client: &mut WorkloadClient) {
        let revision = {
            let mut history = self.history();
            let revision = (history.audited_revision() - client.rng.number(0..8) as i64).max(1);
            history.compaction_requested = revision.max(history.compaction_requested);
            revision
        };
        if command(client, Op::Compact(revision)).await.is_ok() {
            let seen = &mut self.history().seen;
            seen.compacted = revision.max(seen.compacted);
        }
    }

    /// Grants leases, attaches keys and renews them for a while; then revokes or abandons them.
    async fn use_leases(self, mut client: WorkloadClient) {
        for id in (1..).take_while(|_| !self.is_stopped()) {
            let mut op = Op::LeaseGrant(LeaseGrantRequest { ttl: TTL, id });
            self.history().leases.insert(id, client.clock.now());
            for _ in 0..client.rng.number(1..8) {
                let sent_at = client.clock.now();
                if let Ok(Some(Outcome::Lease(lease))) = command(&mut client, op).await {
                    let mut history = self.history();
                    if lease.ttl > 0 {
                        history.renew(id, lease.ttl, sent_at);
                    } else if !history.may_have_ended(id, client.clock.now()) {
                        self.violation().get_or_insert(format!("lease {id} has ended early"));
                    }
                }
                let put = PutRequest { lease: id, ..requests::leased_put(&mut client.rng) };
                self.send(&mut client, Operation::RequestPut(put)).await;
                let pause = Duration::ZERO..Duration::from_secs(1);
                client.clock.sleep(client.rng.duration(&pause)).await;
                op = Op::LeaseKeepAlive(id);
            }
            if client.rng.happens(Probability::percent(40)) {
                self.history().leases.remove(&id);
                let _ = command(&mut client, Op::LeaseRevoke(id)).await;
            }
        }
    }

    /// Waits until all leases have expired, and completes the audit.
    async fn finish(self, mut client: WorkloadClient) {
        loop {
            let all = Operation::RequestRange(kiva_etcd::keys::prefix(""));
            if let Some(OperationResult::ResponseRange(all)) = self.send(&mut client, all).await
                && all.kvs.iter().all(|version| version.lease == 0)
            {
                return Watcher::audit(self, client).run().await;
            }
            client.clock.sleep(10 * RETRY_PAUSE).await;
        }
    }
}

async fn command(client: &mut WorkloadClient, op: Op) -> EtcdResult<Option<Outcome>> {
    match client.kv.call_etcd(client.rng.next_u64(), EtcdCall::Command(op)).await? {
        EtcdReply::Commands(mut replies) => Ok(replies.pop().and_then(|reply| reply.outcome)),
        _ => Err(EtcdError::NOT_CAPABLE),
    }
}

impl Workload for EtcdWorkload {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn clients(&self) -> u64 {
        8
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        let workload = self.clone();
        match client.number {
            0 => Box::pin(Watcher::audit(workload, client).run()),
            1 | 2 => Box::pin(Watcher::random(workload, client).run()),
            3 => Box::pin(workload.use_leases(client)),
            _ => Box::pin(workload.read_and_write(client)),
        }
    }

    fn stop(&self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.violation().is_some()
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        Box::pin(self.clone().finish(client))
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        self.violation().clone().map_or(Ok(()), Err)?;
        let history = self.history();
        history.check()?;
        let responses = || history.streams.iter().flat_map(|stream| &stream.responses);
        Ok(format!(
            "{} revisions, {} unknown, {} streams, {} events, {} compacted",
            history.audited_revision(),
            history
                .calls
                .iter()
                .filter(|it| it.result.as_ref().is_err_and(EtcdError::is_unknown))
                .count(),
            history.streams.len(),
            responses().map(|it| it.events.len()).sum::<usize>(),
            responses().filter(|it| it.compact_revision > 0).count(),
        ))
    }
}
