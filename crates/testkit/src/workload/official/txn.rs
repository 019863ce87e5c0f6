//! Reads, locks and buffered writes of a transaction.

use std::collections::BTreeMap;

use kiva_api::store::{BatchGet, KvReply, MutationOp, Pair, PessimisticLock, PessimisticRollback};
use kiva_base::{Key, Moment, Timestamp};

use super::requests::Command;
use super::{LOCK_TTL, OfficialClient, OfficialError};
use crate::check::Value;

/// Transaction of a model. Its first lock makes it pessimistic, and it must then lock each key
/// before it writes it. The fields have keys in wire form.
pub(crate) struct OfficialTxn {
    pub(super) client: OfficialClient,
    pub(crate) start_ts: Timestamp,
    began: Moment,
    pub(super) writes: BTreeMap<Key, MutationOp>,
    /// Locked keys with their values, the primary first.
    pub(super) locked: Vec<(Key, Option<Value>)>,
    pub(super) for_update_ts: Timestamp,
}

impl OfficialTxn {
    pub(crate) async fn begin(client: &OfficialClient) -> Result<Self, OfficialError> {
        Ok(Self {
            start_ts: client.timestamp().await?,
            began: client.clock.now(),
            client: client.clone(),
            writes: BTreeMap::new(),
            locked: Vec::new(),
            for_update_ts: Timestamp::ZERO,
        })
    }

    pub(crate) async fn get(&self, key: &Key) -> Result<Option<Value>, OfficialError> {
        let key = self.client.ports.wire_key(key);
        match (self.writes.get(&key), self.locked.iter().find(|(it, _)| *it == key)) {
            (Some(MutationOp::Put(value) | MutationOp::Insert(value)), _) => {
                Ok(Some(value.clone()))
            }
            (Some(MutationOp::Delete | MutationOp::CheckNotExists), _) => Ok(None),
            (_, Some((_, value))) => Ok(value.clone()),
            _ => {
                let version = self.start_ts;
                let get = Command::new(version, |keys| BatchGet { keys, version });
                let replies = self.client.send(&get, vec![key]).await?;
                let [KvReply::Pairs(Ok(pairs))] = &replies[..] else { panic!("{replies:?}") };
                let Some(Pair::Value { value, .. }) = pairs.first() else { return Ok(None) };
                Ok(Some(value.clone()))
            }
        }
    }

    /// Locks a key at a new timestamp, and returns its value.
    pub(crate) async fn get_for_update(
        &mut self,
        key: &Key,
    ) -> Result<Option<Value>, OfficialError> {
        let wire = self.client.ports.wire_key(key);
        if !self.writes.contains_key(&wire) {
            self.for_update_ts = self.client.timestamp().await?;
            self.writes.insert(wire.clone(), MutationOp::Lock);
            let request = PessimisticLock {
                primary: self.locked.first().map_or(&wire, |(key, _)| key).clone(),
                start_ts: self.start_ts,
                ttl_ms: self.ttl_ms(),
                min_commit_ts: self.pushable_from(),
                is_forced: false,
                ..PessimisticLock::for_update(vec![wire.clone()], self.for_update_ts)
            };
            let lock = Command::new(self.start_ts, |_| request.clone());
            let replies = self.client.send(&lock, vec![wire.clone()]).await?;
            let [KvReply::PessimisticLock(Ok(found))] = &replies[..] else { panic!("{replies:?}") };
            self.locked.push((wire, found[0].value.clone()));
        }
        self.get(key).await
    }

    /// Buffers a write. Returns false for one that the model leaves out.
    pub(crate) fn write(&mut self, key: &Key, op: MutationOp) -> bool {
        use MutationOp::{CheckNotExists, Delete, Insert, Lock, Put};
        let key = self.client.ports.wire_key(key);
        let op = match (self.writes.get(&key), op) {
            (Some(_), Insert(_) | Lock) | (Some(CheckNotExists), _) => return false,
            (Some(Insert(_)), Put(value)) => Insert(value),
            // Go leaves such a key out of its secondaries, so others may commit despite the check.
            (Some(Insert(_)), Delete) if self.client.is_go() => return false,
            (Some(Insert(_)), Delete) => CheckNotExists,
            (_, op) => op,
        };
        self.writes.insert(key, op);
        true
    }

    /// Releases the pessimistic locks in the background.
    pub(crate) fn release_locks(&self) {
        let Self { start_ts, for_update_ts, .. } = *self;
        if !for_update_ts.is_zero() {
            let release = move |keys| PessimisticRollback { keys, start_ts, for_update_ts };
            self.client.send_later(Command::new(start_ts, release), self.keys());
        }
    }

    pub(super) fn keys(&self) -> Vec<Key> {
        self.writes.keys().cloned().collect()
    }

    pub(super) fn age_ms(&self) -> u64 {
        self.client.clock.now().since(self.began).as_millis() as u64
    }

    pub(super) fn ttl_ms(&self) -> u64 {
        self.age_ms() + LOCK_TTL.as_millis() as u64
    }

    /// Returns the `min_commit_ts` of its locks. Rust has none, so readers cannot push them.
    pub(super) fn pushable_from(&self) -> Timestamp {
        if self.client.is_go() {
            self.start_ts.max(self.for_update_ts).next()
        } else {
            Timestamp::ZERO
        }
    }
}
