//! Source of the users and roles that a member enforces: the route that its clients take.

use axum::body::Body;
use axum::http::Request;
use kiva_api::placement::ClusterNode;
use kiva_control::users::{PolicyAnswer, PolicySource};
use kiva_net::{Identity, IdentityKind};
use kiva_raftstore::meta::StoreIdent;
use kiva_server_rpc::access::policy_http;
use tower::ServiceExt;

use crate::leader_proxy::LeaderProxy;

/// Connection of a member to the leader, which may be this member.
pub(super) struct MemberPolicySource {
    pub(super) leader: LeaderProxy,
    pub(super) ident: StoreIdent,
}

#[tonic::async_trait]
impl PolicySource for MemberPolicySource {
    async fn fetch(&self, confirmed: Option<u64>) -> PolicyAnswer {
        let node = ClusterNode::Member(self.ident.store);
        let sender = Identity { name: node.to_string().into(), kind: IdentityKind::Node };
        let request = Request::get(policy_http::question(self.ident.cluster, node, confirmed));
        let request = request.extension(sender).body(Body::empty())?;
        policy_http::answer(self.leader.clone().oneshot(request).await?).await
    }
}
