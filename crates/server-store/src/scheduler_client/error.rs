//! Errors in gRPC statuses and response headers.

use kiva_control::error::SchedulerClientError;
use kiva_proto::pdpb::ResponseHeader;
use tonic::{Code, Status};

pub(super) fn rpc_error(call: &'static str) -> impl FnOnce(Status) -> SchedulerClientError {
    move |status| {
        let reason = status.message().to_owned();
        match status.code() {
            // A broken connection has one of the last four.
            Code::Unavailable
            | Code::Unknown
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Internal => SchedulerClientError::Unanswered { call, reason },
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

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;

    use futures_util::FutureExt;
    use kiva_base::{ManualClock, Moment};
    use kiva_control::error::retry_during_election;
    use kiva_scheduler::limits::SCHEDULER_RETRY_PAUSE;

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
