//! JSON gateway: converts a request to a gRPC call within the process, and its responses back.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Json;
use axum::body::{Body, BodyDataStream};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kiva_server_rpc::grpc::gateway::{error_json, error_line, grpc_path};
use kiva_server_rpc::grpc::{FIELD_MEMORY, FIELDS_MAX};
use kiva_server_rpc::grpc_message::framed;
use kiva_server_rpc::memory::call::CallMemory;
use kiva_server_rpc::memory::request::too_many_fields;
use prost::Message;
use prost_reflect::{
    DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::{Deserializer, Serializer};
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use super::EtcdApi;

pub(crate) use kiva_server_rpc::grpc::gateway::method;

pub(crate) async fn serve(
    api: &EtcdApi,
    method: MethodDescriptor,
    request: Request<Body>,
) -> Response {
    if request.method() != Method::POST {
        return (
            StatusCode::METHOD_NOT_ALLOWED,
            Json(error_json(&Status::unimplemented("use POST"))),
        )
            .into_response();
    }
    match call(api, method, request).await {
        Ok(body) => ([(CONTENT_TYPE, "application/json")], body).into_response(),
        Err(status) => (http_status(status.code()), Json(error_json(&status))).into_response(),
    }
}

async fn call(
    api: &EtcdApi,
    method: MethodDescriptor,
    request: Request<Body>,
) -> Result<Body, Status> {
    let memory = CallMemory::of(&request);
    let (head, body) = request.into_parts();
    // Base64 and names take more room than the message.
    let mut requests = JsonRequests {
        chunks: body.into_data_stream(),
        buffer: Vec::new(),
        scanner: ObjectScanner::default(),
        size_max: 2 * api.message_size_max(),
        message: method.input(),
        memory,
    };
    // An empty body is an empty message.
    let first = requests.next().await?.unwrap_or(Bytes::from_static(&[0; 5]));
    let rest =
        stream::try_unfold(requests, async |mut it| it.next().await.map(|next| Some((next?, it))));
    let frames = stream::iter([Ok(first)]).chain(rest).take(if method.is_client_streaming() {
        usize::MAX
    } else {
        1
    });
    let mut call = Request::post(grpc_path(&method));
    if let Some(identity) = head.extensions.get::<kiva_net::Identity>() {
        call = call.extension(identity.clone());
    }
    if let Some(user) = head.extensions.get::<kiva_server_rpc::access::Caller>() {
        call = call.extension(user.clone());
    }
    for (name, value) in &head.headers {
        let metadata = name
            .as_str()
            .strip_prefix("grpc-metadata-")
            .or((name == AUTHORIZATION).then_some(name.as_str()));
        if let Some(name) = metadata {
            call = call.header(name, value);
        }
    }
    let response = api.call(call.body(Body::from_stream(frames)).map_err(invalid)?).await;
    if let Some(refusal) = Status::from_header_map(response.headers()) {
        return Err(refusal);
    }
    let mut messages = Streaming::new_response(
        JsonResponses(method.output()),
        response.into_body(),
        StatusCode::OK,
        None,
        Some(usize::MAX),
    );
    if !method.is_server_streaming() {
        return Ok(messages.message().await?.unwrap_or_default().into());
    }
    Ok(Body::from_stream(messages.map(|message| {
        Ok::<_, Infallible>(match message {
            Ok(result) => [b"{\"result\":", &result[..], b"}\n"].concat(),
            Err(status) => error_line(&status),
        })
    })))
}

/// Reader of JSON objects, which returns them as gRPC frames.
struct JsonRequests {
    chunks: BodyDataStream,
    buffer: Vec<u8>,
    scanner: ObjectScanner,
    size_max: usize,
    message: MessageDescriptor,
    memory: Option<Arc<CallMemory>>,
}

impl JsonRequests {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(frame) = self.take_object().await? {
                return Ok(Some(frame));
            }
            let Some(chunk) = self.chunks.next().await.transpose().map_err(invalid)? else {
                return if self.buffer.trim_ascii().is_empty() {
                    Ok(None)
                } else {
                    Err(invalid("the body is no complete JSON object"))
                };
            };
            if self.buffer.len() + chunk.len() > self.size_max {
                return Err(super::status(kiva_etcd::EtcdError::TOO_LARGE));
            }
            let size = self.buffer.len() + chunk.len();
            if let Some(call) = &self.memory {
                call.reserve_message(size.next_power_of_two()).await?;
            }
            self.buffer.extend(chunk);
        }
    }

    async fn take_object(&mut self) -> Result<Option<Bytes>, Status> {
        let end = self.scanner.find_end(&self.buffer);
        let fields = self.scanner.commas;
        if fields > FIELDS_MAX {
            return Err(too_many_fields());
        }
        let Some(end) = end else { return Ok(None) };
        self.scanner = ObjectScanner::default();
        if let Some(call) = &self.memory {
            call.reserve_fields(fields * FIELD_MEMORY).await?;
        }
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let message = DynamicMessage::deserialize_with_options(
            self.message.clone(),
            &mut Deserializer::from_slice(&self.buffer[..end]),
            &options,
        )
        .map_err(invalid)?;
        self.buffer.drain(..end);
        Ok(Some(framed(&message, message.encoded_len())))
    }
}

/// Finder of the end of a JSON object that arrives in chunks. It looks at each byte once, and
/// leaves the validation to the parser.
#[derive(Default)]
struct ObjectScanner {
    position: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// Commas outside of strings: one for nearly every field and element.
    commas: usize,
}

impl ObjectScanner {
    /// Returns the end of the object, or of the first byte that cannot begin one. Each call gets
    /// the text of the last one with more bytes.
    fn find_end(&mut self, text: &[u8]) -> Option<usize> {
        for &byte in &text[self.position..] {
            self.position += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_string => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string || byte.is_ascii_whitespace() => continue,
                b'{' => self.depth += 1,
                b'}' => self.depth = self.depth.saturating_sub(1),
                b',' => self.commas += 1,
                _ => {}
            }
            if self.depth == 0 {
                return Some(self.position);
            }
        }
        None
    }
}

/// Decoder of messages to JSON text.
struct JsonResponses(MessageDescriptor);

impl Decoder for JsonResponses {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, encoded: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let message = DynamicMessage::decode(self.0.clone(), encoded)
            .map_err(|it| Status::internal(it.to_string()))?;
        let mut text = Serializer::new(Vec::new());
        let options = SerializeOptions::new().use_proto_field_name(true);
        message
            .serialize_with_options(&mut text, &options)
            .map_err(|it| Status::internal(it.to_string()))?;
        Ok(Some(text.into_inner()))
    }
}

fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_an_object_is_found_in_chunks_of_any_size() {
        let object = br#" {"a": [{}, {"b": "},\"{\\"}], "c": 1}"#;
        let text = [&object[..], b" {}"].concat();
        for size in 1..text.len() {
            let mut scanner = ObjectScanner::default();
            let mut ends = (0..).step_by(size).map(|end| end.min(text.len()));
            let end = ends.find_map(|end| scanner.find_end(&text[..end]));
            assert_eq!((end, scanner.commas), (Some(object.len()), 2), "chunks of {size}");
        }
        assert_eq!(ObjectScanner::default().find_end(b" nonsense"), Some(2));
    }
}
