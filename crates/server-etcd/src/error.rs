//! etcd's errors as gRPC results.

use kiva_etcd::{EtcdError, EtcdResult};
pub(crate) use kiva_server_rpc::grpc::Served;
use tonic::{Response, Status};

/// Converts an error, with its exact text.
pub fn status(error: EtcdError) -> Status {
    Status::new(error.code.into(), error.text)
}

pub(crate) fn respond<T>(result: EtcdResult<T>) -> Served<T> {
    result.map(Response::new).map_err(status)
}
