//! Conventions of gRPC that all ports share, and connections to other nodes.

pub mod gateway;
pub mod unsupported;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response};
use futures_util::stream;
use kiva_api::wire::encode_region_error;
use kiva_base::RegionError;
use kiva_base::api_version::KeyMode;
use kiva_net::{ConnectionDeadlines, Dialer};
use tonic::Status;
use tonic::transport::Channel;

use crate::grpc_message::{header, response};
use crate::http::url;
use crate::limits::SCHEDULER_TIMEOUT;

pub use kiva_proto::codec::FIELDS_MAX;
pub use kiva_proto::shape::{FIELD_MEMORY, FieldCounter};
pub use kiva_proto::{MethodInfo, is_client_streaming};

/// Header with the compression of a request.
pub(crate) const ENCODING: &str = "grpc-encoding";

/// Start of the user agent in a store's calls to the scheduler, many of which clients make too.
pub const STORE_AGENT: &str = "kiva-store";

/// Path of the method with streams of commands.
pub const BATCH_COMMANDS: &str = "/tikvpb.Tikv/BatchCommands";

/// True for `application/grpc`, alone or with an encoding after it.
pub fn is_grpc(content_type: &HeaderValue) -> bool {
    content_type
        .as_bytes()
        .strip_prefix(b"application/grpc")
        .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// Tells whether a request declares gzip. Other encodings are refused by the services.
pub fn is_gzip(headers: &HeaderMap) -> bool {
    headers.get(ENCODING).is_some_and(|encoding| encoding == "gzip")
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

/// Connects to a member of the scheduler.
pub async fn connect(dialer: &Dialer, address: &str) -> Result<Channel, Status> {
    let wrong = |error: tonic::transport::Error| Status::unavailable(error.to_string());
    let endpoint = ConnectionDeadlines::PEER.endpoint(url(address)).map_err(wrong)?;
    dialer.connect(&endpoint.timeout(SCHEDULER_TIMEOUT)).await.map_err(wrong)
}

/// Result of a gRPC method.
pub type Served<T> = Result<tonic::Response<T>, Status>;

/// Defines gRPC methods that call their namesakes in the service `self.0`.
#[macro_export]
macro_rules! delegate_methods {
    ($($method:ident($request:ty) -> $response:ty;)*) => {
        $(fn $method<'a, 'b>(
            &'a self,
            request: tonic::Request<$request>,
        ) -> kiva_proto::server::ResponseFuture<'b, $response>
        where
            'a: 'b,
            Self: 'b,
        {
            self.0.$method(request)
        })*
    };
}
