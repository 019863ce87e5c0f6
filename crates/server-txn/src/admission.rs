//! Limits that all runtimes of a server share, and the sender of a call.

use std::sync::Arc;

use axum::http::Extensions;
use kiva_base::byte_queue::{ByteLimit, BytePermit, ByteQueue};
use kiva_client::FeedGroup;
use kiva_server_rpc::access::Caller;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::memory::call::CallMemory;
use kiva_txn_service::{SeenCommits, TxnError};

use crate::limits::{CALL_MEMORY, WATCH_BUFFER_UNITS, WATCH_MEMORY, WATCH_UNITS};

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
    watches: ByteQueue,
    pub(crate) feeds: FeedGroup,
    pub(crate) seen_commits: SeenCommits,
}

/// Memory for calls in progress.
pub(crate) struct CallBudget(ByteQueue);

impl ServerLimits {
    pub(crate) fn new(memory: usize) -> Self {
        Self {
            reads: CallBudget::new(memory),
            commits: CallBudget::new(memory),
            watches: ByteQueue::new(ByteLimit::Hard(WATCH_UNITS * memory)),
            feeds: FeedGroup::new(WATCH_BUFFER_UNITS * memory),
            seen_commits: SeenCommits::default(),
        }
    }

    /// Counts a watch until the permit is dropped.
    pub(crate) fn admit_watch(&self) -> Result<BytePermit, TxnError> {
        self.watches.try_take(WATCH_MEMORY).ok_or_else(|| {
            let limit = self.watches.limit() / WATCH_MEMORY;
            TxnError::Unavailable(format!(
                "the server has its limit of {limit} watches: use another server, more memory, or \
                 fewer and wider ranges"
            ))
        })
    }
}

impl CallBudget {
    fn new(size: usize) -> Self {
        Self(ByteQueue::new(ByteLimit::Hard(size)))
    }

    /// Waits for the memory of a request of `size` bytes, and moves the request here from the
    /// account of the port. On a store it passes that port a second time, and would wait for
    /// itself. A request above the budget takes all of it.
    pub(crate) async fn admit(
        &self,
        origin: &CallOrigin,
        size: usize,
    ) -> Result<BytePermit, TxnError> {
        let bytes = size + CALL_MEMORY;
        let permit = match self.0.try_take(bytes) {
            None => self.0.take(bytes).unless_stalled(&SystemClock).await,
            taken => taken,
        };
        let permit =
            permit.ok_or_else(|| TxnError::Unavailable("the server is busy: try again".into()))?;
        if let Some(memory) = &origin.memory {
            memory.release_messages();
        }
        Ok(permit)
    }
}
