//! The HTTP request by which stores and members fetch the users and roles.

use std::sync::Arc;

use axum::BoxError;
use axum::body::{Body, to_bytes};
use axum::http::{Response, StatusCode};
use kiva_api::placement::ClusterNode;
use kiva_auth::{AuthPolicy, POLICY_PATH};
use kiva_base::ClusterId;

use crate::limits::POLICY_JSON_SIZE_MAX;

/// Returns the path and the query of a node that confirms a version.
pub fn question(cluster: ClusterId, node: ClusterNode, confirmed: Option<u64>) -> String {
    let own = confirmed.map(|version| format!("&{}={}&version={version}", node.kind(), node.id()));
    format!("{POLICY_PATH}?cluster={cluster}{}", own.unwrap_or_default())
}

/// Reads the response; `None` if the confirmed version is the current one.
pub async fn answer(response: Response<Body>) -> Result<Option<Arc<AuthPolicy>>, BoxError> {
    match response.status() {
        StatusCode::OK => {
            let json = to_bytes(response.into_body(), POLICY_JSON_SIZE_MAX).await?;
            Ok(Some(Arc::new(serde_json::from_slice(&json)?)))
        }
        StatusCode::NOT_MODIFIED => Ok(None),
        // The leader is of a version without users.
        StatusCode::NOT_FOUND => Ok(Some(Arc::default())),
        status => Err(status.to_string().into()),
    }
}
