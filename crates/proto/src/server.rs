//! Calls of methods on the server.
//!
//! ```text
//!  request ──▶ bytes ──▶ message ──▶ method ──▶ message ──▶ bytes ──▶ response
//!  └─ all methods ─┘     └──────── each method ────────┘    └─ all methods ─┘
//! ```
//!
//! The server of `tonic` is generic over messages, so that each of more than a hundred methods
//! compiles the whole way again. Streams use its parts as they are, because there are few of them.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tonic::body::Body;
use tonic::codec::EncodeBody;
use tonic::codegen::http::{self, HeaderMap, header};
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};
use tonic::{Extensions, Status};
use tonic_prost::ProstEncoder;

pub(crate) use tonic::codegen::BoxStream;
pub(crate) use tonic::{Request, Response, Streaming};

use crate::codec::MessageDecoder;
use crate::frame::{self, MethodMessage, SliceDecoder};

/// Future of a method.
pub type ResponseFuture<'a, R> =
    Pin<Box<dyn Future<Output = Result<Response<R>, Status>> + Send + 'a>>;

/// Method of the service `T`.
pub(crate) type Method<T, Q, R> = for<'a> fn(&'a T, Request<Q>) -> ResponseFuture<'a, R>;

/// Future of a call. A failed call has a response too.
pub(crate) type CallFuture =
    Pin<Box<dyn Future<Output = Result<http::Response<Body>, Infallible>> + Send>>;

/// Largest messages of a service in bytes, if they differ from the defaults of gRPC.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct SizeLimits {
    pub(crate) request: Option<usize>,
    pub(crate) response: Option<usize>,
}

/// Defines the server of a service from the paths of its methods.
macro_rules! service_server {
    ($server:ident, $service:ident, $name:literal, { $($path:literal => $method:ident,)* }) => {
        /// Server of the service, to be added to the routes of a port.
        #[derive(Debug)]
        pub struct $server<T> {
            service: std::sync::Arc<T>,
            limits: crate::server::SizeLimits,
        }

        impl<T> $server<T> {
            /// Creates a server with the default limits of gRPC.
            pub fn new(service: T) -> Self {
                Self { service: std::sync::Arc::new(service), limits: Default::default() }
            }

            /// Sets the size limit of a request in bytes; 4 MiB by default.
            #[must_use]
            pub fn max_decoding_message_size(mut self, limit: usize) -> Self {
                self.limits.request = Some(limit);
                self
            }

            /// Sets the size limit of a response in bytes; none by default.
            #[must_use]
            pub fn max_encoding_message_size(mut self, limit: usize) -> Self {
                self.limits.response = Some(limit);
                self
            }
        }

        impl<T> Clone for $server<T> {
            fn clone(&self) -> Self {
                Self { service: self.service.clone(), limits: self.limits }
            }
        }

        impl<T> tonic::server::NamedService for $server<T> {
            const NAME: &'static str = $name;
        }

        impl<T: $service> tonic::codegen::Service<http::Request<Body>> for $server<T> {
            type Response = http::Response<Body>;
            type Error = std::convert::Infallible;
            type Future = crate::server::CallFuture;

            fn poll_ready(
                &mut self,
                _: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Result<(), Self::Error>> {
                std::task::Poll::Ready(Ok(()))
            }

            fn call(&mut self, request: http::Request<Body>) -> Self::Future {
                let Self { service, limits } = self;
                match request.uri().path() {
                    $($path => call(service, *limits, request, |service, request| {
                        service.$method(request)
                    }),)*
                    _ => unknown_method(),
                }
            }
        }
    };
}
pub(crate) use service_server;

/// Calls a method.
///
/// NB: This is compiled for each method, and so is every closure or combinator in it. Steps that do
/// not need the types of the messages belong in functions without type parameters.
pub(crate) fn call<T, Q, R>(
    service: &Arc<T>,
    limits: SizeLimits,
    request: http::Request<Body>,
    method: Method<T, Q, R>,
) -> CallFuture
where
    T: Send + Sync + 'static,
    Q: RequestContent,
    R: ResponseContent,
{
    let service = Arc::clone(service);
    Box::pin(async move {
        let response = match decode(Q::read(request, limits.request).await) {
            Ok(request) => method(&service, request),
            Err(status) => return Ok(status.into_http()),
        };
        Ok(encode(response.await, limits.response))
    })
}

fn decode<Q: RequestContent>(
    request: Result<Request<Q::Encoded>, Status>,
) -> Result<Request<Q>, Status> {
    let (metadata, extensions, content) = request?.into_parts();
    match Q::decode(content) {
        Ok(content) => Ok(Request::from_parts(metadata, extensions, content)),
        Err(status) => Err(status),
    }
}

fn encode<R: ResponseContent>(
    response: Result<Response<R>, Status>,
    limit: Option<usize>,
) -> http::Response<Body> {
    match response {
        Ok(response) => {
            let (metadata, content, extensions) = response.into_parts();
            to_response(metadata, content.into_body(limit), extensions)
        }
        Err(status) => status.into_http(),
    }
}

/// Response to an unknown method.
pub(crate) fn unknown_method() -> CallFuture {
    Box::pin(async { Ok(Status::unimplemented("").into_http()) })
}

/// Future of a method without an implementation.
pub(crate) fn unimplemented<'a, R: Send + 'a>() -> ResponseFuture<'a, R> {
    Box::pin(std::future::ready(Err(Status::unimplemented("Not yet implemented"))))
}

/// Content of requests: a message, or a stream of messages.
pub(crate) trait RequestContent: Sized + Send + 'static {
    /// Form of the content before it is decoded.
    type Encoded;

    /// Reads the request, or its start.
    fn read(
        request: http::Request<Body>,
        limit: Option<usize>,
    ) -> impl Future<Output = Result<Request<Self::Encoded>, Status>> + Send;

    /// Decodes the content that has been read.
    fn decode(content: Self::Encoded) -> Result<Self, Status>;
}

impl<M: MethodMessage> RequestContent for M {
    type Encoded = Bytes;

    // Not `async`, so that all messages share one future.
    fn read(
        request: http::Request<Body>,
        limit: Option<usize>,
    ) -> impl Future<Output = Result<Request<Bytes>, Status>> + Send {
        read_unary(request, limit)
    }

    fn decode(message: Bytes) -> Result<Self, Status> {
        M::decode_slice(message)
    }
}

/// A stream decodes its messages as they arrive.
impl<M: MethodMessage> RequestContent for Streaming<M> {
    type Encoded = Self;

    async fn read(
        request: http::Request<Body>,
        limit: Option<usize>,
    ) -> Result<Request<Self>, Status> {
        frame::refuse_compressed(request.headers())?;
        let messages = |body| Streaming::new_request(MessageDecoder::default(), body, None, limit);
        Ok(Request::from_http(request).map(messages))
    }

    fn decode(messages: Self) -> Result<Self, Status> {
        Ok(messages)
    }
}

async fn read_unary(
    request: http::Request<Body>,
    limit: Option<usize>,
) -> Result<Request<Bytes>, Status> {
    frame::refuse_compressed(request.headers())?;
    let (metadata, extensions, body) = Request::from_http(request).into_parts();
    Ok(Request::from_parts(metadata, extensions, read_message(body, limit).await?))
}

/// Reads the only message of a request.
///
/// NB: Trailers are dropped. As metadata they would replace headers that the server has set, such
/// as the name of the caller.
async fn read_message(mut body: Body, limit: Option<usize>) -> Result<Bytes, Status> {
    if let Some(message) = frame::take_whole(&mut body, limit).await? {
        return frame::trailers(&mut body).await.map(|_| message);
    }
    let mut messages = Box::new(Streaming::new_request(SliceDecoder, body, None, limit));
    let message = messages.message().await?;
    let message = message.ok_or_else(|| Status::internal("Missing request message."))?;
    messages.trailers().await.map(|_| message)
}

/// Content of responses: a message, or a stream of messages.
pub(crate) trait ResponseContent: Send + 'static {
    /// Encodes the response. Fails if a single message has more than `limit` bytes.
    fn into_body(self, limit: Option<usize>) -> Result<Body, Status>;
}

impl<M: MethodMessage> ResponseContent for M {
    fn into_body(self, limit: Option<usize>) -> Result<Body, Status> {
        unary_body(self.into_frame(limit))
    }
}

impl<M: Message + 'static> ResponseContent for BoxStream<M> {
    fn into_body(self, limit: Option<usize>) -> Result<Body, Status> {
        let encoder = ProstEncoder::default();
        Ok(Body::new(EncodeBody::new_server(encoder, self, None, Default::default(), limit)))
    }
}

fn unary_body(message: Result<Bytes, Status>) -> Result<Body, Status> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, const { http::HeaderValue::from_static("0") });
    Ok(frame::body(message?, Some(trailers)))
}

fn to_response(
    metadata: MetadataMap,
    body: Result<Body, Status>,
    extensions: Extensions,
) -> http::Response<Body> {
    let mut response = match body {
        Ok(body) => http::Response::new(body),
        Err(status) => return status.into_http(),
    };
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    *response.extensions_mut() = extensions;
    response
}
