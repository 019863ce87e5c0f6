//! Calls of methods on the client. As on the [server](crate::server), most of the way is the same
//! for all methods, and compiled once.

use std::future::poll_fn;

use bytes::Bytes;
use prost::Message;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::http::{self, HeaderValue, Method, Version, header};
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{Service, StdError};
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::codec::StreamCodec;
use crate::frame::{self, MethodMessage, SliceDecoder};

/// Channel to a server.
pub trait HttpTransport:
    Service<http::Request<Body>, Response = http::Response<Body>, Error: Into<StdError>>
{
}

impl<T> HttpTransport for T where
    T: Service<http::Request<Body>, Response = http::Response<Body>, Error: Into<StdError>>
{
}

/// Defines the client of a service, without its methods.
macro_rules! service_client {
    ($client:ident) => {
        /// Client of the service. Clones share the channel.
        #[derive(Clone, Debug)]
        pub struct $client<T>(crate::client::Calls<T>);

        impl $client<tonic::transport::Channel> {
            /// Connects to a server.
            pub async fn connect<A>(address: A) -> Result<Self, tonic::transport::Error>
            where
                A: TryInto<tonic::transport::Endpoint, Error: Into<tonic::codegen::StdError>>,
            {
                Ok(Self::new(tonic::transport::Endpoint::new(address)?.connect().await?))
            }
        }

        impl<T: crate::client::HttpTransport> $client<T> {
            /// Creates a client of the server behind `transport`.
            pub fn new(transport: T) -> Self {
                Self(crate::client::Calls { transport, limit: None })
            }

            /// Sets the size limit of a response in bytes; 4 MiB by default.
            #[must_use]
            pub fn max_decoding_message_size(mut self, limit: usize) -> Self {
                self.0.limit = Some(limit);
                self
            }
        }
    };
}
pub(crate) use service_client;

/// Caller of methods by their paths.
#[derive(Clone, Debug)]
pub(crate) struct Calls<T> {
    pub(crate) transport: T,
    /// Largest response in bytes, if it differs from the default of gRPC.
    pub(crate) limit: Option<usize>,
}

impl<T: HttpTransport> Calls<T> {
    /// Sends a message, and waits for the response.
    pub(crate) async fn unary<M: MethodMessage, R: MethodMessage>(
        &mut self,
        path: &'static str,
        request: Request<M>,
    ) -> Result<Response<R>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, message.into_frame(None)?);
        let (metadata, message, extensions) = self.send(path, request).await?.into_parts();
        Ok(Response::from_parts(metadata, R::decode_slice(message)?, extensions))
    }

    async fn send(
        &mut self,
        path: &'static str,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, Status> {
        self.ready().await?;
        let response = self.transport.call(to_http(path, request)).await;
        let response = response.map_err(|error| Status::from_error(error.into()))?;
        read_message(response, self.limit).await
    }

    async fn ready(&mut self) -> Result<(), Status> {
        poll_fn(|context| self.transport.poll_ready(context))
            .await
            .map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))
    }

    async fn grpc(&mut self) -> Result<Grpc<&mut T>, Status> {
        self.ready().await?;
        let limit = self.limit;
        let grpc = Grpc::new(&mut self.transport);
        Ok(match limit {
            Some(limit) => grpc.max_decoding_message_size(limit),
            None => grpc,
        })
    }

    /// Sends a message, and returns the stream of responses.
    pub(crate) async fn server_streaming<M, R>(
        &mut self,
        path: &'static str,
        request: Request<M>,
    ) -> Result<Response<Streaming<R>>, Status>
    where
        M: Message + 'static,
        R: MethodMessage,
    {
        let path = PathAndQuery::from_static(path);
        let codec = StreamCodec::new();
        self.grpc().await?.server_streaming(request, path, codec).await
    }

    /// Sends a stream of messages, and waits for the response.
    pub(crate) async fn client_streaming<S, R>(
        &mut self,
        path: &'static str,
        request: Request<S>,
    ) -> Result<Response<R>, Status>
    where
        S: Stream<Item: Message + 'static> + Send + 'static,
        R: MethodMessage,
    {
        let path = PathAndQuery::from_static(path);
        let codec = StreamCodec::new();
        self.grpc().await?.client_streaming(request, path, codec).await
    }

    /// Opens a stream in both directions.
    pub(crate) async fn streaming<S, R>(
        &mut self,
        path: &'static str,
        request: Request<S>,
    ) -> Result<Response<Streaming<R>>, Status>
    where
        S: Stream<Item: Message + 'static> + Send + 'static,
        R: MethodMessage,
    {
        let path = PathAndQuery::from_static(path);
        let codec = StreamCodec::new();
        self.grpc().await?.streaming(request, path, codec).await
    }
}

/// Returns the request of a unary call with this [frame](MethodMessage::into_frame).
pub fn to_http(path: &'static str, request: Request<Bytes>) -> http::Request<Body> {
    let (metadata, extensions, message) = request.into_parts();
    let mut request = http::Request::new(frame::body(message, None));
    *request.method_mut() = Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = PathAndQuery::from_static(path).into();
    *request.headers_mut() = metadata.into_headers();
    request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
    request.headers_mut().insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    *request.extensions_mut() = extensions;
    request
}

/// Reads the only message of a response.
async fn read_message(
    response: http::Response<Body>,
    limit: Option<usize>,
) -> Result<Response<Bytes>, Status> {
    frame::refuse_compressed(response.headers())?;
    let (mut parts, mut body) = response.into_parts();
    let has_message = parts.status.is_success() && !parts.headers.contains_key(Status::GRPC_STATUS);
    if has_message && let Some(message) = frame::take_whole(&mut body, limit).await? {
        let trailers = frame::trailers(&mut body).await?.unwrap_or_default();
        if trailers.get(Status::GRPC_STATUS).is_none_or(|code| code != "0") {
            let missing = || Status::unknown("the response has no status");
            return Err(Status::from_header_map(&trailers).unwrap_or_else(missing));
        }
        if trailers.len() > 1 {
            parts.headers.extend(trailers);
        }
        let metadata = MetadataMap::from_headers(parts.headers);
        return Ok(Response::from_parts(metadata, message, parts.extensions));
    }
    Box::pin(read_in_chunks(parts, body, limit)).await
}

async fn read_in_chunks(
    mut parts: http::response::Parts,
    body: Body,
    limit: Option<usize>,
) -> Result<Response<Bytes>, Status> {
    let mut messages = match Status::from_header_map(&parts.headers) {
        Some(status) if status.code() != Code::Ok => return Err(status),
        Some(_) => Streaming::new_empty(SliceDecoder, body),
        None => Streaming::new_response(SliceDecoder, body, parts.status, None, limit),
    };
    let message = messages.message().await?;
    let message = message.ok_or_else(|| Status::internal("Missing response message."))?;
    // Waits for the end, which may be an error.
    if let Some(trailers) = messages.trailers().await? {
        parts.headers.extend(trailers.into_headers());
    }
    Ok(Response::from_parts(MetadataMap::from_headers(parts.headers), message, parts.extensions))
}
