//! Limits that all runtimes of a server share, and the sender of a call.

use std::sync::Arc;

use axum::http::Extensions;
use kiva_base::clock::with_timeout;
use kiva_server_rpc::access::Caller;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::memory::call::CallMemory;
use kiva_txn_service::{SeenCommits, TxnError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{CALL_MEMORY, MEMORY_WAIT_MAX, WATCHES_MAX};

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
    pub(crate) seen_commits: SeenCommits,
}

/// Memory for calls in progress.
pub(crate) struct CallBudget {
    free: Arc<Semaphore>,
    size: u32,
}

impl ServerLimits {
    pub(crate) fn new(memory: usize) -> Self {
        Self {
            reads: CallBudget::new(memory),
            commits: CallBudget::new(memory),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
            seen_commits: SeenCommits::default(),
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
