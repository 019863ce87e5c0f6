//! Status of a cluster whose only store is played by the test.

use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::{Clock, ClusterVersion, StoreId};
use kiva_proto::kivapb::ReportVersionRequest;
use kiva_server_rpc::clock::SystemClock;

use super::*;

/// Scheduler with a store that has registered at `listener`, and has reported the only region.
struct OneStore {
    scheduler: TestScheduler,
    store: StoreId,
    region: u64,
    listener: TcpListener,
    heartbeats: (mpsc::Sender<RegionHeartbeatRequest>, Streaming<RegionHeartbeatResponse>),
}

impl OneStore {
    async fn start(dir: &Path) -> Self {
        let mut scheduler = TestScheduler::start(dir).await;
        let (store, region) = scheduler.bootstrap().await;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (id, region_id) = (StoreId::new(store.id).unwrap(), region.id);
        let store = metapb::Store { address: listener.local_addr().unwrap().to_string(), ..store };
        let request = PutStoreRequest { header: scheduler.header(), store: Some(store) };
        scheduler.pd.put_store(request).await.unwrap();
        let heartbeats = scheduler.heartbeats().await;
        heartbeats.0.send(scheduler.report(region)).await.unwrap();
        scheduler.running.wait_for_leaders().await;
        Self { scheduler, store: id, region: region_id, listener, heartbeats }
    }
}

impl TestScheduler {
    async fn status(&self) -> Value {
        self.http("/kiva/v1/status").await.1
    }

    /// Sends the report of a store. Returns the cluster time in the answer, and the status then.
    async fn report_node(&self, store: StoreId, report: ReportVersionRequest) -> (u64, Value) {
        let current = ClusterVersion::CURRENT;
        let request = ReportVersionRequest {
            header: self.header(),
            node: Some(ClusterNode::Store(store).encode()),
            versions: Some(VersionReport { binary: current, in_use: current }.encode()),
            ..report
        };
        let answer = ClusterClient::new(self.channel.clone()).report_version(request).await;
        (answer.unwrap().get_ref().time_ms, self.status().await)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_shows_what_a_store_reports_of_itself() {
    let dir = tempfile::tempdir().unwrap();
    let it = OneStore::start(dir.path()).await;
    let report = async |report| it.scheduler.report_node(it.store, report).await;
    let nothing = ReportVersionRequest::default;

    let (_, status) =
        report(ReportVersionRequest { leaderless_regions: vec![it.region], ..nothing() }).await;
    assert_eq!(status["summary"], "Unavailable: 1 of 1 region cannot be served.");

    let hung = ReportVersionRequest { hung_disk: "/log".into(), hung_ms: 4_200, ..nothing() };
    let (_, status) = report(hung).await;
    let text = "hangs: a write to /log has been waiting for 4 s.";
    assert_eq!(status["messages"][0]["text"], format!("The disk of store {} {text}", it.store));

    let wall_ms = SystemClock.wall_ms() + 3 * 3_600_000 + 600_000;
    let (time_ms, status) = report(ReportVersionRequest { wall_ms, ..nothing() }).await;
    let text = format!("The clock of store {} is 3 h ahead of the cluster's.", it.store);
    assert_eq!(status["messages"][0]["text"], text);
    assert_eq!((wall_ms - time_ms) / 3_600_000, 3);
    assert_eq!(status["regions"]["unavailable"], 0);
    drop(it.heartbeats);
    it.scheduler.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_whose_stream_has_ended_is_judged_by_its_reports_and_its_port() {
    let dir = tempfile::tempdir().unwrap();
    let OneStore { scheduler, store, listener, heartbeats, .. } = OneStore::start(dir.path()).await;
    drop(heartbeats);
    while scheduler.status().await["stores"][0]["state"] == "up" {}
    assert_eq!(scheduler.status().await["health"], "unknown");
    drop(listener);
    let status = scheduler.status().await;
    assert_eq!(
        (&status["health"], &status["stores"][0]["leaders"]),
        (&"unavailable".into(), &0.into())
    );

    let (_, status) = scheduler.report_node(store, ReportVersionRequest::default()).await;
    assert_eq!(
        (&status["stores"][0]["state"], &status["stores"][0]["leaders"]),
        (&"up".into(), &1.into())
    );
    scheduler.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_a_task_fails_the_member() {
    let TestScheduler { running, trigger, _dir, .. } = TestScheduler::new().await;
    runtime::spawn(running.monitor().supervisor().task("a task", async { panic!("a bug") }));
    running.failed().await;
    trigger.request();
    let failure = tokio::task::spawn_blocking(|| running.join()).await.unwrap().unwrap_err();
    assert!(failure.to_string().starts_with("a task has failed"), "{failure}");
}
