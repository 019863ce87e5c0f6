//! Writers of a new key at a time, so that a lost write is a missing key.
#![expect(clippy::disallowed_methods, reason = "waits for real processes")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kiva_base::{Key, KeyRange, Moment};
use kiva_client::{Options, Wire};
use kiva_proto::etcdserverpb::RangeRequest;
use kiva_proto::etcdserverpb::kv_client::KvClient;
use kiva_testkit::check::OpOutcome;

use super::Load;
use crate::client::{ClientKind, Program, TestClient};
use crate::cluster::{Cluster, Layout, REGION_KEYS, TIMEOUT};
use crate::net::HOSTS;

/// Pause between the writes of a writer, and polling interval.
const INTERVAL: Duration = Duration::from_millis(20);

/// Number of acknowledged writes after which a writer has resumed.
const RESUMED_COUNT: usize = 3;

const VALUE: Bytes = Bytes::from_static(b"value");

/// Writers that share a row of the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WriterKind {
    Raw,
    Transactions,
    Official,
    Etcd,
}

impl WriterKind {
    fn of(client: &TestClient) -> Self {
        match client {
            TestClient::Raw(_) => Self::Raw,
            TestClient::Transactions(_) => Self::Transactions,
            TestClient::Official(_) => Self::Official,
            TestClient::Etcd(_) => Self::Etcd,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Raw => "Kiva, raw",
            Self::Transactions => "Kiva, transactions",
            Self::Official => "official client",
            Self::Etcd => "etcd client",
        }
    }
}

/// Writers of a round.
pub(crate) struct Inserts {
    pub(crate) load: Load,
    round: usize,
    /// Numbers of the workers.
    writers: BTreeMap<WriterKind, Vec<u64>>,
}

impl Inserts {
    /// Starts writers with new clients.
    pub(crate) async fn start(cluster: &Cluster, round: usize, kinds: &[ClientKind]) -> Self {
        let mut inserts = Self { load: Load::default(), round, writers: BTreeMap::new() };
        // The fault hits the leader of the first region.
        let [hit, others @ ..] = REGION_KEYS;
        if cluster.layout == Layout::Etcd {
            for host in 0..HOSTS {
                let mut channels = cluster.etcd_channels();
                channels.rotate_left(host);
                inserts.spawn(hit, TestClient::Etcd(channels));
            }
            return inserts;
        }
        let client =
            |wire| cluster.client(Options { wire, seed: round as u64, ..Options::default() });
        for region in others {
            inserts.spawn(region, TestClient::Raw(client(Wire::Batch).await));
        }
        for kind in kinds {
            match kind {
                ClientKind::Kiva => {
                    inserts.spawn(hit, TestClient::Raw(client(Wire::Unary).await));
                    inserts.spawn(hit, TestClient::Raw(client(Wire::Batch).await));
                    inserts.spawn(hit, TestClient::Transactions(client(Wire::Batch).await));
                }
                ClientKind::Program { path, timeout_ms } => {
                    let program = Program::start(path, &cluster.addresses()[0], timeout_ms);
                    inserts.spawn(hit, TestClient::Official(Box::new(program)));
                }
            }
        }
        inserts
    }

    fn spawn(&mut self, region: &str, mut client: TestClient) {
        let worker = self.load.add_measured();
        self.writers.entry(WriterKind::of(&client)).or_default().push(worker.number);
        let prefix = format!("{}{}", key_prefix(region, self.round), worker.number);
        self.load.spawn(async move {
            for number in 0u32.. {
                // An error of any kind only prolongs the pause.
                let _ =
                    worker.put(&mut client, Key::from(format!("{prefix}-{number}")), VALUE).await;
                tokio::time::sleep(INTERVAL).await;
            }
        });
    }

    /// Waits until every writer has written again. Returns false after `patience`.
    pub(crate) async fn resume(&self, patience: Duration) -> bool {
        self.load.succeeds(self.load.now(), RESUMED_COUNT, patience).await
    }

    /// Returns the longest time without a write between `since` and now, of any writer of a kind.
    pub(crate) fn pauses(&self, since: Moment) -> BTreeMap<WriterKind, Duration> {
        let longest = |writers: &[u64]| {
            let pauses = writers.iter().map(|writer| self.load.successes().pause(*writer, since));
            pauses.max().unwrap_or_default()
        };
        self.writers.iter().map(|(kind, writers)| (*kind, longest(writers))).collect()
    }

    /// Stops the writers, and counts the acknowledged writes that the cluster does not have.
    pub(crate) async fn count_lost(mut self, cluster: &Cluster) -> BTreeMap<WriterKind, usize> {
        self.load.abort().await;
        let mut acknowledged = self.load.shared.history.operations();
        acknowledged.retain(|write| matches!(write.outcome, OpOutcome::Replied(_)));
        let mut lost = BTreeMap::new();
        for (kind, writers) in &self.writers {
            let writes = acknowledged.iter().filter(|write| writers.contains(&write.client));
            let keys = Vec::from_iter(writes.map(|write| write.key.clone()));
            let found = match kind {
                WriterKind::Raw | WriterKind::Official => {
                    let pairs = cluster.admin().await.raw().batch_get(keys.clone()).await;
                    pairs.expect("a read").into_iter().map(|pair| pair.key).collect()
                }
                WriterKind::Transactions => {
                    let transaction = cluster.admin().await.begin().await.expect("a timestamp");
                    let pairs = transaction.batch_get(keys.clone()).await;
                    pairs.expect("a read").into_iter().map(|pair| pair.key).collect()
                }
                WriterKind::Etcd => {
                    etcd_keys(cluster, &key_prefix(REGION_KEYS[0], self.round)).await
                }
            };
            lost.insert(*kind, keys.iter().filter(|key| !found.contains(key)).count());
        }
        lost
    }
}

fn key_prefix(region: &str, round: usize) -> String {
    format!("{region}-{round:04}-")
}

/// Reads the keys with a prefix from `kiva etcd`.
async fn etcd_keys(cluster: &Cluster, prefix: &str) -> BTreeSet<Key> {
    let range = KeyRange::prefix(prefix.to_owned());
    let key = range.start().clone();
    let range_end = range.end().clone();
    let request = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
    let began = Instant::now();
    loop {
        for channel in cluster.etcd_channels() {
            match KvClient::new(channel).range(request.clone()).await {
                Ok(found) => {
                    return found.into_inner().kvs.into_iter().map(|it| it.key.into()).collect();
                }
                Err(status) => assert!(began.elapsed() < TIMEOUT, "no read: {status}"),
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
