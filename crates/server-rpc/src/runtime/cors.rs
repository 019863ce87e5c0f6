//! Cross-origin requests (CORS) of pages that the operator trusts.

use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ORIGIN, VARY,
};
use axum::http::{HeaderMap, HeaderValue, Response};

/// Removes and returns the origin of a request if it is among `allowed`, where `*` matches all.
/// The request then passes as one of a program.
pub(super) fn take_origin(allowed: &[String], request: &mut HeaderMap) -> Option<HeaderValue> {
    let matches = |allowed: &String| {
        let allowed = allowed.trim_end_matches('/').as_bytes();
        let origin = request.get(ORIGIN);
        origin.is_some_and(|it| allowed == b"*" || allowed.eq_ignore_ascii_case(it.as_bytes()))
    };
    if allowed.iter().any(matches) { request.remove(ORIGIN) } else { None }
}

/// Lets a page of the origin read the response.
pub(super) fn allow<B>(origin: HeaderValue, mut response: Response<B>) -> Response<B> {
    let value = HeaderValue::from_static;
    response.headers_mut().extend([
        (ACCESS_CONTROL_ALLOW_ORIGIN, origin),
        (ACCESS_CONTROL_ALLOW_METHODS, value("GET, POST")),
        (ACCESS_CONTROL_ALLOW_HEADERS, value("authorization, content-type")),
        (VARY, value("origin")),
    ]);
    response
}
