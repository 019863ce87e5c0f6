//! gRPC channel to the scheduler that fails over between its members.
//!
//! Every member accepts every call, because followers forward it to the leader. The channel stays
//! with one member until a call fails, or until the others name a new leader while it is silent.
//! A member that is only slow keeps the channel: the others forward to it, and name it.
//!
//! A stream stays on the connection on which it was opened. Its owner opens it again when
//! [`MemberChannel::superseded`] returns.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use kiva_base::{Clock, ClusterId};
use kiva_net::{ConnectionDeadlines, Dialer};
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{GetMembersRequest, GetMembersResponse};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::grpc::STORE_AGENT;
use kiva_server_rpc::http;
use kiva_server_rpc::limits::SCHEDULER_TIMEOUT;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Code, Status};
use tower::{Service, ServiceExt};

use super::{SchedulerCallMetrics, header};
use crate::limits::SCHEDULER_SLOW_CALL;

/// Channel to one of the known members. Clones share the choice.
#[derive(Clone)]
pub struct MemberChannel {
    dialer: Dialer,
    shared: Arc<KnownMembers>,
    pub(super) metrics: Arc<SchedulerCallMetrics>,
}

struct KnownMembers {
    /// Channels by URL. Never empty, and never shrinks.
    channels: Mutex<Vec<(String, Channel)>>,
    /// Position of the member in use.
    active: watch::Sender<usize>,
    /// Notified when a call has waited for [`SCHEDULER_SLOW_CALL`].
    slow_call: Notify,
}

/// Member that has answered for the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ServingMember {
    position: usize,
    /// Member id of the leader.
    leader: u64,
}

/// Endpoint of a member with its timeouts.
pub(super) fn endpoint(address: &str) -> Result<Endpoint, Error> {
    let endpoint = ConnectionDeadlines::CONTROL.endpoint(http::url(address))?;
    endpoint.timeout(SCHEDULER_TIMEOUT).user_agent(STORE_AGENT)
}

impl MemberChannel {
    /// Starts with an established connection to the member at `address`.
    pub(super) fn new(dialer: Dialer, address: &str, channel: Channel) -> Self {
        let shared = Arc::new(KnownMembers {
            channels: Mutex::new(vec![(http::url(address), channel)]),
            active: watch::Sender::new(0),
            slow_call: Notify::new(),
        });
        Self { dialer, shared, metrics: Arc::default() }
    }

    /// Adds members for failover.
    pub(super) fn add_members(&self, addresses: impl IntoIterator<Item = String>) {
        let mut channels = self.channels();
        for address in addresses.into_iter().map(|address| http::url(&address)) {
            let is_known = channels.iter().any(|(known, _)| *known == address);
            if !is_known && let Ok(endpoint) = endpoint(&address) {
                channels.push((address, self.dialer.connect_lazy(&endpoint)));
            }
        }
    }

    /// Fetches the current members through the one in use, and adds them. Fails with
    /// `PermissionDenied` if that belongs to another cluster.
    pub(super) async fn refresh_members(&self, cluster: ClusterId) -> Result<(), Status> {
        let request = GetMembersRequest { header: Some(header(cluster)) };
        let answer = PdClient::new(self.clone()).get_members(request).await?;
        self.learn_members(cluster, answer.into_inner()).map(drop)
    }

    /// Switches to the first member of `cluster` that answers for a leader.
    pub(super) async fn choose_member(&self, cluster: ClusterId) -> Result<ServingMember, Status> {
        let member = self.ask_all(cluster).await?;
        self.switch_to(member.position);
        Ok(member)
    }

    /// Returns when streams that were opened to `member` have to be opened again: the channel has
    /// left it, or the scheduler has another leader.
    pub(super) async fn superseded(&self, member: ServingMember, cluster: ClusterId) {
        let new_leader = async {
            loop {
                self.shared.slow_call.notified().await;
                if let Ok(other) = self.ask_all(cluster).await
                    && other.leader != member.leader
                {
                    return self.switch_to(other.position);
                }
            }
        };
        let mut active = self.switches();
        tokio::select! {
            _ = active.wait_for(|active| *active != member.position) => {}
            () = new_leader => {}
        }
    }

    /// Returns a receiver that changes whenever the channel switches to another member.
    pub(super) fn switches(&self) -> watch::Receiver<usize> {
        self.shared.active.subscribe()
    }

    /// Asks all members at once, because each one that is gone or lacks a majority takes seconds.
    async fn ask_all(&self, cluster: ClusterId) -> Result<ServingMember, Status> {
        let ask = |(position, (url, channel)): (usize, (String, Channel))| async move {
            let request = GetMembersRequest { header: Some(header(cluster)) };
            let mut member = PdClient::new(channel);
            // The timeout of the endpoint does not include the wait for a connection.
            let answer = timeout(SCHEDULER_TIMEOUT, member.get_members(request)).await;
            let answer = answer.unwrap_or_else(|_| Err(Status::unavailable("no answer in time")));
            let leader = answer.and_then(|answer| self.learn_members(cluster, answer.into_inner()));
            leader.map(|leader| ServingMember { position, leader }).map_err(|status| (url, status))
        };
        let channels = self.channels().clone();
        let mut answers: FuturesUnordered<_> = channels.into_iter().enumerate().map(ask).collect();
        let mut code = Code::Unavailable;
        let mut reasons = Vec::new();
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(member) => return Ok(member),
                Err((url, status)) => {
                    if status.code() == Code::PermissionDenied {
                        code = Code::PermissionDenied;
                    }
                    reasons.push(format!("{url}: {}", status.message()));
                }
            }
        }
        Err(Status::new(code, reasons.join("; ")))
    }

    /// Adds the members in an answer from `cluster`, and returns the id of their leader.
    fn learn_members(&self, cluster: ClusterId, answer: GetMembersResponse) -> Result<u64, Status> {
        let other = answer.header.map_or(0, |header| header.cluster_id);
        if other != cluster.get() {
            return Err(Status::permission_denied(format!(
                "it belongs to cluster {other}, and this store to cluster {cluster}"
            )));
        }
        self.add_members(answer.members.into_iter().flat_map(|member| member.client_urls));
        Ok(answer.leader.map_or(0, |leader| leader.member_id))
    }

    fn channels(&self) -> MutexGuard<'_, Vec<(String, Channel)>> {
        self.shared.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn switch_to(&self, position: usize) {
        self.shared
            .active
            .send_if_modified(|active| std::mem::replace(active, position) != position);
    }

    /// Switches to the next member, unless another call has switched already.
    fn fail_over(&self, failed: usize) {
        let next = (failed + 1) % self.channels().len();
        self.shared.active.send_if_modified(|active| {
            *active == failed && std::mem::replace(active, next) != next
        });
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
        let members = self.clone();
        Box::pin(async move {
            let active = *members.shared.active.borrow();
            let channel = members.channels()[active].1.clone();
            let uri = request.uri().clone();
            let began = SystemClock.now();
            let mut call = pin!(channel.oneshot(request));
            let answer = match timeout(SCHEDULER_SLOW_CALL, &mut call).await {
                Ok(answer) => answer,
                Err(_) => {
                    members.shared.slow_call.notify_one();
                    call.await
                }
            };
            let is_unavailable = |answer: &Response<Body>| {
                Status::from_header_map(answer.headers())
                    .is_some_and(|status| status.code() == Code::Unavailable)
            };
            if answer.as_ref().map_or(true, is_unavailable) {
                members.fail_over(active);
            } else {
                members.metrics.on_answer(uri.path(), began, SystemClock.now());
            }
            answer
        })
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "spawns servers")]
mod tests {
    use futures_util::FutureExt;
    use kiva_proto::pdpb::pd_server::{Pd, PdServer};
    use kiva_proto::pdpb::{Member, ResponseHeader};
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::Server;

    use super::*;

    const OURS: u64 = 7;

    #[derive(Clone, Copy)]
    enum Behaviour {
        Answers { cluster: u64, leader: u64 },
        Refuses,
        Silent,
    }

    const fn names(leader: u64) -> Behaviour {
        Behaviour::Answers { cluster: OURS, leader }
    }

    struct FakeMember(watch::Receiver<Behaviour>);

    #[tonic::async_trait]
    impl Pd for FakeMember {
        async fn get_members(
            &self,
            _: tonic::Request<GetMembersRequest>,
        ) -> Result<tonic::Response<GetMembersResponse>, Status> {
            let mut changes = self.0.clone();
            let speaks =
                changes.wait_for(|it| !matches!(it, Behaviour::Silent)).await.map(|it| *it);
            let Ok(Behaviour::Answers { cluster, leader }) = speaks else {
                return Err(Status::unavailable("not leader"));
            };
            Ok(tonic::Response::new(GetMembersResponse {
                header: Some(ResponseHeader { cluster_id: cluster, error: None }),
                leader: Some(Member { member_id: leader, ..Member::default() }),
                ..GetMembersResponse::default()
            }))
        }
    }

    fn cluster() -> ClusterId {
        ClusterId::new(OURS).unwrap()
    }

    /// Starts members, and returns a channel to the first one with the controls of all.
    async fn start(behaviours: &[Behaviour]) -> (MemberChannel, Vec<watch::Sender<Behaviour>>) {
        let mut addresses = Vec::new();
        let mut controls = Vec::new();
        for behaviour in behaviours {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.push(listener.local_addr().unwrap().to_string());
            let (control, behaviour) = watch::channel(*behaviour);
            controls.push(control);
            let server = Server::builder().add_service(PdServer::new(FakeMember(behaviour)));
            tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        }
        let first = Dialer::Tcp.connect_lazy(&endpoint(&addresses[0]).unwrap());
        let channel = MemberChannel::new(Dialer::Tcp, &addresses[0], first);
        channel.add_members(addresses);
        (channel, controls)
    }

    #[tokio::test]
    async fn the_majority_is_found_behind_silent_members_and_another_cluster() {
        let other = Behaviour::Answers { cluster: 8, leader: 1 };
        let (channel, controls) =
            start(&[other, Behaviour::Silent, Behaviour::Refuses, names(4)]).await;
        let member = channel.choose_member(cluster()).await.unwrap();
        assert_eq!(member, ServingMember { position: 3, leader: 4 });

        for position in [1, 3] {
            controls[position].send_replace(Behaviour::Refuses);
        }
        let status = channel.choose_member(cluster()).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
        assert!(status.message().contains("to cluster 8, and this store to cluster 7"), "{status}");
    }

    #[tokio::test]
    async fn streams_follow_when_any_call_switches_the_member() {
        let (channel, controls) = start(&[names(1), Behaviour::Refuses]).await;
        let member = channel.choose_member(cluster()).await.unwrap();
        assert!(channel.superseded(member, cluster()).now_or_never().is_none());
        controls[0].send_replace(Behaviour::Refuses);
        channel.refresh_members(cluster()).await.unwrap_err();
        assert!(channel.superseded(member, cluster()).now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_silent_member_is_left_for_a_new_leader_before_its_call_fails() {
        let (channel, controls) = start(&[names(1), Behaviour::Refuses, Behaviour::Refuses]).await;
        let member = channel.choose_member(cluster()).await.unwrap();
        controls[0].send_replace(Behaviour::Silent);
        controls[2].send_replace(names(3));
        tokio::select! {
            result = channel.refresh_members(cluster()) => panic!("still waiting for {result:?}"),
            () = channel.superseded(member, cluster()) => {}
        }
        assert_eq!(*channel.switches().borrow(), 2);
    }

    #[tokio::test]
    async fn a_slow_leader_keeps_its_streams() {
        let (channel, controls) = start(&[names(1), Behaviour::Refuses]).await;
        let member = channel.choose_member(cluster()).await.unwrap();
        controls[0].send_replace(Behaviour::Silent);
        controls[1].send_replace(names(1));
        // Each call is abandoned after it has started a search.
        let slow_calls = async {
            for _ in 0..2 {
                let call = timeout(SCHEDULER_SLOW_CALL * 2, channel.refresh_members(cluster()));
                call.await.unwrap_err();
            }
        };
        tokio::select! {
            () = slow_calls => {}
            () = channel.superseded(member, cluster()) => panic!("the leader is the same"),
        }
    }
}
