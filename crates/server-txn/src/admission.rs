//! Limits that all runtimes of a server share, and the sender of a call.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use axum::http::Extensions;
use kiva_base::clock::with_timeout;
use kiva_base::{IgnorePoison, Timestamp};
use kiva_server_rpc::access::Caller;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::memory::call::CallMemory;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::TxnError;
use crate::limits::{CALL_MEMORY, MEMORY_WAIT_MAX, RECENT_COMMITS_MAX, WATCHES_MAX};

/// Context of a call, from the port that has received it.
pub(crate) struct CallOrigin {
    /// `None` without TLS, and for a node.
    pub(crate) caller: Option<Caller>,
    /// Account of the request at the port.
    pub(crate) memory: Option<Arc<CallMemory>>,
}

impl CallOrigin {
    pub(crate) fn of(request: &Extensions) -> Self {
        Self { caller: request.get().cloned(), memory: request.get().cloned() }
    }
}

/// Limits of one server.
pub(crate) struct ServerLimits {
    /// Apart from that of commits, so that reads that wait for locks cannot keep those out.
    pub(crate) reads: CallBudget,
    pub(crate) commits: CallBudget,
    watches: Arc<Semaphore>,
    recent: Mutex<RecentCommits>,
}

/// Memory for calls in progress.
pub(crate) struct CallBudget {
    free: Arc<Semaphore>,
    size: u32,
}

/// Start timestamps of the last commits. Invariant: both fields have the same ones.
#[derive(Default)]
struct RecentCommits {
    by_arrival: VecDeque<Timestamp>,
    all: BTreeSet<Timestamp>,
}

impl ServerLimits {
    pub(crate) fn new(memory: usize) -> Self {
        Self {
            reads: CallBudget::new(memory),
            commits: CallBudget::new(memory),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
            recent: Mutex::default(),
        }
    }

    /// Counts a watch until the permit is dropped.
    pub(crate) fn admit_watch(&self) -> Result<OwnedSemaphorePermit, TxnError> {
        self.watches.clone().try_acquire_owned().map_err(|_| {
            TxnError::Unavailable(format!(
                "the server has its limit of {WATCHES_MAX} watches: use another server, or fewer \
                 and wider ranges"
            ))
        })
    }

    /// Refuses the second commit of a transaction. Stores tell transactions apart by their start
    /// timestamps, so they would acknowledge other writes as a repetition.
    pub(crate) fn admit_once(&self, start_ts: Timestamp) -> Result<(), TxnError> {
        let mut recent = self.recent.lock().ignore_poison();
        if !recent.all.insert(start_ts) {
            // Any other error would claim that the transaction is not committed.
            return Err(TxnError::Unknown(format!(
                "transaction {} was sent to `commit` before: ask `settle` for its outcome, and \
                 use a new `start_ts` for other writes",
                start_ts.0
            )));
        }
        if recent.by_arrival.len() == RECENT_COMMITS_MAX
            && let Some(oldest) = recent.by_arrival.pop_front()
        {
            recent.all.remove(&oldest);
        }
        recent.by_arrival.push_back(start_ts);
        Ok(())
    }
}

impl CallBudget {
    fn new(size: usize) -> Self {
        let size = u32::try_from(size).unwrap_or(u32::MAX);
        Self { free: Arc::new(Semaphore::new(size as usize)), size }
    }

    /// Waits for the memory of a request of `size` bytes, and moves the request here from the
    /// account of the port. On a store it passes that port a second time, and would wait for
    /// itself. A request above the budget takes all of it.
    pub(crate) async fn admit(
        &self,
        origin: &CallOrigin,
        size: usize,
    ) -> Result<OwnedSemaphorePermit, TxnError> {
        let size = u32::try_from(size + CALL_MEMORY).unwrap_or(u32::MAX).min(self.size);
        let turn = self.free.clone().acquire_many_owned(size);
        let Some(Ok(permit)) = with_timeout(&SystemClock, MEMORY_WAIT_MAX, turn).await else {
            return Err(TxnError::Unavailable("the server is busy: try again".into()));
        };
        if let Some(memory) = &origin.memory {
            memory.release_messages();
        }
        Ok(permit)
    }
}
