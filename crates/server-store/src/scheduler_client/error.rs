//! Errors of calls to the scheduler, and the retry of those that an election causes.

use kiva_base::Clock;
use kiva_engine::EngineError;
use kiva_proto::pdpb::ResponseHeader;
use kiva_raftstore::meta::MetaError;
use kiva_scheduler::wire::WireError;
use kiva_server_rpc::limits::{JOIN_TIMEOUT, SCHEDULER_RETRY_PAUSE};
use tonic::{Code, Status};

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
}

pub(super) fn rpc_error(call: &'static str) -> impl FnOnce(Status) -> SchedulerClientError {
    move |status| {
        let reason = status.message().to_owned();
        match status.code() {
            // A broken connection has one of the last three.
            Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded => {
                SchedulerClientError::Unanswered { call, reason }
            }
            _ => SchedulerClientError::Refused { call, reason },
        }
    }
}

pub(super) fn check_header(
    call: &'static str,
    header: &Option<ResponseHeader>,
) -> Result<(), SchedulerClientError> {
    match header.as_ref().and_then(|header| header.error.as_ref()) {
        None => Ok(()),
        Some(error) => Err(SchedulerClientError::Refused { call, reason: error.message.clone() }),
    }
}

/// Repeats a call of a starting store while the scheduler has no leader, up to [`JOIN_TIMEOUT`].
pub(crate) async fn retry_during_election<
    T,
    F: Future<Output = Result<T, SchedulerClientError>>,
>(
    clock: &dyn Clock,
    is_stopping: impl Fn() -> bool,
    mut call: impl FnMut() -> F,
) -> Result<T, SchedulerClientError> {
    let give_up = clock.now() + JOIN_TIMEOUT;
    loop {
        let result = call().await;
        let is_temporary = match &result {
            Err(SchedulerClientError::Unanswered { .. }) => true,
            Err(SchedulerClientError::Refused { reason, .. }) => reason.starts_with("not leader"),
            _ => false,
        };
        if !is_temporary || clock.now() >= give_up || is_stopping() {
            return result;
        }
        clock.sleep(SCHEDULER_RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;

    use futures_util::FutureExt;
    use kiva_base::{ManualClock, Moment};

    use super::*;

    /// Returns whether a call succeeds whose first attempts fail with these statuses.
    fn succeeds_after(failures: impl IntoIterator<Item = Status>) -> bool {
        let clock = ManualClock::new(Moment::default(), 0);
        let mut failures = failures.into_iter();
        let call = || ready(failures.next().map_or(Ok(()), |it| Err(rpc_error("ReportLog")(it))));
        let mut retried = pin!(retry_during_election(&clock, || false, call));
        loop {
            match retried.as_mut().now_or_never() {
                Some(result) => return result.is_ok(),
                None => clock.advance(SCHEDULER_RETRY_PAUSE),
            }
        }
    }

    #[test]
    fn a_start_outlasts_an_election_but_not_a_refusal_or_an_outage() {
        let no_leader = || Status::unavailable("not leader");
        assert!(succeeds_after([Status::unknown("transport error"), no_leader()]));
        assert!(!succeeds_after([Status::permission_denied("a client is no store")]));
        assert!(!succeeds_after(std::iter::repeat_with(no_leader)));
    }
}
