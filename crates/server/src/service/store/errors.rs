//! Errors of commands as responses, and as statuses where the outcome is unknown.

use axum::body::Body;
use axum::http::Response;
use futures_util::stream;
use kiva_api::wire::{StoreResponse, encode_region_error};
use kiva_base::RegionError;
use kiva_base::api_version::KeyMode;
use kiva_kv::Error;
use kiva_proto::{MethodInfo, errorpb};
use tonic::{Code, Status};

use crate::grpc_message::{header, response};

/// Converts a result into a response, or into a gRPC status if the outcome is unknown.
pub(super) fn to_response<R: StoreResponse>(result: Result<R, Error>) -> Result<R, Status> {
    let mut response = R::default();
    match result {
        Ok(response) => return Ok(response),
        Err(Error::Region(error)) => response.set_region_error(encode_region_error(R::MODE, error)),
        Err(Error::Refused(refusal)) => response.refuse(refusal.to_string()),
        // A status instead of a region error, which clients would read as "not executed".
        Err(error @ (Error::Unknown | Error::Failed(_))) => return Err(to_status(&error)),
    }
    Ok(response)
}

/// Returns a response with an error that clients do not retry.
pub(super) fn refusal<R: StoreResponse>(reason: String) -> R {
    let mut response = R::default();
    response.refuse(reason);
    response
}

/// Converts an error for which the response has no field.
pub(super) fn to_status(error: &Error) -> Status {
    match error {
        Error::Region(_) | Error::Unknown => Status::unavailable(error.to_string()),
        Error::Refused(_) => Status::invalid_argument(error.to_string()),
        Error::Failed(failure) => {
            tracing::error!(error = %failure, "command failed to read its data");
            Status::internal(failure.to_string())
        }
    }
}

/// Converts a gRPC status into a response: on a batch stream, a status would end the stream for all
/// commands.
pub(super) fn response_from_status<R: StoreResponse>(status: Status) -> R {
    let message = status.message().to_owned();
    // Other region errors mean "not executed", and so do other statuses. A client that does not
    // know this field retries, as it does after a lost response.
    let undetermined_result = (status.code() == Code::Unavailable)
        .then(|| errorpb::UndeterminedResult { message: message.clone() });
    let mut response = R::default();
    response.set_region_error(errorpb::Error {
        message,
        undetermined_result,
        ..Default::default()
    });
    response
}

/// Returns the response of any method with `busy` as its region error; `None` if its responses have
/// no such field.
pub(crate) fn busy_response(method: &MethodInfo, busy: RegionError) -> Option<Response<Body>> {
    let mut encoded = Vec::new();
    let error = encode_region_error(KeyMode::Raw, busy);
    prost::encoding::message::encode(method.region_error_field?, &error, &mut encoded);
    let chunks = stream::iter([header(encoded.len()), encoded.into()]);
    Some(response(chunks, async { Status::ok("") }).map(Body::new))
}

#[cfg(test)]
mod tests {
    use kiva_base::codec::DecodeError;
    use kiva_proto::kvrpcpb;

    use super::*;

    #[test]
    fn a_batch_response_says_whether_the_outcome_is_unknown() {
        let undetermined = |error| {
            let status = to_response::<kvrpcpb::RawPutResponse>(Err(error)).expect_err("no answer");
            let response: kvrpcpb::RawPutResponse = response_from_status(status);
            let error = response.region_error.expect("a region error");
            assert!(!error.message.is_empty());
            error.undetermined_result
        };
        assert!(undetermined(Error::Unknown).is_some_and(|unknown| !unknown.message.is_empty()));
        assert_eq!(undetermined(Error::Failed(DecodeError::Malformed("a value").into())), None);
    }
}
