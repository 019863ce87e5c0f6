//! Errors of commands as responses, and as statuses where the outcome is unknown.

use std::any::TypeId;

use kiva_api::wire::{StoreResponse, encode_region_error};
use kiva_kv::Error;
use kiva_proto::errorpb;
use kiva_proto::kvrpcpb::RawScanResponse;
use tonic::{Code, Status};

use super::client::ClientKind;

/// Converts a result into a response, or into a gRPC status if the outcome is unknown or the client
/// would overlook the error.
pub(super) fn to_response<R: StoreResponse + 'static>(
    client: ClientKind,
    result: Result<R, Error>,
) -> Result<R, Status> {
    // It takes the region for empty.
    let ignores_region_errors =
        client == ClientKind::Python && TypeId::of::<R>() == TypeId::of::<RawScanResponse>();
    match result {
        Ok(response) => Ok(response),
        Err(Error::Region(error)) if !ignores_region_errors => {
            Ok(with_region_error(encode_region_error(R::MODE, error)))
        }
        Err(Error::Refused(reason)) => refusal(client, reason.to_string()),
        // A status instead of a region error, which clients would read as "not executed".
        Err(error) => Err(to_status(&error)),
    }
}

/// Returns an error that the client reports, and does not retry for long.
pub(super) fn refusal<R: StoreResponse>(client: ClientKind, reason: String) -> Result<R, Status> {
    if !R::HIDES_REFUSAL || client == ClientKind::Kiva {
        let mut response = R::default();
        response.refuse(reason);
        return Ok(response);
    }
    match client {
        // A batch stream has no status, and this is the region error that Go returns at once.
        ClientKind::Go | ClientKind::TiDb => Ok(with_region_error(errorpb::Error {
            message: reason,
            raft_entry_too_large: Some(Default::default()),
            ..Default::default()
        })),
        _ => Err(Status::invalid_argument(reason)),
    }
}

fn with_region_error<R: StoreResponse>(error: errorpb::Error) -> R {
    let mut response = R::default();
    response.set_region_error(error);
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
    with_region_error(errorpb::Error { message, undetermined_result, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use kiva_base::RegionError;
    use kiva_base::codec::DecodeError;
    use kiva_kv::Refusal;
    use kiva_proto::kvrpcpb;

    use super::*;

    #[test]
    fn a_batch_response_says_whether_the_outcome_is_unknown() {
        let undetermined = |error| {
            let status = to_response::<kvrpcpb::RawPutResponse>(ClientKind::Go, Err(error))
                .expect_err("no answer");
            let response: kvrpcpb::RawPutResponse = response_from_status(status);
            let error = response.region_error.expect("a region error");
            assert!(!error.message.is_empty());
            error.undetermined_result
        };
        assert!(undetermined(Error::Unknown).is_some_and(|unknown| !unknown.message.is_empty()));
        assert_eq!(undetermined(Error::Failed(DecodeError::Malformed("a value").into())), None);
    }

    #[test]
    fn no_client_can_take_a_failed_raw_scan_for_an_empty_one() {
        let scan = |client, error| to_response::<RawScanResponse>(client, Err(error));
        let refused = || Error::Refused(Refusal::KeyTooLarge { size: 8_300 });
        for client in [ClientKind::Rust, ClientKind::Python, ClientKind::Java, ClientKind::Unknown]
        {
            assert!(scan(client, refused()).is_err_and(|it| it.message().contains("8300")));
        }
        let error = scan(ClientKind::Go, refused()).expect("a response").region_error;
        assert!(error.is_some_and(|it| it.raft_entry_too_large.is_some()));
        assert!(scan(ClientKind::Kiva, refused()).is_ok_and(|it| it.kvs[0].error.is_some()));

        let stale = || Error::Region(RegionError::StaleCommand);
        assert!(scan(ClientKind::Python, stale()).is_err());
        assert!(scan(ClientKind::Rust, stale()).is_ok_and(|it| it.region_error.is_some()));
    }
}
