//! gRPC channel to the scheduler that [fails over](kiva_control::failover) between its members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, ClusterId, IgnorePoison};
use kiva_control::error::{SchedulerCallResult, SchedulerClientError};
use kiva_control::failover::{MemberFailover, MemberLookup, MemberUrls};
use kiva_net::{ConnectionDeadlines, Dialer};
use kiva_proto::pdpb::GetMembersRequest;
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_raftstore::transport::Lane;
use kiva_scheduler::limits::SCHEDULER_TIMEOUT;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::grpc::STORE_AGENT;
use kiva_server_rpc::http;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Code, Status};
use tower::{Service, ServiceExt};

use super::{SchedulerCallMetrics, header, rpc_error};

/// Channel to one of the known members. Clones share the choice.
#[derive(Clone)]
pub struct MemberChannel {
    pub(super) members: Arc<MemberFailover>,
    channels: Arc<MemberChannels>,
    pub(super) metrics: Arc<SchedulerCallMetrics>,
}

/// Path of the stream of region reports.
const REGION_REPORTS_PATH: &str = "/pdpb.PD/RegionHeartbeat";

/// Channels by URL, each opened at its first use. Region reports have their own: those of all
/// regions are megabytes, behind which heartbeats and timestamps would wait.
struct MemberChannels {
    dialer: Dialer,
    cluster: ClusterId,
    open: Mutex<BTreeMap<(String, Lane), Channel>>,
}

/// Endpoint of a member with its timeouts.
pub(super) fn endpoint(address: &str) -> Result<Endpoint, Error> {
    let endpoint = ConnectionDeadlines::CONTROL.endpoint(http::url(address))?;
    endpoint.timeout(SCHEDULER_TIMEOUT).user_agent(STORE_AGENT)
}

impl MemberChannel {
    /// Starts with an established connection to the member at `address`.
    pub(super) fn new(dialer: Dialer, cluster: ClusterId, address: &str, channel: Channel) -> Self {
        let url = http::url(address);
        let open = Mutex::new(BTreeMap::from([((url.clone(), Lane::Control), channel)]));
        let channels = Arc::new(MemberChannels { dialer, cluster, open });
        let members = MemberFailover::new(cluster, url, channels.clone(), Arc::new(SystemClock));
        Self { members: Arc::new(members), channels, metrics: Arc::default() }
    }
}

impl MemberChannels {
    fn get(&self, url: &str, lane: Lane) -> Result<Channel, Error> {
        let key = (url.to_owned(), lane);
        let mut open = self.open.lock().ignore_poison();
        if !open.contains_key(&key) {
            open.insert(key.clone(), self.dialer.connect_lazy(&endpoint(url)?));
        }
        Ok(open[&key].clone())
    }
}

#[tonic::async_trait]
impl MemberLookup for MemberChannels {
    async fn members_at(&self, url: &str) -> SchedulerCallResult<MemberUrls> {
        let channel = self.get(url, Lane::Control);
        let channel = channel.map_err(|it| SchedulerClientError::unanswered("GetMembers", it));
        let request = GetMembersRequest { header: Some(header(self.cluster)) };
        let answer = PdClient::new(channel?).get_members(request).await;
        let answer = answer.map_err(rpc_error("GetMembers"))?.into_inner();
        let urls = answer.members.iter().flat_map(|member| &member.client_urls);
        Ok(MemberUrls {
            cluster: answer.header.map_or(0, |header| header.cluster_id),
            leader: answer.leader.map_or(0, |leader| leader.member_id),
            urls: urls.map(|url| http::url(url)).collect(),
        })
    }
}

impl Service<Request<Body>> for MemberChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { members, channels, metrics } = self.clone();
        Box::pin(async move {
            let uri = request.uri().clone();
            let lane = if uri.path() == REGION_REPORTS_PATH { Lane::Bulk } else { Lane::Control };
            let began = SystemClock.now();
            let call =
                |url: String| async move { channels.get(&url, lane)?.oneshot(request).await };
            let answer = members.call(call, is_unavailable).await;
            if !is_unavailable(&answer) {
                metrics.on_answer(uri.path(), began, SystemClock.now());
            }
            answer
        })
    }
}

fn is_unavailable(answer: &Result<Response<Body>, Error>) -> bool {
    let Ok(answer) = answer else { return true };
    Status::from_header_map(answer.headers()).is_some_and(|it| it.code() == Code::Unavailable)
}
