//! Scheduler with several members, over real sockets: discovery, forwarding to the leader, and
//! replacement of members.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::thread;

use kiva_base::api_version::ApiVersion;
use kiva_base::{ClusterId, StoreId};
use kiva_engine::tree::{self, TreeEngine};
use kiva_engine::{Engine, WriteBatch};
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::kivapb::meeting_client::MeetingClient;
use kiva_proto::kivapb::{
    EnrolRequest, IntroduceRequest, ListMembersRequest, MemberDetail, RemoveMemberRequest,
};
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{
    AllocIdRequest, ErrorType, GetMembersRequest, QueryRegionRequest, RequestHeader, TsoRequest,
};
use kiva_raftstore::meta::{StoreIdent, save_ident};
use kiva_server::config::SchedulerConfig;
use kiva_server_rpc::runtime::{ShutdownTrigger, shutdown};
use kiva_server_scheduler::scheduler::{self, RunningScheduler, SchedulerStartError};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::scheduler::clients::endless;

/// Attempts until an expected state must be reached; each waits for a leader.
const ATTEMPTS_MAX: usize = 2_000;

fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

struct Process {
    running: RunningScheduler,
    trigger: ShutdownTrigger,
}

/// Members by name, each in a directory of that name.
struct TestCluster {
    dir: TempDir,
    members: BTreeMap<&'static str, Process>,
    last: i64,
}

fn start(dir: &Path, name: &str, change: impl FnOnce(&mut SchedulerConfig)) -> Process {
    try_start(dir, name, listen(), change).unwrap()
}

fn try_start(
    dir: &Path,
    name: &str,

    peers: TcpListener,
    change: impl FnOnce(&mut SchedulerConfig),
) -> Result<Process, SchedulerStartError> {
    let mut config = SchedulerConfig {
        name: name.to_owned(),
        data_dir: dir.join(name),
        peer_addr: peers.local_addr().unwrap().to_string(),
        ..SchedulerConfig::default()
    };
    change(&mut config);
    let (trigger, shutdown) = shutdown();
    Ok(Process { running: scheduler::run(&config, listen(), peers, shutdown)?, trigger })
}

impl TestCluster {
    /// Starts members that create a cluster together.
    fn found(names: &[&'static str]) -> Self {
        // A failed member names the cause only in its log.
        let _ = tracing_subscriber::fmt().with_env_filter("error").with_test_writer().try_init();
        let dir = tempfile::tempdir().unwrap();
        let peers: Vec<_> = names.iter().map(|_| listen()).collect();
        let all = names.iter().zip(&peers);
        let all: Vec<_> =
            all.map(|(name, peers)| format!("{name}={}", peers.local_addr().unwrap())).collect();
        let all = all.join(",");
        let members = thread::scope(|scope| {
            let (dir, all) = (dir.path(), &all);
            let starting = names.iter().zip(peers).map(|(name, peers)| {
                let together = |config: &mut SchedulerConfig| {
                    config.initial_cluster = Some(all.clone());
                };
                (*name, scope.spawn(move || try_start(dir, name, peers, together).unwrap()))
            });
            let starting: Vec<_> = starting.collect();
            starting.into_iter().map(|(name, start)| (name, start.join().unwrap())).collect()
        });
        Self { dir, members, last: 0 }
    }

    fn address(&self, name: &str) -> SocketAddr {
        self.members[name].running.address()
    }

    /// Starts a new or returning member, which joins through another one.
    fn join(&mut self, name: &'static str, by: &str) {
        let address = self.address(by).to_string();
        let process = start(self.dir.path(), name, |config| config.join = Some(address));
        self.members.insert(name, process);
    }

    async fn stop(&mut self, name: &str) {
        let Process { running, trigger } = self.members.remove(name).unwrap();
        trigger.request();
        tokio::task::spawn_blocking(|| running.join()).await.unwrap().unwrap();
        let lock = std::fs::File::open(self.dir.path().join(name).join("data/lock")).unwrap();
        lock.try_lock().expect("a stopped member has closed its engine");
    }

    async fn stop_all(mut self) {
        while let Some(name) = self.members.keys().next().copied() {
            self.stop(name).await;
        }
    }

    /// Members as the leader sees them, requested from one of them.
    async fn list(&self, at: &str) -> Result<Vec<MemberDetail>, Status> {
        let mut client = MemberClient::at(self.address(at)).await?;
        let request = ListMembersRequest { header: client.header };
        Ok(client.ours.list_members(request).await?.into_inner().members)
    }

    /// Waits until the list of members has the expected state.
    async fn until(&self, at: &str, is_so: impl Fn(&[MemberDetail]) -> bool) -> Vec<MemberDetail> {
        let mut last = None;
        for _ in 0..ATTEMPTS_MAX {
            let found = self.list(at).await;
            if let Ok(members) = &found
                && is_so(members)
            {
                return members.clone();
            }
            last = Some(found);
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        panic!("{last:?}");
    }

    /// Requests a timestamp from a member, and checks that it is larger than all before.
    async fn timestamp(&mut self, at: &str) -> Result<(), Status> {
        let mut client = MemberClient::at(self.address(at)).await?;
        let request = TsoRequest { header: client.header, count: 1, ..TsoRequest::default() };
        let mut answers = client.pd.tso(tokio_stream::iter([request])).await?.into_inner();
        let answer = answers.message().await?.ok_or(Status::unavailable("no timestamp"))?;
        let timestamp = answer.timestamp.unwrap();
        let timestamp = (timestamp.physical << 18) + timestamp.logical;
        assert!(timestamp > self.last, "{timestamp} after {}", self.last);
        self.last = timestamp;
        Ok(())
    }
}

/// Client of one member.
struct MemberClient {
    pd: PdClient<Channel>,
    ours: ClusterClient<Channel>,
    channel: Channel,
    header: Option<RequestHeader>,
}

impl MemberClient {
    async fn at(address: SocketAddr) -> Result<Self, Status> {
        let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
        let channel = endpoint.connect().await.unwrap();
        let mut pd = PdClient::new(channel.clone());
        let members = pd.get_members(GetMembersRequest::default()).await?.into_inner();
        let cluster_id = members.header.unwrap().cluster_id;
        let header = Some(RequestHeader { cluster_id, ..RequestHeader::default() });
        Ok(Self { pd, ours: ClusterClient::new(channel.clone()), channel, header })
    }
}

fn are_up(count: usize) -> impl Fn(&[MemberDetail]) -> bool {
    move |members| {
        members.len() == count && members.iter().all(|member| member.is_heard && member.is_voter)
    }
}

fn leader(members: &[MemberDetail]) -> String {
    let leader = members.iter().find(|member| member.is_leader).unwrap();
    leader.member.as_ref().unwrap().name.clone()
}

fn ids(members: &[MemberDetail]) -> BTreeMap<String, u64> {
    let members = members.iter().filter_map(|member| member.member.clone());
    members.map(|member| (member.name, member.id)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_share_a_quorum_read_get_separate_timestamps_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(dir.path(), "a", |config| config.quorum_reads = true);
    let mut cluster = TestCluster { dir, members: [("a", first)].into(), last: 0 };
    cluster.join("b", "a");
    cluster.until("a", are_up(2)).await;
    let mut client = MemberClient::at(cluster.address("a")).await.unwrap();
    // The large ones do not fit into one millisecond together, and the last one is invalid.
    let counts = Vec::from_iter((1..200).chain([200_000, 200_000, 1, 0]));
    let request =
        |&count| TsoRequest { header: client.header.clone(), count, ..Default::default() };
    let requests = tokio_stream::iter(Vec::from_iter(counts.iter().map(request)));
    let mut answers = client.pd.tso(requests).await.unwrap().into_inner();
    let mut previous = (0, 0);
    for count in counts.into_iter().filter(|count| *count > 0) {
        let answer = answers.message().await.unwrap().unwrap();
        let last = answer.timestamp.unwrap();
        let first = (last.physical, last.logical + 1 - i64::from(count));
        assert!(answer.count == count && first.1 >= 0 && first > previous, "{answer:?}");
        previous = (last.physical, last.logical);
    }
    assert_eq!(answers.message().await.unwrap_err().code(), Code::InvalidArgument);
    cluster.stop_all().await;
}

/// Covers 3C-members and 3C-leader-change: every member serves all requests, and after the leader
/// has stopped no id or timestamp is repeated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_member_serves_requests_and_a_stopped_leader_is_replaced() {
    let mut cluster = TestCluster::found(&["a", "b", "c"]);
    let members = cluster.until("b", are_up(3)).await;
    assert_eq!(leader(&members), "a", "the first member creates the cluster");
    let mut cluster_ids = BTreeSet::new();
    let mut ids_seen = BTreeSet::new();
    for name in ["a", "b", "c"] {
        let mut client = MemberClient::at(cluster.address(name)).await.unwrap();
        let request = GetMembersRequest { header: client.header.clone() };
        let answer = client.pd.get_members(request).await.unwrap().into_inner();
        assert_eq!((answer.members.len(), answer.leader.unwrap().name), (3, "a".to_owned()));
        cluster_ids.insert(answer.header.unwrap().cluster_id);
        let request = AllocIdRequest { header: client.header, count: 1 };
        assert!(ids_seen.insert(client.pd.alloc_id(request).await.unwrap().into_inner().id));
        cluster.timestamp(name).await.unwrap();
    }
    assert_eq!(cluster_ids.len(), 1, "it is one cluster");

    cluster.stop("a").await;
    let mut attempts = 0;
    while cluster.timestamp("c").await.is_err() {
        attempts += 1;
        assert!(attempts < 5, "a stopped member transfers its leadership");
    }
    cluster.timestamp("b").await.unwrap();
    let mut client = MemberClient::at(cluster.address("b")).await.unwrap();
    let request = AllocIdRequest { header: client.header, count: 1 };
    assert!(ids_seen.insert(client.pd.alloc_id(request).await.unwrap().into_inner().id));
    // The member returns with its old id at new addresses, which the others learn.
    cluster.join("a", "b");
    let back = cluster.until("c", are_up(3)).await;
    assert_eq!(ids(&back), ids(&members));
    cluster.timestamp("a").await.unwrap();
    cluster.stop_all().await;
}

/// A follower forwards open streams, and refuses an unknown method at once: it must not wait for
/// the end of the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_forwards_streams() {
    let cluster = TestCluster::found(&["a", "b", "c"]);
    let members = cluster.until("b", are_up(3)).await;
    let follower = if leader(&members) == "b" { "c" } else { "b" };
    let mut client = MemberClient::at(cluster.address(follower)).await.unwrap();
    let (requests, receiver) = mpsc::channel(1);
    let answers = client.pd.query_region(ReceiverStream::new(receiver)).await.unwrap();
    let header = client.header.clone();
    requests.send(QueryRegionRequest { header, ..Default::default() }).await.unwrap();
    let answer = answers.into_inner().message().await.unwrap().unwrap();
    assert_eq!(answer.header.unwrap().error.unwrap().r#type(), ErrorType::NotBootstrapped);

    assert_eq!(endless(client.channel, "/tsopb.TSO/Tso").await, Code::Unimplemented);
    cluster.stop_all().await;
}

/// A member that has lost its disk gets a new id, and the old id cannot return.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_lost_its_disk_gets_a_new_id() {
    let mut cluster = TestCluster::found(&["a", "b", "c"]);
    let before = ids(&cluster.until("a", are_up(3)).await);
    cluster.stop("c").await;
    let old = cluster.dir.path().join("old");
    std::fs::rename(cluster.dir.path().join("c"), &old).unwrap();
    cluster.join("c", "a");
    let after = ids(&cluster.until("b", are_up(3)).await);
    assert_eq!(after["c"], 4, "{before:?} {after:?}");
    cluster.stop("c").await;
    let new = cluster.dir.path().join("new");
    std::fs::rename(cluster.dir.path().join("c"), new).unwrap();
    std::fs::rename(old, cluster.dir.path().join("c")).unwrap();
    // With its old disk the member detects that it was removed, and ends. If it had stopped before
    // it received the records of the cluster, it tries to join and is refused.
    let by = cluster.address("a").to_string();
    let again = |config: &mut SchedulerConfig| config.join = Some(by);
    match try_start(cluster.dir.path(), "c", listen(), again) {
        Ok(process) => {
            process.running.failed().await;
            cluster.members.insert("c", process);
        }
        Err(SchedulerStartError::WrongDirectory(reason)) => {
            assert!(reason.to_string().contains("permanently removed"), "{reason}");
        }
        Err(error) => panic!("{error}"),
    }
    cluster.timestamp("b").await.unwrap();
    cluster.stop_all().await;
}

/// The directory has an id and no records, so the start stays in its first step, which other
/// members must not take for the lack of a cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_an_id_neither_denies_its_cluster_nor_creates_another() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, store) = (ClusterId::new(77).unwrap(), StoreId::new(2).unwrap());
    let mut batch = WriteBatch::new();
    save_ident(&StoreIdent { cluster, store, api: ApiVersion::V1 }, &mut batch);
    for name in ["b", "alone"] {
        let data = dir.path().join(name).join("data");
        std::fs::create_dir_all(&data).unwrap();
        let engine = TreeEngine::open(data, tree::Options::default()).unwrap();
        engine.write(&batch).and_then(|()| engine.flush()).unwrap();
    }

    let (peers, absent) = (listen(), listen());
    let address = peers.local_addr().unwrap();
    let config = SchedulerConfig {
        name: "b".to_owned(),
        data_dir: dir.path().join("b"),
        peer_addr: address.to_string(),
        initial_cluster: Some(format!("a={},b={address}", absent.local_addr().unwrap())),
        ..SchedulerConfig::default()
    };
    let (trigger, shutdown) = shutdown();
    let start = move || scheduler::run(&config, listen(), peers, shutdown).is_ok();
    let starting = tokio::task::spawn_blocking(start);
    let channel = Channel::from_shared(format!("http://{address}")).unwrap().connect().await;
    let answer = MeetingClient::new(channel.unwrap()).introduce(IntroduceRequest::default()).await;
    assert_eq!(answer.unwrap().into_inner().cluster_id, 77);
    trigger.request();
    assert!(!starting.await.unwrap(), "the other member never answers");

    let alone = try_start(dir.path(), "alone", listen(), |_| ()).err().unwrap().to_string();
    assert!(alone.contains("belongs to member 2 of cluster 77"), "{alone}");
}

/// The cluster grows from one member to three and shrinks again. A member without which there is no
/// majority cannot be removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_and_leave_at_run_time() {
    let mut cluster = TestCluster::found(&["a"]);
    cluster.timestamp("a").await.unwrap();
    let mut client = MemberClient::at(cluster.address("a")).await.unwrap();
    let (name, peer_address) = ("b".to_owned(), "127.0.0.1:1".to_owned());
    let header = client.header.clone();
    let announced = EnrolRequest { header, name, peer_address, ..EnrolRequest::default() };
    let id = client.ours.enrol(announced).await.unwrap().into_inner().member_id;
    cluster.join("b", "a");
    cluster.join("c", "b");
    let members = ids(&cluster.until("c", are_up(3)).await);
    assert_eq!(members["b"], id, "the id was assigned before");

    // The leader is removed: it transfers its leadership first.
    let gone = RemoveMemberRequest { header: client.header.clone(), member_id: members["a"] };
    let answer = client.ours.remove_member(gone).await.unwrap().into_inner();
    assert_eq!(answer.header.unwrap().error, None);
    cluster.members["a"].running.failed().await;
    let left = cluster.until("c", are_up(2)).await;
    assert!(!ids(&left).contains_key("a"));
    cluster.stop("a").await;
    cluster.timestamp("b").await.unwrap();

    let mut client = MemberClient::at(cluster.address("c")).await.unwrap();
    let gone = RemoveMemberRequest { header: client.header.clone(), member_id: members["b"] };
    let answer = client.ours.remove_member(gone).await.unwrap().into_inner();
    assert_eq!(answer.header.unwrap().error, None);
    cluster.until("c", are_up(1)).await;
    cluster.members["b"].running.failed().await;
    cluster.stop("b").await;
    cluster.timestamp("c").await.unwrap();
    let last = RemoveMemberRequest { header: client.header.clone(), member_id: members["c"] };
    let answer = client.ours.remove_member(last).await.unwrap().into_inner();
    let refused = answer.header.unwrap().error.unwrap().message;
    assert!(refused.contains("only 0 of 0 members are active"), "{refused}");
    cluster.stop_all().await;
}
