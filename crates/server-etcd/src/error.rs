//! etcd's errors as gRPC results.

use kiva_etcd::{EtcdError, EtcdResult};
use tonic::{Response, Status};

/// Result of a method.
pub(crate) type Served<T> = Result<Response<T>, Status>;

/// Converts an error, with its exact text.
pub fn status(error: EtcdError) -> Status {
    Status::new(error.code.into(), error.text)
}

pub(crate) fn respond<T>(result: EtcdResult<T>) -> Served<T> {
    result.map(Response::new).map_err(status)
}
