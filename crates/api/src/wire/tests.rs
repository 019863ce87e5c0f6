//! Seeded values for round trips.

use bytes::Bytes;
use kiva_base::error::{Assertion, LockKind};
use kiva_base::{
    Epoch, Key, KeyRange, LockInfo, Peer, PeerId, PeerRole, Region, RegionId, StoreId, Timestamp,
};

/// Number of different seeds for each message.
const SEEDS: u64 = 500;

/// Runs a round trip with many seeds.
pub(crate) fn for_each_seed(round_trip: impl Fn(&mut Samples)) {
    for seed in 0..SEEDS {
        round_trip(&mut Samples(seed));
    }
}

/// Generator of values, equal for equal seeds.
pub(crate) struct Samples(u64);

impl Samples {
    fn bits(&mut self) -> u64 {
        kiva_base::split_mix::next(&mut self.0)
    }

    /// Number below `limit`.
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        (self.bits() % limit as u64) as usize
    }

    pub(crate) fn flag(&mut self) -> bool {
        self.below(2) == 1
    }

    /// Zero, a small number or any number.
    pub(crate) fn number(&mut self) -> u64 {
        match self.below(4) {
            0 => 0,
            1 => self.bits() % 9 + 1,
            2 => u64::MAX,
            _ => self.bits(),
        }
    }

    pub(crate) fn positive(&mut self) -> u64 {
        self.number().max(1)
    }

    pub(crate) fn timestamp(&mut self) -> Timestamp {
        Timestamp(self.number())
    }

    pub(crate) fn choice<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// Up to three values.
    pub(crate) fn list<T>(&mut self, value: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.below(4)).map(|_| value(self)).collect()
    }

    pub(crate) fn maybe<T>(&mut self, value: impl Fn(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| value(self))
    }

    pub(crate) fn bytes(&mut self) -> Bytes {
        (0..self.below(12)).map(|_| self.bits() as u8).collect()
    }

    /// Bytes that are not empty.
    pub(crate) fn content(&mut self) -> Bytes {
        [&self.bytes()[..], &[self.bits() as u8]].concat().into()
    }

    pub(crate) fn key(&mut self) -> Key {
        Key(self.bytes())
    }

    pub(crate) fn text(&mut self) -> String {
        format!("text {}", self.bits() % 99)
    }

    pub(crate) fn assertion(&mut self) -> Assertion {
        self.choice(&[Assertion::None, Assertion::Exist, Assertion::NotExist])
    }

    pub(crate) fn region_id(&mut self) -> RegionId {
        RegionId::new(self.positive()).expect("not zero")
    }

    pub(crate) fn store_id(&mut self) -> StoreId {
        StoreId::new(self.positive()).expect("not zero")
    }

    pub(crate) fn peer_id(&mut self) -> PeerId {
        PeerId::new(self.positive()).expect("not zero")
    }

    pub(crate) fn peer(&mut self) -> Peer {
        let role = self.choice(&[PeerRole::Voter, PeerRole::Learner]);
        Peer { id: self.peer_id(), store: self.store_id(), role }
    }

    pub(crate) fn region(&mut self) -> Region {
        let mut bounds = [self.bytes(), self.bytes()];
        bounds.sort();
        let [start, end] = bounds;
        Region {
            id: self.region_id(),
            range: KeyRange::new(start, end).expect("the bounds are sorted"),
            epoch: Epoch { conf_ver: self.number(), version: self.number() },
            peers: self.list(Self::peer),
        }
    }

    /// Lock of one transaction, or a shared one.
    pub(crate) fn lock(&mut self) -> LockInfo {
        let shared = self.list(Self::exclusive_lock);
        match shared.first().cloned() {
            Some(first) => LockInfo { shared, ..first },
            None => self.exclusive_lock(),
        }
    }

    fn exclusive_lock(&mut self) -> LockInfo {
        let kinds = [LockKind::Put, LockKind::Delete, LockKind::Lock, LockKind::Pessimistic];
        LockInfo {
            primary: self.key(),
            start_ts: self.timestamp(),
            key: self.key(),
            ttl_ms: self.number(),
            txn_size: self.number(),
            kind: self.choice(&kinds),
            for_update_ts: self.timestamp(),
            use_async_commit: self.flag(),
            min_commit_ts: self.timestamp(),
            secondaries: self.list(Self::key),
            shared: Vec::new(),
            ms_since_last_update: self.number(),
        }
    }
}
