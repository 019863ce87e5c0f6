//! `POST /kiva/v1/txn/METHOD`: the service in JSON. A request becomes the protobuf message of its
//! method, so both forms share everything behind the parser.

mod decode;
mod encode;
mod scalars;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::header::{ALLOW, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use futures_util::stream::{self, BoxStream, StreamExt};
use kiva_proto::kivatxnpb::watch_response::Event;
use kiva_server_rpc::grpc::FIELD_MEMORY;
use kiva_server_rpc::grpc::gateway::{TXN_JSON_PREFIX, txn_method};
use kiva_server_rpc::limits::REQUEST_SIZE_MAX;
use kiva_txn_service::TxnError;

use crate::admission::CallOrigin;
use crate::service::{CLUSTER_HEADER, TxnService};
use crate::wire;
use decode::JsonCall;
use encode::EventFormat;

const JSON: &str = "application/json";
const JSON_LINES: &str = "application/x-ndjson";
/// Header without which nginx keeps the lines of a watch until it has some kilobytes.
const NO_BUFFERING: (&str, &str) = ("x-accel-buffering", "no");

/// Returns the routes of all methods.
pub(crate) fn routes(service: Arc<TxnService>) -> Router {
    let handler = any(move |request| serve(service.clone(), request));
    let methods = format!("{TXN_JSON_PREFIX}{{*method}}");
    Router::new().route(TXN_JSON_PREFIX, handler.clone()).route(&methods, handler)
}

/// Decodes and validates the request to a method, such as `commit`, without executing it. This is
/// the entry point for fuzzers.
pub fn check_json(method: &str, body: &[u8]) -> Result<(), TxnError> {
    decode::count_fields(body)?;
    match decode::call(method, body)?.0 {
        JsonCall::Begin(it) => wire::priority(&it.retry).map(drop),
        JsonCall::Get(it) => wire::get(it).map(drop),
        JsonCall::Scan(it) => wire::scan(it).map(drop),
        JsonCall::Commit(it) => wire::priority(&it.retry).and(wire::commit(it)).map(drop),
        JsonCall::Settle(it) => wire::settle(it).map(drop),
        JsonCall::Watch(it) => wire::watch(it).map(drop),
        JsonCall::Hold(it) => wire::hold(&it).map(drop),
    }
}

async fn serve(service: Arc<TxnService>, request: Request<Body>) -> Response {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    let Some(method) = txn_method(path).and(path.strip_prefix(TXN_JSON_PREFIX)) else {
        return (StatusCode::NOT_FOUND, refusal(&decode::unknown_method())).into_response();
    };
    if head.method != Method::POST {
        let error = TxnError::invalid("use POST, with a JSON object as the body");
        return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "POST")], refusal(&error))
            .into_response();
    }
    let served = execute(&service, &head, method, body).await;
    served.unwrap_or_else(|error| refusal(&error))
}

async fn execute(
    service: &TxnService,
    head: &Parts,
    method: &str,
    body: Body,
) -> Result<Response, TxnError> {
    let origin = CallOrigin::of(&head.extensions);
    let (call, encoding) = decode::call(method, &read_body(&origin, body).await?)?;
    let expected = head.headers.get(CLUSTER_HEADER).map(|it| it.as_bytes());
    let cluster = [(CLUSTER_HEADER, service.check_cluster(expected).await?)];
    let response = match call {
        JsonCall::Begin(it) => encode::begin(&service.begin(origin, it).await?),
        JsonCall::Get(it) => encode::get(&service.get(origin, it).await?, encoding)?,
        JsonCall::Scan(it) => encode::scan(&service.scan(origin, it).await?, encoding)?,
        JsonCall::Commit(it) => encode::commit(&service.commit(origin, it).await?),
        JsonCall::Settle(it) => encode::settle(&service.settle(origin, it).await?),
        JsonCall::Hold(it) => encode::hold(service.hold(origin, it).await?),
        JsonCall::Watch(it) => {
            let format = EventFormat { encoding, with_old_values: it.old_values };
            return Ok((cluster, lines(service.watch(origin, it).await?, format)).into_response());
        }
    };
    Ok((cluster, [(CONTENT_TYPE, JSON)], response).into_response())
}

/// Reads a body, and reserves memory for its decoded fields. The port counts its bytes, and answers
/// by itself if it has refused the request.
async fn read_body(origin: &CallOrigin, body: Body) -> Result<Vec<u8>, TxnError> {
    let too_large = || {
        TxnError::TooLarge(format!(
            "a request may have {REQUEST_SIZE_MAX} bytes: send less at once"
        ))
    };
    if body.size_hint().lower() > REQUEST_SIZE_MAX as u64 {
        return Err(too_large());
    }
    let mut chunks = body.into_data_stream();
    let mut text = Vec::new();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|it| TxnError::invalid(format!("cannot read the body: {it}")))?;
        if text.len() + chunk.len() > REQUEST_SIZE_MAX {
            return Err(too_large());
        }
        text.extend_from_slice(&chunk);
    }
    let fields = decode::count_fields(&text)?;
    if let Some(memory) = &origin.memory {
        // The parser copies the strings.
        let reserved = memory.reserve_fields(text.len() + fields * FIELD_MEMORY).await;
        reserved.map_err(|busy| TxnError::Unavailable(busy.message().into()))?;
    }
    Ok(text)
}

/// Returns the response of a watch, whose last line is its error.
fn lines(events: BoxStream<'static, Result<Event, TxnError>>, format: EventFormat) -> Response {
    let chunks = stream::unfold(Some(events), move |events| async move {
        let mut events = events?;
        Some(match events.next().await?.and_then(|event| encode::event(&event, format)) {
            Ok(lines) => (Ok::<_, Infallible>(lines), Some(events)),
            Err(error) => (Ok(encode::error_event(&error)), None),
        })
    });
    ([(CONTENT_TYPE, JSON_LINES)], [NO_BUFFERING], Body::from_stream(chunks)).into_response()
}

fn refusal(error: &TxnError) -> Response {
    let status = match error {
        TxnError::Conflict { .. } => StatusCode::CONFLICT,
        TxnError::Unknown(_) => StatusCode::GATEWAY_TIMEOUT,
        TxnError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        TxnError::Invalid(_) => StatusCode::BAD_REQUEST,
        TxnError::Denied(_) => StatusCode::FORBIDDEN,
        TxnError::TooOld(_) => StatusCode::GONE,
        TxnError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
        TxnError::WrongCluster(_) => StatusCode::PRECONDITION_FAILED,
    };
    (status, [(CONTENT_TYPE, JSON)], encode::error(error)).into_response()
}
