//! Source of the users and roles that a store enforces.

use axum::body::Body;
use axum::http::{Request, StatusCode};
use kiva_api::placement::ClusterNode;
use kiva_base::StoreId;
use kiva_control::users::{PolicyAnswer, PolicySource};
use kiva_server_rpc::access::policy_http;
use tower::ServiceExt;

use super::SchedulerConnection;

/// Connection of one store to the leader.
pub(crate) struct StorePolicySource {
    pub(crate) scheduler: SchedulerConnection,
    pub(crate) store: StoreId,
}

#[tonic::async_trait]
impl PolicySource for StorePolicySource {
    async fn fetch(&self, confirmed: Option<u64>) -> PolicyAnswer {
        let channel = &self.scheduler.channel;
        let node = ClusterNode::Store(self.store);
        let uri = policy_http::question(channel.members.cluster(), node, confirmed);
        let request = Request::get(uri).body(tonic::body::Body::empty())?;
        let switches = channel.members.switches();
        let response = channel.clone().oneshot(request).await?;
        if response.status() != StatusCode::NOT_MODIFIED {
            // Earlier releases ignore the cluster, and the users of another must not get access.
            channel.members.refresh().await?;
            if channel.members.switches() != switches {
                return Err("the member has changed during the request".into());
            }
        }
        policy_http::answer(response.map(Body::new)).await
    }
}
