//! Reads of keys at a revision.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{KeyRange, Order};
use kiva_engine::EngineSnapshot;
use prost::Message;

use crate::count::CountIndex;
use crate::error::{EtcdError, EtcdResult};
use crate::limits::KEY_SIZE_MAX;
use crate::pb::{AlarmType, AuthState, GroupState, KeyValue, LeaseRecord, Member};
use crate::records::{self, HISTORY, LATEST, META, STATE, decode_version, history_key};

/// Visitor of versions in key order; returns false to end the scan.
pub(crate) type VersionVisitor<'a> = &'a mut dyn FnMut(KeyValue) -> EtcdResult<bool>;

/// Snapshot of all keys with their history.
#[derive(Clone)]
pub struct MvccView {
    pub(crate) snapshot: Arc<dyn EngineSnapshot>,
    /// Revisions and alarms.
    pub state: GroupState,
    /// Counts that earlier reads have left; without them a count is a scan.
    pub(crate) counts: Option<Arc<CountIndex>>,
}

/// Returns true if any member has this alarm.
pub(crate) fn has_alarm(state: &GroupState, alarm: AlarmType) -> bool {
    state.alarms.iter().any(|it| it.alarm() == alarm)
}

impl MvccView {
    /// Reads the state of a snapshot.
    pub fn open(snapshot: Arc<dyn EngineSnapshot>) -> EtcdResult<Self> {
        let state = snapshot.get(STATE, records::STATE_KEY)?.map(GroupState::decode).transpose()?;
        Ok(Self { snapshot, state: state.unwrap_or_else(records::initial_state), counts: None })
    }

    /// Makes the view use and extend an index.
    ///
    /// NB: its data must be committed. The revisions of a batch in flight may be given out again.
    pub(crate) fn with_counts(self, index: Arc<CountIndex>) -> Self {
        Self { counts: Some(index), ..self }
    }

    /// Returns true unless the store is as new.
    pub fn has_writes(&self) -> bool {
        self.state != records::initial_state()
    }

    /// Returns true if any member has this alarm.
    pub fn has_alarm(&self, alarm: AlarmType) -> bool {
        has_alarm(&self.state, alarm)
    }

    /// Returns the revision to read for the one in a request.
    pub(crate) fn readable(&self, requested: i64) -> EtcdResult<i64> {
        match requested {
            ..=0 => Ok(self.state.revision),
            _ if requested > self.state.revision => Err(EtcdError::FUTURE_REVISION),
            _ if requested < self.state.compacted => Err(EtcdError::COMPACTED),
            _ => Ok(requested),
        }
    }

    /// Returns true if no stored change is above `revision`.
    pub(crate) fn is_latest(&self, revision: i64) -> bool {
        revision >= self.state.revision && !self.state.is_partial
    }

    /// Returns the newest stored version of a key.
    pub(crate) fn latest(&self, key: &Bytes) -> EtcdResult<Option<KeyValue>> {
        if key.len() > KEY_SIZE_MAX {
            return Ok(None);
        }
        self.snapshot.get(LATEST, key)?.map(|it| decode_version(key.clone(), it)).transpose()
    }

    /// Returns the version of a key that `revision` has replaced or deleted.
    pub(crate) fn replaced_at(&self, key: &Bytes, revision: i64) -> EtcdResult<Option<KeyValue>> {
        let stored = self.snapshot.get(HISTORY, &history_key(key, revision))?;
        stored.map(|it| decode_version(key.clone(), it)).transpose()
    }

    /// Returns the version of a key at a readable revision.
    pub(crate) fn get(&self, key: &Bytes, revision: i64) -> EtcdResult<Option<KeyValue>> {
        let latest = self.latest(key)?.filter(|it| it.mod_revision <= revision);
        if latest.is_some() || self.is_latest(revision) {
            return Ok(latest);
        }
        // The history has a version under the revision that replaced it. So the first one after
        // `revision` is the one that was current then, unless the key was created later.
        let later = KeyRange::new(history_key(key, revision + 1), history_key(key, i64::MAX));
        let mut replaced =
            self.snapshot.iter(HISTORY, &later.unwrap_or(KeyRange::EMPTY), Order::Forward);
        let version =
            replaced.next()?.map(|(_, it)| decode_version(key.clone(), it)).transpose()?;
        Ok(version.filter(|it| it.mod_revision <= revision))
    }

    /// Visits the versions of a range at a readable revision.
    pub(crate) fn scan(
        &self,
        keys: &KeyRange,
        revision: i64,
        visit: VersionVisitor<'_>,
    ) -> EtcdResult<()> {
        let mut current = self.snapshot.iter(LATEST, keys, Order::Forward);
        let mut history = (!self.is_latest(revision))
            .then(|| self.snapshot.iter(HISTORY, &records::history_range(keys), Order::Forward));
        let mut next_current =
            || current.next()?.map(|(key, it)| decode_version(key, it)).transpose();
        let mut next_old = || -> EtcdResult<_> {
            let Some((key, stored)) = history.as_mut().map_or(Ok(None), |it| it.next())? else {
                return Ok(None);
            };
            let (key, replaced_at) = records::decode_history_key(&key)?;
            Ok(Some((decode_version(key, stored)?, replaced_at)))
        };
        // Both advance in step, so that a page of a list reads only the history of its own keys.
        let mut new = next_current()?;
        let mut old = next_old()?;
        loop {
            let is_first =
                |(it, _): &mut (KeyValue, i64)| new.as_ref().is_none_or(|new| it.key <= new.key);
            let (version, replaced_at) = if let Some(version) = old.take_if(is_first) {
                old = next_old()?;
                version
            } else if let Some(version) = new {
                new = next_current()?;
                (version, i64::MAX)
            } else {
                return Ok(());
            };
            if (version.mod_revision..replaced_at).contains(&revision) && !visit(version)? {
                return Ok(());
            }
        }
    }

    /// Returns the first versions of a range, until they have `size_min` bytes.
    pub fn page(
        &self,
        keys: &KeyRange,
        revision: i64,
        size_min: usize,
    ) -> EtcdResult<Vec<KeyValue>> {
        let mut page = Vec::new();
        let mut size = 0;
        self.scan(keys, self.readable(revision)?, &mut |version| {
            size += records::size_of(&version) as usize;
            page.push(version);
            Ok(size < size_min)
        })?;
        Ok(page)
    }

    /// Returns users and roles.
    pub(crate) fn auth(&self) -> EtcdResult<AuthState> {
        let stored =
            self.snapshot.get(META, records::AUTH_KEY)?.map(AuthState::decode).transpose()?;
        Ok(stored.unwrap_or(AuthState { revision: 1, ..Default::default() }))
    }

    /// Returns all leases.
    pub(crate) fn leases(&self) -> EtcdResult<Vec<LeaseRecord>> {
        self.records(records::LEASES)
    }

    /// Returns one lease.
    pub(crate) fn lease(&self, id: i64) -> EtcdResult<Option<LeaseRecord>> {
        let record = self.snapshot.get(META, &records::lease_key(id))?;
        Ok(record.map(LeaseRecord::decode).transpose()?)
    }

    /// Returns the keys that are attached to a lease.
    pub(crate) fn lease_keys(&self, lease: i64) -> EtcdResult<BTreeSet<Bytes>> {
        let prefix = records::attachment_key(lease, &[]);
        let skipped = prefix.len();
        let mut stored = self.snapshot.iter(META, &KeyRange::prefix(prefix), Order::Forward);
        let mut keys = BTreeSet::new();
        while let Some((key, _)) = stored.next()? {
            keys.insert(key.slice(skipped..));
        }
        Ok(keys)
    }

    /// Returns the members that have published their URLs, or were added as learners.
    pub fn members(&self) -> EtcdResult<Vec<Member>> {
        self.records(records::MEMBERS)
    }

    fn records<M: Message + Default>(&self, prefix: &'static [u8]) -> EtcdResult<Vec<M>> {
        let mut stored = self.snapshot.iter(META, &KeyRange::prefix(prefix), Order::Forward);
        let mut all = Vec::new();
        while let Some((_, record)) = stored.next()? {
            all.push(M::decode(record)?);
        }
        Ok(all)
    }
}
