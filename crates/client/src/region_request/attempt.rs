//! A single attempt: choice of the replica, call, tracing span.
//!
//! A command goes to the leader of its region. A read may go to any replica ([`ReadFrom`]):
//!
//! ```text
//!  read ─▶ a nearby replica ─┬─ answers ──────────────────▶ done
//!                            └─ refuses or times out ─▶ the leader
//! ```
//!
//! After a refusal the leader is asked, because another replica may be behind, busy or removed and
//! knows no more about the region. Only while the leader's store is marked unreachable, the attempt
//! ends with the replica's error.

use std::sync::Arc;

use kiva_api::store::{
    CommitMode, ExtensionReply, ExtensionRequest, KvReply, KvRequest, SerializablePrewrite,
};
use kiva_base::{Moment, Peer, RegionError, StoreId};
use tracing::Instrument;
use tracing::field::Empty;

use super::{ClientCore, RetryState};
use crate::keyspace::KeyCodec;
use crate::limits::{CALL_TIMEOUT, REPLICA_TIMEOUT};
use crate::options::ReadFrom;
use crate::region_cache::{RecoveryAction, Route, recovery_action};
use crate::rpc::{CallError, Context, StoreInfo};

impl Route {
    /// Returns the context of a command for the leader.
    pub(crate) fn leader_context(&self, codec: &KeyCodec, retry: &RetryState) -> Context {
        Context {
            region: self.region.id,
            epoch: self.region.epoch,
            peer: self.leader,
            api_version: codec.api_version(),
            read_from: ReadFrom::Leader,
            resolved_locks: retry.resolved_locks.iter().copied().chain(retry.validates).collect(),
            is_retry: retry.is_lost,
        }
    }
}

impl ClientCore {
    /// Sends a command once.
    pub(crate) async fn call_once(
        &self,
        route: &Route,
        codec: &KeyCodec,
        command: &KvRequest,
        retry: &mut RetryState,
    ) -> Result<KvReply, CallError> {
        let context = route.leader_context(codec, retry);
        // Locks found by a read are resolved by writes, which use the same retry state.
        if retry.read_from != ReadFrom::Leader
            && command.is_read()
            // Boxed, to keep the futures of all commands small.
            && let Some((peer, store)) = Box::pin(self.pick_replica(route, retry)).await
        {
            let context = Context { peer, read_from: retry.read_from, ..context.clone() };
            let error = match self.call_store(&store, &context, command, retry).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            self.handle_replica_error(&store, &error);
            if !self.should_try_leader(route, peer, &error) {
                return Err(error);
            }
        }
        self.call_store(&route.store, &context, command, retry).await
    }

    /// Sends a request that only Kiva's stores serve to the leader of a region, once.
    pub(crate) async fn call_extension(
        &self,
        route: &Route,
        request: &ExtensionRequest,
        retry: &mut RetryState,
    ) -> Result<ExtensionReply, CallError> {
        let began = self.clock.now();
        let timeout = CALL_TIMEOUT.min(retry.backoff.remaining(began));
        let span = tracing::debug_span!(
            "attempt",
            command = request.name(),
            region = route.region.id.get(),
            store = route.store.id.get(),
            attempt = retry.backoff.attempts() + 1,
            outcome = Empty,
        );
        let context = route.leader_context(&self.txn, retry);
        let result = self.stores.send_extension(&route.store, &context, request, timeout);
        let result = result.instrument(span.clone()).await;
        if !span.is_disabled() {
            span.record("outcome", outcome(&result));
        }
        self.note_answer(&result, began + timeout, retry);
        result
    }

    async fn call_store(
        &self,
        store: &Arc<StoreInfo>,
        context: &Context,
        command: &KvRequest,
        retry: &mut RetryState,
    ) -> Result<KvReply, CallError> {
        let began = self.clock.now();
        let remaining = retry.backoff.remaining(began);
        let timeout = match context.read_from {
            ReadFrom::Leader => CALL_TIMEOUT.min(remaining),
            // Leaves half of the time to the leader.
            ReadFrom::AnyReplica | ReadFrom::StaleReplica => REPLICA_TIMEOUT.min(remaining / 2),
        };
        let span = tracing::debug_span!(
            "attempt",
            command = command.name(),
            region = context.region.get(),
            store = store.id.get(),
            attempt = retry.backoff.attempts() + 1,
            outcome = Empty,
        );
        let result = match (command, &retry.one_phase_reads) {
            (KvRequest::Prewrite(prewrite), Some(reads))
                if prewrite.mode == CommitMode::OnePhase =>
            {
                let request =
                    SerializablePrewrite { prewrite: prewrite.clone(), reads: reads.to_vec() };
                self.stores.prewrite_serializable(store, context, request, timeout)
            }
            _ => self.stores.send(store, context, command, timeout),
        };
        let result = result.instrument(span.clone()).await;
        if !span.is_disabled() {
            span.record("outcome", outcome(&result));
        }
        self.note_answer(&result, began + timeout, retry);
        result
    }

    /// Renews the deadline of an operation if the store has answered after `due`. Only a slow
    /// transfer keeps a call open for that long.
    pub(crate) fn note_answer<T>(
        &self,
        result: &Result<T, CallError>,
        due: Moment,
        retry: &mut RetryState,
    ) {
        let now = self.clock.now();
        if now > due && matches!(result, Ok(_) | Err(CallError::Region(_))) {
            retry.backoff.on_slow_answer(now);
        }
    }

    /// Returns a store. Asks the scheduler only once, for callers that can do without.
    pub(crate) async fn store_if_known(
        &self,
        id: StoreId,
        retry: &RetryState,
    ) -> Option<Arc<StoreInfo>> {
        if let Some(store) = self.regions.store(id) {
            return Some(store);
        }
        let found = self.with_deadline(self.scheduler.store(id), retry).await;
        Some(self.regions.insert_store(found?.ok()??))
    }

    /// True if the leader may answer a read that `tried` has failed.
    fn should_try_leader(&self, route: &Route, tried: Peer, error: &CallError) -> bool {
        if self.regions.is_unreachable(route.leader.store, self.clock.now()) {
            return false;
        }
        let lacks_data = matches!(error, CallError::Region(RegionError::DataIsNotReady { .. }));
        tried.id != route.leader.id || lacks_data
    }

    /// Updates the region cache after an error of a follower.
    fn handle_replica_error(&self, store: &Arc<StoreInfo>, error: &CallError) {
        match error {
            CallError::Unsent(_) | CallError::Lost(_) => self.mark_unreachable(store),
            CallError::Region(refusal) => {
                if let RecoveryAction::InvalidateStore(_) = recovery_action(refusal) {
                    self.regions.invalidate_store(store);
                }
            }
            CallError::Unserved(_) | CallError::TurnedAway(_) | CallError::Malformed(_) => {}
        }
    }
}

/// Result of an attempt for the tracing span. Error texts of stores are left out because they may
/// contain keys.
fn outcome<R>(result: &Result<R, CallError>) -> String {
    match result {
        Ok(_) => "answered".to_owned(),
        Err(CallError::Region(RegionError::Other(_))) => "refused".to_owned(),
        Err(CallError::TurnedAway(_)) => "rejected".to_owned(),
        Err(error) => error.to_string(),
    }
}
