//! Polling of the users and roles that a store enforces.
//!
//! A store without a scheduler goes on with the policy that it has. Before its first one it serves
//! only other nodes.

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use kiva_auth::{AuthPolicy, POLICY_PATH};
use kiva_base::StoreId;
use kiva_server_rpc::access::UserTable;
use kiva_server_rpc::limits::SCHEDULER_TIMEOUT;
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

use super::SchedulerConnection;
use crate::limits::{POLICY_JSON_SIZE_MAX, STORE_POLICY_INTERVAL};

/// Poller of one store.
pub(crate) struct PolicyPoller {
    pub(crate) scheduler: SchedulerConnection,
    pub(crate) store: StoreId,
    pub(crate) users: UserTable,
}

impl PolicyPoller {
    /// Polls forever.
    pub(crate) async fn run(self) {
        loop {
            // After a change the next request follows at once, and confirms it.
            if !self.poll().await {
                sleep(STORE_POLICY_INTERVAL).await;
            }
        }
    }

    /// Asks the scheduler once. Returns true if a newer policy is in force now.
    pub(crate) async fn poll(&self) -> bool {
        let known = self.users.version();
        match timeout(SCHEDULER_TIMEOUT, self.fetch(known)).await {
            Ok(Ok(Some(policy))) => self.users.update(&policy),
            Ok(Err(error)) => tracing::debug!(%error, "failed to fetch users and roles"),
            Ok(Ok(None)) | Err(_) => {}
        }
        self.users.version() != known
    }

    async fn fetch(&self, known: Option<u64>) -> Result<Option<AuthPolicy>, axum::BoxError> {
        let query = known.map(|version| format!("?store={}&version={version}", self.store));
        let request = Request::get(format!("{POLICY_PATH}{}", query.unwrap_or_default()));
        let request = request.body(tonic::body::Body::empty())?;
        let channel = &self.scheduler.channel;
        let switches = channel.members.switches();
        let (head, body) = channel.clone().oneshot(request).await?.into_parts();
        if head.status != StatusCode::NOT_MODIFIED {
            // The answer does not name its cluster, and the users of another must not get access.
            channel.members.refresh().await?;
            if channel.members.switches() != switches {
                return Err("the member has changed during the request".into());
            }
        }
        match head.status {
            StatusCode::OK => Ok(Some(serde_json::from_slice(
                &to_bytes(Body::new(body), POLICY_JSON_SIZE_MAX).await?,
            )?)),
            StatusCode::NOT_MODIFIED => Ok(None),
            // The leader is of a version without users.
            StatusCode::NOT_FOUND => Ok(Some(AuthPolicy::default())),
            status => Err(status.to_string().into()),
        }
    }
}
