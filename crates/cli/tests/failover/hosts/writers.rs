//! Writers of a round. Each writes a new key at a time, so that a lost write is a missing key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kiva_base::{Key, KeyRange};
use kiva_client::{Client, Options, Wire};
use kiva_proto::etcdserverpb::kv_client::KvClient;
use kiva_proto::etcdserverpb::{PutRequest, RangeRequest};
use kiva_testkit::check::{KvOp, OpOutcome};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::cluster::{HOSTS, HostCluster, Product, REGION_KEYS};
use crate::client::{ClientKind, Program};
use crate::cluster::TIMEOUT;

/// Pause between the writes of a writer, and polling interval.
const INTERVAL: Duration = Duration::from_millis(20);

/// Number of acknowledged writes after which a writer has resumed.
const RESUMED_COUNT: usize = 3;

const VALUE: Bytes = Bytes::from_static(b"value");

/// Column of the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum WriterKind {
    Raw,
    Transactions,
    Official,
    Etcd,
}

impl WriterKind {
    pub(super) const ALL: [Self; 4] = [Self::Raw, Self::Transactions, Self::Official, Self::Etcd];
}

enum WriterClient {
    Raw(Client),
    Transactions(Client),
    Official(Box<Program>),
    /// Writes to the first member, and moves on to the next after a failure.
    Etcd(Vec<Channel>),
}

/// Acknowledged writes of one writer, with their times.
type AcknowledgedWrites = Mutex<Vec<(Instant, Key)>>;

/// Running writers. They stop on drop.
pub(super) struct Writers {
    round: usize,
    writes: Vec<(WriterKind, Arc<AcknowledgedWrites>)>,
    tasks: JoinSet<()>,
}

impl Writers {
    /// Starts writers with new clients.
    pub(super) async fn start(cluster: &HostCluster, round: usize, kinds: &[ClientKind]) -> Self {
        let mut writers = Self { round, writes: Vec::new(), tasks: JoinSet::new() };
        if cluster.product == Product::Etcd {
            for host in 0..HOSTS {
                let mut channels = cluster.etcd_channels();
                channels.rotate_left(host);
                writers.spawn(WriterKind::Etcd, WriterClient::Etcd(channels));
            }
            return writers;
        }
        let options = |wire| Options { wire, seed: round as u64, ..Options::default() };
        for region in &REGION_KEYS[1..] {
            let client = cluster.client(options(Wire::Batch)).await;
            writers.spawn_in(region, WriterKind::Raw, WriterClient::Raw(client));
        }
        for kind in kinds {
            match kind {
                ClientKind::Kiva => {
                    for wire in [Wire::Unary, Wire::Batch] {
                        let client = cluster.client(options(wire)).await;
                        writers.spawn(WriterKind::Raw, WriterClient::Raw(client));
                    }
                    let client = cluster.client(options(Wire::Batch)).await;
                    writers.spawn(WriterKind::Transactions, WriterClient::Transactions(client));
                }
                ClientKind::Program { path, timeout_ms } => {
                    let program = Program::start(path, &cluster.addresses()[0], timeout_ms);
                    writers.spawn(WriterKind::Official, WriterClient::Official(Box::new(program)));
                }
            }
        }
        writers
    }

    /// Starts a writer of the region whose leader the fault hits.
    fn spawn(&mut self, kind: WriterKind, client: WriterClient) {
        self.spawn_in(REGION_KEYS[0], kind, client);
    }

    fn spawn_in(&mut self, region: &str, kind: WriterKind, mut client: WriterClient) {
        let prefix = format!("{}{}", key_prefix(region, self.round), self.writes.len());
        let writes = Arc::<AcknowledgedWrites>::default();
        self.writes.push((kind, writes.clone()));
        self.tasks.spawn(async move {
            for number in 0u32.. {
                let key = Key::from(format!("{prefix}-{number}"));
                if client.put(key.clone()).await {
                    lock(&writes).push((Instant::now(), key));
                }
                tokio::time::sleep(INTERVAL).await;
            }
        });
    }

    /// Waits until every writer has written after `since`. Returns false after `patience`.
    pub(super) async fn resume(&self, since: Instant, patience: Duration) -> bool {
        let has_resumed = |writes: &AcknowledgedWrites| {
            lock(writes).iter().rev().nth(RESUMED_COUNT - 1).is_some_and(|(at, _)| *at > since)
        };
        while !self.writes.iter().all(|(_, writes)| has_resumed(writes)) {
            if since.elapsed() > patience {
                return false;
            }
            tokio::time::sleep(INTERVAL).await;
        }
        true
    }

    /// Returns the longest time without a write between `since` and now, of any writer of a kind.
    pub(super) fn pauses(&self, since: Instant) -> BTreeMap<WriterKind, Duration> {
        let mut pauses = BTreeMap::new();
        for (kind, writes) in &self.writes {
            let mut times = vec![since];
            times.extend(lock(writes).iter().map(|(at, _)| *at).filter(|at| *at > since));
            times.push(Instant::now());
            let longest: &mut Duration = pauses.entry(*kind).or_default();
            *longest = times.windows(2).map(|pair| pair[1] - pair[0]).fold(*longest, Duration::max);
        }
        pauses
    }

    /// Stops the writers, and counts the acknowledged writes that the cluster does not have.
    pub(super) async fn count_lost(mut self, cluster: &HostCluster) -> usize {
        self.tasks.abort_all();
        while let Some(ended) = self.tasks.join_next().await {
            assert!(ended.is_err_and(|error| error.is_cancelled()), "a writer has panicked");
        }
        let mut lost = 0;
        for (kind, writes) in &self.writes {
            let keys: Vec<_> = lock(writes).iter().map(|(_, key)| key.clone()).collect();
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
            lost += keys.iter().filter(|key| !found.contains(key)).count();
        }
        lost
    }
}

impl WriterClient {
    /// Returns true if the write was acknowledged.
    async fn put(&mut self, key: Key) -> bool {
        match self {
            Self::Raw(client) => client.raw().put(key, VALUE).await.is_ok(),
            Self::Transactions(client) => {
                let Ok(mut transaction) = client.begin().await else { return false };
                transaction.put(key, VALUE);
                transaction.commit().await.is_ok()
            }
            Self::Official(program) => {
                matches!(program.run_operation(key, KvOp::Put(VALUE)).await, OpOutcome::Replied(_))
            }
            Self::Etcd(channels) => {
                let key = Bytes::copy_from_slice(key.as_bytes());
                let request = PutRequest { key, value: VALUE, ..PutRequest::default() };
                let is_done = KvClient::new(channels[0].clone()).put(request).await.is_ok();
                if !is_done {
                    channels.rotate_left(1);
                }
                is_done
            }
        }
    }
}

fn key_prefix(region: &str, round: usize) -> String {
    format!("{region}-{round:04}-")
}

/// Reads the keys with a prefix from `kiva etcd`.
async fn etcd_keys(cluster: &HostCluster, prefix: &str) -> BTreeSet<Key> {
    let range = KeyRange::prefix(prefix.to_owned());
    let (key, range_end) = (range.start().clone(), range.end().clone());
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

fn lock(writes: &AcknowledgedWrites) -> MutexGuard<'_, Vec<(Instant, Key)>> {
    writes.lock().expect("no panic while the lock is held")
}
