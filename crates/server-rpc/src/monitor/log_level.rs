//! `/log-level`: reads and changes the filter of the log while a server runs.
//!
//! The log belongs to the process, not to a server, so the program that has set it up registers
//! its filter here.

use std::sync::OnceLock;

use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};

use crate::limits::LOG_FILTER_SIZE_MAX;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Filter of the log of this process, as directives such as `info,kiva_raftstore=debug`.
pub trait LogFilter: Send + Sync {
    /// Returns the directives in force.
    fn get(&self) -> String;
    /// Replaces the directives.
    fn set(&self, directives: &str) -> Result<(), String>;
}

static FILTER: OnceLock<Box<dyn LogFilter>> = OnceLock::new();

/// Offers the filter to all servers of this process. Only the first call has an effect.
pub fn register(filter: impl LogFilter + 'static) {
    FILTER.get_or_init(|| Box::new(filter));
}

/// Returns the route `/log-level`.
pub fn routes() -> Router {
    let methods = get(async || respond(None)).put(async |body: String| respond(Some(&body)));
    Router::new().route("/log-level", methods).layer(DefaultBodyLimit::max(LOG_FILTER_SIZE_MAX))
}

fn respond(body: Option<&str>) -> Response {
    let refuse = |status, error: String| (status, Json(json!({ "error": error }))).into_response();
    let Some(filter) = FILTER.get() else {
        return refuse(StatusCode::NOT_IMPLEMENTED, "this program has a log of its own".into());
    };
    if let Some(body) = body {
        if let Err(error) = parse(body).and_then(|directives| filter.set(&directives)) {
            return refuse(StatusCode::BAD_REQUEST, error);
        }
        tracing::warn!(filter = filter.get(), "the log level was changed");
    }
    Json(json!({ "log_level": filter.get() })).into_response()
}

/// Reads directives from plain text, or from `{"log_level": …}` as TiKV takes them.
///
/// Each needs a level: a lone word would name a module, and a typing error would end all logging.
fn parse(body: &str) -> Result<String, String> {
    let body = body.trim_start_matches('\u{feff}');
    let object: Value = serde_json::from_str(body).unwrap_or_default();
    let text = object["log_level"].as_str().unwrap_or(body).to_ascii_lowercase();
    let directives = Vec::from_iter(text.split(',').map(str::trim));
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':');
    let is_valid = |directive: &str| match directive.split_once('=') {
        Some((module, level)) => {
            !module.is_empty() && module.bytes().all(is_name) && LEVELS.contains(&level)
        }
        None => LEVELS.contains(&directive),
    };
    match directives.iter().find(|directive| !is_valid(directive)) {
        None => Ok(directives.join(",")),
        Some(wrong) => Err(format!(
            "{wrong:?} is neither LEVEL nor MODULE=LEVEL; the levels are {}",
            LEVELS.join(", ")
        )),
    }
}
