//! Errors of calls to the scheduler, and the retry of those that an election causes.

use kiva_base::Clock;
use kiva_engine::EngineError;
use kiva_raftlog::LogWriteError;
use kiva_raftstore::meta::MetaError;
use kiva_scheduler::limits::{JOIN_TIMEOUT, SCHEDULER_RETRY_PAUSE};
use kiva_scheduler::wire::WireError;

/// Reasons why the scheduler cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SchedulerClientError {
    /// No endpoint has answered.
    #[error(
        "no scheduler answers at {}: {last}; start one with `kiva scheduler`, or correct \
         --schedulers", endpoints.join(", ")
    )]
    Unreachable {
        /// Endpoints that were tried.
        endpoints: Vec<String>,
        /// Error of the last endpoint.
        last: String,
    },
    /// The store is shutting down.
    #[error("stopped before a scheduler answered")]
    Stopped,
    /// The scheduler has refused a call.
    #[error("the scheduler refuses {call}: {reason}")]
    Refused {
        /// Name of the call.
        call: &'static str,
        /// Text of the refusal.
        reason: String,
    },
    /// The store has been decommissioned or declared lost.
    #[error("the store has been removed from the cluster")]
    Tombstone,
    /// A call has reached no leader, or has lost its answer.
    #[error("the scheduler does not answer {call}: {reason}")]
    Unanswered {
        /// Name of the call.
        call: &'static str,
        /// Text of the error.
        reason: String,
    },
    /// The scheduler has sent a malformed response.
    #[error("the scheduler's answer to {call} is malformed: {source}")]
    Malformed {
        /// Name of the call.
        call: &'static str,
        /// Malformed field.
        source: WireError,
    },
    /// Unreadable metadata of the store.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// Failure of the store's engine.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Failure to write the Raft log.
    #[error(transparent)]
    Log(#[from] LogWriteError),
}

/// Result of a call to the scheduler.
pub type SchedulerCallResult<T> = Result<T, SchedulerClientError>;

impl SchedulerClientError {
    /// Creates the error of a call that may succeed later.
    pub fn unanswered(call: &'static str, reason: impl ToString) -> Self {
        Self::Unanswered { call, reason: reason.to_string() }
    }

    /// Creates the error of a call that the scheduler has refused.
    pub fn refused(call: &'static str, reason: impl ToString) -> Self {
        Self::Refused { call, reason: reason.to_string() }
    }

    /// Returns the text without the name of the call.
    pub(crate) fn into_reason(self) -> String {
        match self {
            Self::Refused { reason, .. } | Self::Unanswered { reason, .. } => reason,
            other => other.to_string(),
        }
    }

    /// Returns true if an election or an outage may be the cause.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Unanswered { .. } => true,
            Self::Refused { reason, .. } => reason.starts_with("not leader"),
            _ => false,
        }
    }
}

/// Repeats a call while the scheduler has no leader, up to [`JOIN_TIMEOUT`].
pub async fn retry_during_election<T, F: Future<Output = SchedulerCallResult<T>>>(
    clock: &dyn Clock,
    is_stopping: impl Fn() -> bool,
    mut call: impl FnMut() -> F,
) -> SchedulerCallResult<T> {
    let give_up = clock.now() + JOIN_TIMEOUT;
    loop {
        let result = call().await;
        let is_temporary = result.as_ref().is_err_and(SchedulerClientError::is_temporary);
        if !is_temporary || clock.now() >= give_up || is_stopping() {
            return result;
        }
        clock.sleep(SCHEDULER_RETRY_PAUSE).await;
    }
}
