//! Store without data, which makes the calls of an idle one to the scheduler, at the same rates.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kiva_base::ClusterVersion;
use kiva_base::codec::encode_bytes;
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::CliError;
use kiva_net::{ConnectionDeadlines, Dialer, Http2Channel};
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::kivapb::{NodeName, NodeVersions, ReportActivityRequest, ReportVersionRequest};
use kiva_proto::metapb::{Peer, Region, RegionEpoch, Store, StoreLabel};
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::*;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tonic::Status;

use super::{host_and_port, read_failed};
use crate::runtime;

const ZONES: u64 = 3;

/// Seconds between two heartbeats of a region.
const REGION_HEARTBEAT_SECONDS: u64 = 60;

/// Size of a region: too large to be merged.
const REGION_BYTES: u64 = 96 << 20;

/// Ids that one request may allocate.
const IDS_MAX: u64 = 100_000;

/// Balanced cluster with one peer of each region in each zone.
#[derive(Clone)]
pub(crate) struct FakeCluster {
    dialer: Dialer,
    address: String,
    id: u64,
    stores_per_zone: u64,
    /// Regions that each store leads.
    leaders: u64,
    /// First id of the stores. Those of the regions and their peers follow.
    first_id: u64,
}

/// Store with its connection.
pub(crate) struct FakeStore<'a> {
    cluster: &'a FakeCluster,
    index: u64,
    channel: Http2Channel,
}

impl FakeCluster {
    /// Allocates all ids, and bootstraps the cluster.
    pub(crate) async fn create(
        connection: &ConnectionArgs,
        stores_per_zone: u64,
        leaders: u64,
    ) -> Result<Self, CliError> {
        let dialer = connection.dialer()?;
        let address = connection.schedulers.first().map_or("", String::as_str);
        let address = host_and_port(&dialer, address)?.to_owned();
        let mut cluster = Self { dialer, address, id: 0, stores_per_zone, leaders, first_id: 0 };
        let mut pd = PdClient::new(cluster.connect());
        let members = pd.get_members(GetMembersRequest::default()).await.map_err(failed)?;
        cluster.id = members.into_inner().header.unwrap_or_default().cluster_id;
        let known = pd
            .is_bootstrapped(IsBootstrappedRequest { header: cluster.header() })
            .await
            .map_err(failed)?;
        if known.get_ref().bootstrapped {
            return Err(CliError::refused("this scheduler has stores: start a new one"));
        }
        let ids = cluster.stores() + cluster.regions() * (ZONES + 1);
        for batch in 0..ids.div_ceil(IDS_MAX) {
            let request = AllocIdRequest { header: cluster.header(), count: IDS_MAX as u32 };
            let last = pd.alloc_id(request).await.map_err(failed)?.into_inner().id;
            if batch == 0 {
                cluster.first_id = (last + 1).saturating_sub(IDS_MAX);
            }
        }
        let mut first = cluster.region(0);
        first.peers.truncate(1);
        first.end_key = Bytes::new();
        first.region_epoch = Some(RegionEpoch { conf_ver: 1, version: 1 });
        let request = BootstrapRequest {
            header: cluster.header(),
            store: Some(cluster.store(0)),
            region: Some(first),
        };
        check(pd.bootstrap(request).await.map_err(failed)?.into_inner().header)?;
        Ok(cluster)
    }

    pub(crate) fn stores(&self) -> u64 {
        ZONES * self.stores_per_zone
    }

    fn regions(&self) -> u64 {
        self.stores() * self.leaders
    }

    fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.id, ..RequestHeader::default() })
    }

    fn connect(&self) -> Http2Channel {
        self.dialer.channel(&self.address, ConnectionDeadlines::ETCD)
    }

    fn store(&self, index: u64) -> Store {
        let label = |key: &str, value| StoreLabel { key: key.to_owned(), value };
        let labels = [("zone", index % ZONES), ("host", index)];
        Store {
            id: self.first_id + index,
            address: format!("store-{index}.invalid:1"),
            labels: labels.map(|(name, number)| label(name, format!("{name}-{number}"))).into(),
            ..Store::default()
        }
    }

    /// Returns a region with its leader first. The stores take turns to lead.
    fn region(&self, number: u64) -> Region {
        let id = self.first_id + self.stores() + number * (ZONES + 1);
        let peer = |place: u64| {
            // Each turn has other followers.
            let shift = place * (1 + ZONES * (number / self.stores()));
            let store_id = self.first_id + (number + shift) % self.stores();
            Peer { id: id + 1 + place, store_id, ..Peer::default() }
        };
        let bound = |number: u64| {
            let mut key = Vec::new();
            if (1..self.regions()).contains(&number) {
                encode_bytes(format!("table-row-{number:09}").as_bytes(), &mut key);
            }
            Bytes::from(key)
        };
        Region {
            id,
            start_key: bound(number),
            end_key: bound(number + 1),
            region_epoch: Some(RegionEpoch { conf_ver: 3, version: 2 }),
            peers: (0..ZONES).map(peer).collect(),
            ..Region::default()
        }
    }

    fn heartbeat(&self, number: u64) -> RegionHeartbeatRequest {
        let region = self.region(number);
        RegionHeartbeatRequest {
            header: self.header(),
            leader: region.peers.first().copied(),
            region: Some(region),
            term: 1,
            approximate_size: REGION_BYTES,
            approximate_keys: REGION_BYTES / 100,
            ..RegionHeartbeatRequest::default()
        }
    }
}

impl<'a> FakeStore<'a> {
    pub(crate) async fn register(cluster: &'a FakeCluster, index: u64) -> Result<Self, CliError> {
        let store = Self { cluster, index, channel: cluster.connect() };
        let request =
            PutStoreRequest { header: cluster.header(), store: Some(cluster.store(index)) };
        check(store.pd().put_store(request).await.map_err(failed)?.into_inner().header)?;
        Ok(store)
    }

    /// Reports until a call fails. Drops `starting` once it has reported each of its regions.
    pub(crate) async fn run(
        &self,
        starting: mpsc::UnboundedSender<()>,
        instructions: &AtomicU64,
    ) -> Result<(), CliError> {
        let (regions, numbers) = mpsc::channel(1);
        let cluster = self.cluster.clone();
        let heartbeats = stream::unfold(numbers, async |mut it| Some((it.recv().await?, it)));
        let heartbeats = heartbeats.map(move |number| cluster.heartbeat(number));
        let answers = async {
            let mut answers = self.pd().region_heartbeat(heartbeats).await.map_err(failed)?;
            while let Some(answer) = answers.get_mut().message().await.map_err(failed)? {
                check(answer.header)?;
                instructions.fetch_add(1, Ordering::Relaxed);
            }
            Err::<(), _>(CliError::refused("the scheduler has ended a stream of heartbeats"))
        };
        tokio::try_join!(answers, self.report(regions, starting)).map(drop)
    }

    async fn report(
        &self,
        regions: mpsc::Sender<u64>,
        starting: mpsc::UnboundedSender<()>,
    ) -> Result<(), CliError> {
        let stores = self.cluster.stores();
        let leaders = self.cluster.leaders;
        // Real stores have not started at the same moment.
        sleep(Duration::from_secs(self.index) / stores as u32).await;
        let mut starting = Some(starting);
        let mut ticks = interval(Duration::from_secs(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for second in self.index.. {
            ticks.tick().await;
            self.report_store(second).await.map_err(failed)?;
            let period = if starting.is_some() { 1 } else { REGION_HEARTBEAT_SECONDS };
            for turn in (second % period..leaders).step_by(period as usize) {
                let _ = regions.send(self.index + turn * stores).await;
            }
            drop(starting.take());
        }
        Ok(())
    }

    /// Makes the calls of one second.
    async fn report_store(&self, second: u64) -> Result<(), Status> {
        let header = || self.cluster.header();
        let store_id = self.cluster.first_id + self.index;
        let mut pd = self.pd();
        let mut cluster = ClusterClient::new(self.channel.clone());
        let version = ClusterVersion::CURRENT.0;
        let report = ReportVersionRequest {
            header: header(),
            node: Some(NodeName { id: store_id, is_member: false }),
            versions: Some(NodeVersions { binary: version, in_use: version }),
            wall_ms: runtime::wall_ms(),
            ..Default::default()
        };
        cluster.report_version(report).await?;
        let request = TsoRequest { header: header(), count: 1, ..Default::default() };
        pd.tso(stream::iter([request])).await?.get_mut().message().await?;
        let resolved =
            ReportMinResolvedTsRequest { header: header(), store_id, ..Default::default() };
        pd.report_min_resolved_ts(resolved).await?;
        if second.is_multiple_of(5) {
            pd.get_gc_safe_point(GetGcSafePointRequest { header: header() }).await?;
        }
        if second.is_multiple_of(10) {
            let capacity = 4 << 40;
            let available = 2 << 40;
            let stats = Some(StoreStats { store_id, capacity, available, ..Default::default() });
            pd.store_heartbeat(StoreHeartbeatRequest { header: header(), stats }).await?;
            let activity =
                ReportActivityRequest { header: header(), store_id, ..Default::default() };
            cluster.report_activity(activity).await?;
        }
        Ok(())
    }

    fn pd(&self) -> PdClient<Http2Channel> {
        PdClient::new(self.channel.clone())
    }
}

fn failed(status: Status) -> CliError {
    read_failed(&status)
}

fn check(header: Option<ResponseHeader>) -> Result<(), CliError> {
    header.and_then(|it| it.error).map_or(Ok(()), |error| Err(CliError::refused(error.message)))
}
