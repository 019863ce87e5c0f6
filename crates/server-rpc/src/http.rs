//! HTTP responses and URLs that all ports share.

use axum::http::header::SERVER;
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde_json::json;

/// Adds a `Server` header to the 404 responses of a port that is not the scheduler's, so that
/// clients with a wrong address can name the server they have found.
pub fn with_server_header(name: &'static str, routes: Router) -> Router {
    let name = HeaderValue::from_static(name);
    routes.fallback(async |uri: Uri| ([(SERVER, name)], not_found(uri).await))
}

/// Response for unknown paths.
pub async fn not_found(uri: Uri) -> Response {
    let message = format!("no handler for {}", uri.path());
    (StatusCode::NOT_FOUND, Json(json!({ "error": message }))).into_response()
}

/// Address as the URL of an endpoint. The scheme is always `http`: the dialer decides on TLS.
pub fn url(address: &str) -> String {
    kiva_net::Dialer::Tcp.url(address)
}
