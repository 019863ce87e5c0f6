//! Errors of commands as responses, and as statuses where the outcome is unknown.

use kiva_api::wire::{StoreResponse, encode_region_error};
use kiva_kv::Error;
use kiva_proto::errorpb;
use tonic::{Code, Status};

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
