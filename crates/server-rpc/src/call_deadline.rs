//! Deadline of a call, from its header `grpc-timeout`. etcd's JSON gateway obeys it too.
//!
//! Most clients cancel a call at its deadline by themselves, but not `curl`, nor one that has lost
//! its connection to a proxy.

use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::HeaderMap;
use futures_util::future::BoxFuture;
use kiva_base::{Clock, Moment};
use tonic::Status;

use crate::limits::CALL_TIMEOUT_MAX;

/// End of a call.
pub(crate) struct GrpcDeadline {
    at: Moment,
    /// Started by the first wait: most calls have none.
    timer: Option<BoxFuture<'static, ()>>,
}

impl GrpcDeadline {
    /// Returns the deadline of a request that has just arrived.
    pub(crate) fn after(timeout: Duration, clock: &dyn Clock) -> Self {
        Self { at: clock.now() + timeout, timer: None }
    }

    /// Ready with the status of the call once the deadline has passed.
    pub(crate) fn poll(&mut self, clock: &dyn Clock, context: &mut Context<'_>) -> Poll<Status> {
        let timer = self.timer.get_or_insert_with(|| clock.sleep(self.at.since(clock.now())));
        // Clients written in Go know this text.
        timer
            .as_mut()
            .poll(context)
            .map(|()| Status::deadline_exceeded("context deadline exceeded"))
    }
}

/// Returns the timeout of the client in its gRPC header: up to eight digits and a unit.
pub fn client_timeout(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = value.split_at_checked(value.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(60 * 60),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    let count = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    unit.checked_mul(count).map(|timeout| timeout.min(CALL_TIMEOUT_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_timeouts_are_parsed_and_others_ignored() {
        let read = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", value.parse().unwrap());
            client_timeout(&headers)
        };
        assert_eq!(read("2000000u"), Some(Duration::from_secs(2)));
        assert_eq!(read("99999999H"), Some(CALL_TIMEOUT_MAX));
        for wrong in ["", "5", "S", "-1S", "123456789n", "5s"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
        assert_eq!(client_timeout(&HeaderMap::new()), None);
    }
}
