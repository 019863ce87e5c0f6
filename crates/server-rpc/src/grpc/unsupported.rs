//! Answers to gRPC methods that Kiva does not have. Tools show the text to their users.

use std::convert::Infallible;

use axum::Router;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, Uri};
use axum::routing::any;
use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::encoding::{bytes as bytes_field, string as string_field};
use tonic::Status;

/// Method by which BR makes a store write its backup files.
pub(crate) const BR_BACKUP: &str = "/backup.Backup/backup";

/// Number of errors in the answer to it. BR gives up after ten of one store.
const BR_ERRORS: usize = 32;

const NO_BR: &str = "Kiva does not support BR, or BACKUP and RESTORE in SQL: use `kiva ctl backup` \
                     and `kiva ctl restore`";

/// Starts of the paths that tools call, and what to use instead.
const TOOLS: [(&str, &str); 4] = [
    ("/backup.Backup/", NO_BR),
    ("/logbackup.LogBackup/", NO_BR),
    ("/cdcpb.ChangeData/", "Kiva does not support TiCDC: use `kiva ctl watch`"),
    (
        "/diagnosticspb.Diagnostics/",
        "Kiva has no diagnostics service: see `kiva ctl status`, /metrics and the server's log",
    ),
];

/// Methods of BR in a service of which Kiva has the others.
const RESTORE_METHODS: [&str; 5] = [
    "/import_sstpb.ImportSST/Apply",
    "/import_sstpb.ImportSST/BatchDownload",
    "/import_sstpb.ImportSST/ClearFiles",
    "/import_sstpb.ImportSST/Download",
    "/import_sstpb.ImportSST/SetDownloadSpeedLimit",
];

/// Returns what to use instead of a method, if it is one of a known tool.
pub(crate) fn advice(path: &str) -> Option<&'static str> {
    let tool = TOOLS.iter().find(|(start, _)| path.starts_with(start));
    tool.map(|(_, advice)| *advice).or(RESTORE_METHODS.contains(&path).then_some(NO_BR))
}

/// Returns the response to a missing method.
pub fn response(path: &str) -> Response<Body> {
    if path == BR_BACKUP {
        return refuse_backup();
    }
    Status::unimplemented(advice(path).unwrap_or("Kiva does not implement this method")).into_http()
}

/// Adds the answers to the routes of gRPC services.
pub(crate) fn with_answers(services: Router) -> Router {
    let answer = async |uri: Uri| response(uri.path());
    let add = |routes: Router, path| routes.route(path, any(answer));
    RESTORE_METHODS.into_iter().fold(services, add).fallback(answer)
}

/// Returns a stream of `BackupResponse`s with errors, which BR shows to its user. After any status
/// of gRPC other than OK it would try again for ever.
fn refuse_backup() -> Response<Body> {
    // The text is field 1 of `Error`, which is field 1 of the response.
    let mut error = Vec::new();
    string_field::encode(1, &NO_BR.to_owned(), &mut error);
    let mut message = Vec::new();
    bytes_field::encode(1, &error, &mut message);
    let uncompressed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let ok = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    let frames = [
        Frame::data(Bytes::from(uncompressed.repeat(BR_ERRORS))),
        Frame::trailers(HeaderMap::from_iter([ok])),
    ];
    let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
