//! Answers to gRPC methods that Kiva does not have. Tools show the text to their users.

use axum::Router;
use axum::body::Body;
use axum::http::{Response, Uri};
use axum::routing::any;
use tonic::Status;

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
    Status::unimplemented(advice(path).unwrap_or("Kiva does not implement this method")).into_http()
}

/// Adds the answers to the routes of gRPC services.
pub(crate) fn with_answers(services: Router) -> Router {
    let answer = async |uri: Uri| response(uri.path());
    let add = |routes: Router, path| routes.route(path, any(answer));
    RESTORE_METHODS.into_iter().fold(services, add).fallback(answer)
}
