//! Contract suite of the Raft library, run on a region of the log.

use kiva_raft::storage::contract::{self, Subject};
use kiva_raft::{
    Entries, Entry, EntryId, HardState, Index, InitialState, LogError, LogStore, Membership,
    NodeId, Snapshot, Term,
};

use super::{collect_all, crash, open, region, write};
use crate::disk::MemoryDisk;
use crate::{LogBatch, OpenedLog, RegionLog};

/// Log of a region with the state of its peer.
struct Peer {
    disk: MemoryDisk,
    after_write: AfterWrite,
    opened: OpenedLog,
    region: RegionLog,
    membership: Membership,
    applied: Index,
    compacted: Index,
}

/// Action after every write.
#[derive(Clone, Copy, PartialEq)]
enum AfterWrite {
    Nothing,
    Restart,
    Gc,
}

impl Peer {
    fn new(after_write: AfterWrite) -> Self {
        let disk = MemoryDisk::new();
        let opened = open(&disk);
        let region = opened.log.region(region(7));
        let membership = Membership::default();
        let applied = Index::ZERO;
        let compacted = Index::ZERO;
        Self { disk, after_write, opened, region, membership, applied, compacted }
    }

    fn write(&mut self, fill: impl FnOnce(&mut LogBatch)) {
        let mut batch = LogBatch::new();
        fill(&mut batch);
        write(&self.opened.log, &batch);
        self.after();
    }

    fn after(&mut self) {
        match self.after_write {
            AfterWrite::Nothing => return,
            AfterWrite::Gc => collect_all(&self.opened.log),
            AfterWrite::Restart => {
                self.disk = crash(&self.disk);
                self.opened = open(&self.disk);
                assert_eq!(self.opened.damage.len() + self.opened.unreadable.len(), 0);
            }
        }
        self.region = self.opened.log.region(region(7));
        self.opened.log.compact(region(7), self.compacted);
    }
}

impl LogStore for Peer {
    fn initial_state(&self) -> Result<InitialState, LogError> {
        let hard_state = self.region.hard_state();
        let membership = self.membership.clone();
        Ok(InitialState { hard_state, membership, applied: self.applied })
    }

    fn first_index(&self) -> Index {
        self.region.first_index()
    }

    fn last(&self) -> EntryId {
        self.region.last()
    }

    fn term(&self, index: Index) -> Result<Term, LogError> {
        self.region.term(index)
    }

    fn entries(&self, first: Index, end: Index, bytes_max: usize) -> Result<Entries, LogError> {
        self.region.entries(first, end, bytes_max)
    }

    fn snapshot(&self, _to: NodeId, _index: Index) -> Result<Snapshot, LogError> {
        Err(LogError::Pending)
    }
}

impl Subject for Peer {
    fn store(&self) -> &dyn LogStore {
        self
    }

    fn append(&mut self, entries: &[Entry]) {
        let entries = Entries::from(entries.to_vec());
        self.write(|batch| batch.append(region(7), &entries));
    }

    fn save(&mut self, state: HardState) {
        self.write(|batch| batch.save_hard_state(region(7), state));
    }

    fn apply(&mut self, applied: Index, membership: Membership) {
        self.applied = applied;
        self.membership = membership;
    }

    fn compact(&mut self, index: Index) {
        self.compacted = index;
        self.opened.log.compact(region(7), index);
        self.after();
    }

    fn install(&mut self, snapshot: Snapshot) {
        self.applied = snapshot.last.index;
        self.membership = snapshot.membership;
        self.compacted = snapshot.last.index;
        self.write(|batch| batch.reset(region(7), snapshot.last));
    }
}

#[test]
fn a_region_log_fulfils_the_log_store_contract() {
    for after_write in [AfterWrite::Nothing, AfterWrite::Restart, AfterWrite::Gc] {
        contract::check(|| Box::new(Peer::new(after_write)));
    }
}
