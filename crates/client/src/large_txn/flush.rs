//! Flushes the writes of a large transaction as locks to the stores.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use kiva_api::store::{CommitMode, Heartbeat, KvReply, KvRequest, LargeTxnStatus, MutationOp};
use kiva_base::{Key, KeyError, Timestamp};
use tracing::Instrument;

use super::resolve::{broadcast_status, commit_secondaries, roll_back};
use crate::committer::{Began, Prewriter, lock_ttl_ms};
use crate::error::CommitError;
use crate::limits::{HEARTBEAT_INTERVAL, LARGE_LOCK_TTL};
use crate::multi_region::{group_by_region, send_batches};
use crate::own_writes::PendingWrite;
use crate::region_request::{ClientCore, ClientRequestError, RetryPolicy};
use crate::rpc::CallError;

/// Flushed writes of one transaction. Dropping it rolls them back.
pub(super) struct Flusher {
    txn: Arc<LargeTxn>,
    /// State of the flushed keys; `None` before the first flush.
    state: Option<FlushState>,
}

/// State shared by the transaction and its background tasks.
pub(super) struct LargeTxn {
    pub(super) core: Arc<ClientCore>,
    pub(super) start_ts: Timestamp,
    began: Began,
    /// Reason why the transaction cannot be committed.
    failure: OnceLock<CommitError>,
}

/// State after the first flush. Keys are in wire form.
///
/// Invariant: `span` covers every flushed key.
struct FlushState {
    /// Primary key.
    primary: Bytes,
    /// First and last flushed key.
    span: (Bytes, Bytes),
    generation: NonZeroU64,
    /// Writes of the last flush, kept for reads.
    last: BTreeMap<Key, MutationOp>,
    /// Resolves when the last flush has succeeded or failed.
    pending_flush: Option<oneshot::Receiver<()>>,
    /// Token that keeps the heartbeat task running.
    heartbeat_guard: Arc<()>,
}

impl Flusher {
    pub(super) fn new(core: Arc<ClientCore>, start_ts: Timestamp, began: Began) -> Self {
        let txn = LargeTxn { core, start_ts, began, failure: OnceLock::new() };
        Self { txn: Arc::new(txn), state: None }
    }

    pub(super) fn txn(&self) -> &LargeTxn {
        &self.txn
    }

    /// Returns the primary key in wire form; `None` before the first flush.
    pub(super) fn primary(&self) -> Option<&Bytes> {
        self.state.as_ref().map(|state| &state.primary)
    }

    /// Returns the writes of the last flush.
    pub(super) fn last(&self) -> Option<&BTreeMap<Key, MutationOp>> {
        self.state.as_ref().map(|state| &state.last)
    }

    /// True if this key, in wire form, may have been flushed.
    pub(super) fn may_contain(&self, key: &Bytes) -> bool {
        let span = self.state.as_ref().map(|state| &state.span);
        span.is_some_and(|(first, last)| first <= key && key <= last)
    }

    /// Returns an error if the transaction cannot be committed.
    pub(super) fn check(&self) -> Result<(), CommitError> {
        self.txn.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Waits for the last flush. Can be cancelled and called again.
    pub(super) async fn wait_for_flush(&mut self) -> Result<(), CommitError> {
        if let Some(state) = &mut self.state
            && let Some(pending_flush) = &mut state.pending_flush
        {
            if pending_flush.await.is_err() {
                // The task was dropped because the runtime shuts down.
                let closing = CallError::Unsent("the client is closing".to_owned());
                let _ = self.txn.failure.set(ClientRequestError::Unknown(closing).into());
            }
            state.pending_flush = None;
        }
        self.check()
    }

    /// Starts to flush at least one write. The previous flush must have finished: requests that
    /// arrive after a later generation have no effect.
    pub(super) fn flush(&mut self, changes: BTreeMap<Key, MutationOp>, timeout: Duration) {
        let codec = &self.txn.core.txn;
        let mutation = |(key, change): (&Key, &MutationOp)| PendingWrite {
            key: codec.wire(key),
            change: change.clone(),
            locked_at: None,
        };
        let mut mutations: Vec<PendingWrite> = changes.iter().map(mutation).collect();
        let (Some(first), Some(last)) = (mutations.first(), mutations.last()) else { return };
        let first = first.key.clone();
        let last = last.key.clone();
        let (done, pending_flush) = oneshot::channel();
        let state = match self.state.take() {
            Some(state) => FlushState {
                span: (state.span.0.min(first), state.span.1.max(last)),
                generation: state.generation.saturating_add(1),
                last: changes,
                pending_flush: Some(pending_flush),
                ..state
            },
            None => {
                // The first mutation becomes the primary. A written key is preferred, because it is
                // more useful for diagnosis than one that is only locked.
                let is_written = |it: &PendingWrite| it.change != MutationOp::Lock;
                let position = mutations.iter().position(is_written).unwrap_or(0);
                mutations.swap(0, position);
                FlushState {
                    primary: mutations[0].key.clone(),
                    span: (first, last),
                    generation: NonZeroU64::MIN,
                    last: changes,
                    pending_flush: Some(pending_flush),
                    heartbeat_guard: Arc::default(),
                }
            }
        };
        let task = FlushTask {
            txn: self.txn.clone(),
            primary: state.primary.clone(),
            generation: state.generation,
            timeout,
            heartbeat_guard: Arc::downgrade(&state.heartbeat_guard),
        };
        self.state = Some(state);
        let span = tracing::debug_span!(
            "flush",
            start_ts = %self.txn.start_ts,
            generation = task.generation,
            keys = mutations.len()
        );
        let task = async move {
            if let Err(error) = task.run(mutations).await {
                let _ = task.txn.failure.set(error);
            }
            let _ = done.send(());
        };
        self.txn.core.spawn.spawn(Box::pin(task.instrument(span)));
    }

    /// Commits all secondary locks in the background, after the primary.
    pub(super) fn finish(mut self, commit_ts: Timestamp) {
        if let Some(FlushState { span, .. }) = self.state.take() {
            let txn = self.txn.clone();
            let work = async move { commit_secondaries(&txn, &span, commit_ts).await };
            self.txn.core.spawn_cleanup(Box::pin(work));
        }
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        if let Some(FlushState { primary, span, pending_flush, .. }) = self.state.take() {
            let txn = self.txn.clone();
            let work = async move {
                // Locks written by a running flush would be missed.
                if let Some(pending_flush) = pending_flush {
                    let _ = pending_flush.await;
                }
                roll_back(&txn, &primary, &span).await;
            };
            self.txn.core.spawn_cleanup(Box::pin(work));
        }
    }
}

/// Flush in progress.
struct FlushTask {
    txn: Arc<LargeTxn>,
    primary: Bytes,
    generation: NonZeroU64,
    timeout: Duration,
    heartbeat_guard: Weak<()>,
}

impl FlushTask {
    /// Prewrites the keys of a flush.
    async fn run(&self, mutations: Vec<PendingWrite>) -> Result<(), CommitError> {
        let core = &self.txn.core;
        let prewriter = Prewriter {
            core,
            primary: self.primary.clone(),
            start_ts: self.txn.start_ts,
            began: self.txn.began,
            for_update_ts: Timestamp::ZERO,
            // The size is unknown. The maximum makes other clients resolve all locks of a region at
            // once.
            txn_size: u64::MAX,
            mode: CommitMode::Large { generation: self.generation },
            rivalry: None,
            // Not zero, so that a reader can push it instead of waiting.
            min_commit_ts: self.txn.start_ts.next(),
        };
        let mut retry = core.retry_state(self.timeout);
        let mut batches = group_by_region(core, &core.txn, mutations, &mut retry).await?;
        if self.generation == NonZeroU64::MIN {
            // A client that meets a lock must find the primary, so its batch is sent first.
            let others = batches.split_off(1);
            send_batches(core, &prewriter, batches).await.map_err(|failure| failure.error)?;
            let heartbeats = send_heartbeats(
                self.txn.clone(),
                self.primary.clone(),
                self.heartbeat_guard.clone(),
            );
            core.spawn.spawn(Box::pin(heartbeats));
            batches = others;
            for batch in &mut batches {
                batch.retry.backoff.renew(core.clock.now());
            }
        }
        send_batches(core, &prewriter, batches).await.map_err(|failure| failure.error)?;
        Ok(())
    }
}

/// Extends the TTL of the primary lock while the transaction exists, and pushes its `min_commit_ts`
/// to the present.
async fn send_heartbeats(txn: Arc<LargeTxn>, primary: Bytes, guard: Weak<()>) {
    let core = &txn.core;
    loop {
        core.clock.sleep(HEARTBEAT_INTERVAL).await;
        if guard.strong_count() == 0 {
            return;
        }
        let mut retry = core.retry_state(HEARTBEAT_INTERVAL);
        // A single lost heartbeat is harmless.
        let Ok(now) = core.timestamp(&mut retry).await else { continue };
        let command = KvRequest::Heartbeat(Heartbeat {
            primary: Key(primary.clone()),
            start_ts: txn.start_ts,
            advise_ttl_ms: lock_ttl_ms(core, txn.began, LARGE_LOCK_TTL),
            min_commit_ts: now,
        });
        let renewed =
            core.send_by_key(&core.txn, &primary, &command, RetryPolicy::Always, &mut retry);
        match renewed.await {
            Ok(KvReply::Heartbeat(Ok(_))) => broadcast_status(&txn, LargeTxnStatus::Running(now)),
            // Rolled back by another client: further writes are useless.
            Ok(KvReply::Heartbeat(Err(error @ KeyError::TxnNotFound { .. }))) => {
                let _ = txn.failure.set(CommitError::RolledBack(error));
                return;
            }
            _ => {}
        }
    }
}
