//! Interface between workloads and servers. It is an enum, so that a call costs no dynamic
//! dispatch.

use bytes::Bytes;
use kiva_base::{Key, KeyRange, Timestamp};
use kiva_client::{Client, CommitError, KvPair, Options, Raw, Transaction};
use kiva_console::exit::CliError;

use super::grpc::{echo, etcd};
use super::value::KeyFamily;
use super::{BenchPlan, Locking, TargetName};

/// Connection to a benchmarked system, shared by its clones.
#[derive(Clone)]
pub(crate) enum BenchTarget {
    /// Kiva or TiKV cluster.
    Kiva {
        /// Client for transactions and timestamps.
        client: Client,
        /// Handle for raw keys.
        raw: Raw,
    },
    /// etcd server.
    Etcd(etcd::Etcd),
    /// Server without storage.
    Echo(echo::Echo),
    /// Map in memory, optionally with lost writes.
    #[cfg(test)]
    Memory(std::sync::Arc<super::verify::tests::Memory>),
}

/// Opens the connections of one thread, which its clients share.
///
/// For Kiva it is a single client, which manages several connections itself.
pub(crate) async fn connect(plan: &BenchPlan, thread: usize) -> Result<Vec<BenchTarget>, CliError> {
    let count = plan.connections_of(thread);
    let timeout = plan.connection.timeout;
    // Each thread goes on where the one before has stopped, so that all endpoints are used.
    let earlier = (0..thread).map(|other| plan.connections_of(other)).sum();
    let endpoints =
        Vec::from_iter(plan.endpoints.iter().cycle().skip(earlier).take(count).cloned());
    match plan.target {
        TargetName::Kiva => {
            let options = Options {
                wire: plan.wire,
                connections: count,
                commit_modes: plan.commit.modes(),
                ..plan.connection.options()
            };
            let client = plan.connection.connect(options).await?;
            let raw = client.raw();
            Ok(vec![BenchTarget::Kiva { client, raw }])
        }
        TargetName::Etcd => {
            let connections =
                etcd::connect(&plan.connection.dialer()?, &endpoints, timeout).await?;
            Ok(connections.into_iter().map(BenchTarget::Etcd).collect())
        }
        TargetName::Echo => {
            let connections =
                echo::connect(&plan.connection.dialer()?, &endpoints, timeout).await?;
            Ok(connections.into_iter().map(BenchTarget::Echo).collect())
        }
    }
}

/// Waits for the cleanup of locks in the background, which would end with its thread's runtime.
pub(crate) async fn close(targets: &[BenchTarget]) {
    for target in targets {
        if let BenchTarget::Kiva { client, .. } = target {
            client.close().await;
        }
    }
}

/// Unreachable, because the plan was validated.
const NOT_SERVED: &str = "the target does not support this workload";

impl BenchTarget {
    /// Returns the connection to etcd's API.
    pub(crate) fn etcd(&self) -> Result<&etcd::Etcd, CliError> {
        match self {
            Self::Etcd(etcd) => Ok(etcd),
            _ => Err(CliError::usage(NOT_SERVED)),
        }
    }

    /// Returns the client of a Kiva cluster.
    pub(crate) fn client(&self) -> Result<&Client, CliError> {
        match self {
            Self::Kiva { client, .. } => Ok(client),
            _ => Err(CliError::usage(NOT_SERVED)),
        }
    }

    /// Returns the value of a raw key.
    pub(crate) async fn get(&self, key: Bytes) -> Result<Option<Bytes>, CliError> {
        match self {
            Self::Kiva { raw, .. } => Ok(raw.get(key).await?),
            Self::Etcd(etcd) => etcd.get(key).await,
            Self::Echo(echo) => echo.get(key).await.map(Some),
            #[cfg(test)]
            Self::Memory(memory) => Ok(memory.get(&key)),
        }
    }

    /// Writes a raw key.
    pub(crate) async fn put(&self, key: Bytes, value: Bytes) -> Result<(), CliError> {
        match self {
            Self::Kiva { raw, .. } => Ok(raw.put(key, value).await?),
            Self::Etcd(etcd) => etcd.put(key, value).await,
            Self::Echo(_) => Err(CliError::usage(NOT_SERVED)),
            #[cfg(test)]
            Self::Memory(memory) => {
                memory.put(key, value);
                Ok(())
            }
        }
    }

    /// Reads some keys and writes others in a transaction.
    pub(crate) async fn commit(
        &self,
        plan: &BenchPlan,
        reads: Vec<Key>,
        pairs: Vec<(Bytes, Bytes)>,
    ) -> Result<(), CliError> {
        match self {
            Self::Kiva { client, .. } if plan.is_write_only => {
                let put_all = |transaction: &mut Transaction| {
                    for (key, value) in &pairs {
                        transaction.put(key.clone(), value.clone());
                    }
                };
                client.write(put_all).await?;
                Ok(())
            }
            Self::Kiva { client, .. } => {
                let mut transaction = client.begin_with(plan.isolation).await?;
                if !reads.is_empty() {
                    transaction.batch_get(reads).await?;
                }
                for (key, value) in pairs {
                    transaction.put(key, value);
                }
                transaction.commit().await?;
                Ok(())
            }
            #[cfg(test)]
            Self::Memory(memory) => {
                for (key, value) in pairs {
                    memory.put(key, value);
                }
                Ok(())
            }
            Self::Etcd(_) | Self::Echo(_) => Err(CliError::usage(NOT_SERVED)),
        }
    }

    /// Replaces the values of keys in a transaction by those that `change` returns. Returns `false`
    /// after a conflict.
    pub(crate) async fn update(
        &self,
        keys: &[Bytes],
        locking: Locking,
        change: impl FnOnce(Vec<Option<Bytes>>) -> Vec<Bytes>,
    ) -> Result<bool, CliError> {
        match self {
            Self::Kiva { client, .. } => {
                let mut transaction = client.begin().await?;
                let Some(found) = read(&mut transaction, keys, locking).await? else {
                    return Ok(false);
                };
                for (key, value) in keys.iter().zip(change(found)) {
                    transaction.put(key.clone(), value);
                }
                Ok(unless_conflict(transaction.commit().await)?.is_some())
            }
            #[cfg(test)]
            Self::Memory(memory) => {
                let values = change(keys.iter().map(|key| memory.get(key)).collect());
                for (key, value) in keys.iter().zip(values) {
                    memory.put(key.clone(), value);
                }
                Ok(true)
            }
            Self::Etcd(_) | Self::Echo(_) => Err(CliError::usage(NOT_SERVED)),
        }
    }

    /// Scans the first pairs of a range; transactional keys in a new snapshot.
    pub(crate) async fn scan(
        &self,
        family: KeyFamily,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<KvPair>, CliError> {
        match self {
            Self::Kiva { client, raw } => match family {
                KeyFamily::Raw => Ok(raw.scan(range, limit).await?),
                _ => Ok(client.snapshot(client.timestamp().await?).scan(range, limit).await?),
            },
            #[cfg(test)]
            Self::Memory(memory) => Ok(memory.scan(&range, limit)),
            Self::Etcd(_) | Self::Echo(_) => Err(CliError::usage(NOT_SERVED)),
        }
    }

    /// Returns a new timestamp.
    pub(crate) async fn timestamp(&self) -> Result<Timestamp, CliError> {
        match self {
            Self::Kiva { client, .. } => Ok(client.timestamp().await?),
            #[cfg(test)]
            Self::Memory(memory) => Ok(memory.timestamp()),
            Self::Etcd(_) | Self::Echo(_) => Err(CliError::usage(NOT_SERVED)),
        }
    }

    /// Returns the values of keys, in the same order.
    pub(crate) async fn get_many(
        &self,
        family: KeyFamily,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Bytes>>, CliError> {
        if let Self::Kiva { client, raw } = self {
            let wanted = keys.iter().cloned().map(Key).collect();
            let found = match family {
                KeyFamily::Raw => raw.batch_get(wanted).await?,
                _ => {
                    let snapshot = client.snapshot(client.timestamp().await?);
                    snapshot.batch_get(wanted).await?
                }
            };
            return Ok(in_order(keys, found));
        }
        let mut values = Vec::with_capacity(keys.len());
        for key in keys {
            values.push(self.get(key.clone()).await?);
        }
        Ok(values)
    }

    /// Writes keys, including the commit of secondaries, so that later reads meet no locks.
    pub(crate) async fn put_many(
        &self,
        family: KeyFamily,
        pairs: Vec<(Bytes, Bytes)>,
    ) -> Result<(), CliError> {
        if let Self::Kiva { client, .. } = self
            && family != KeyFamily::Raw
        {
            let mut transaction = client.begin().await?;
            for (key, value) in pairs {
                transaction.put(key, value);
            }
            let committed = transaction.commit_primary().await?;
            if let Some(secondaries) = committed.and_then(|committed| committed.secondaries) {
                secondaries.await;
            }
            return Ok(());
        }
        if let Self::Kiva { raw, .. } = self {
            let pair = |(key, value)| KvPair { key: Key(key), value };
            let pairs = pairs.into_iter().map(pair).collect();
            return Ok(raw.batch_put(pairs, std::time::Duration::ZERO).await?);
        }
        for (key, value) in pairs {
            self.put(key, value).await?;
        }
        Ok(())
    }
}

/// Aligns found pairs with the requested keys.
fn in_order(keys: &[Bytes], found: Vec<KvPair>) -> Vec<Option<Bytes>> {
    let mut found = found.into_iter().peekable();
    let value = |key: &Bytes| {
        let pair = found.next_if(|pair: &KvPair| pair.key.0 == *key);
        pair.map(|pair| pair.value)
    };
    keys.iter().map(value).collect()
}

/// Reads the keys of an update; `None` after a conflict.
async fn read(
    transaction: &mut Transaction,
    keys: &[Bytes],
    locking: Locking,
) -> Result<Option<Vec<Option<Bytes>>>, CliError> {
    let wanted = keys.iter().cloned().map(Key).collect();
    let found = match locking {
        Locking::Optimistic | Locking::Atomic => Some(transaction.batch_get(wanted).await?),
        Locking::Pessimistic => unless_conflict(transaction.batch_get_for_update(wanted).await)?,
    };
    Ok(found.map(|found| in_order(keys, found)))
}

/// Converts a conflict to `None`.
fn unless_conflict<T>(outcome: Result<T, CommitError>) -> Result<Option<T>, CliError> {
    match outcome {
        Ok(done) => Ok(Some(done)),
        Err(error) if error.is_conflict() => Ok(None),
        Err(error) => Err(error.into()),
    }
}
