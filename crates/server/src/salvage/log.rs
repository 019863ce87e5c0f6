//! The Raft log in the salvage of a stopped store.

use std::path::PathBuf;
use std::sync::Arc;

use kiva_base::Region;
use kiva_raft::{Entry, EntryId, Index, Payload};
use kiva_raftlog::disk::FileDisk;
use kiva_raftlog::{Log, OpenedLog, Options};

use crate::inspect::InspectError;

/// Entry that a replica has yet to apply, and cannot read.
#[derive(Debug)]
pub struct LostEntry {
    /// The region.
    pub region: Region,
    /// The entry.
    pub id: EntryId,
    /// True if another store may have it.
    pub is_replicated: bool,
}

/// Log of a stopped store, opened as a start would.
pub(super) struct SalvagedLog(OpenedLog);

impl SalvagedLog {
    pub(super) fn open(path: PathBuf) -> Result<Self, InspectError> {
        let opened = Log::open(Arc::new(FileDisk::open(&path)?), Options::default());
        opened.map(Self).map_err(|source| InspectError::Log { path, source })
    }

    /// Returns true if votes of any peer may be lost, or those of some regions.
    pub(super) fn has_lost_votes(&self) -> bool {
        !self.0.unreadable.is_empty() || self.0.damage.values().any(|it| it.is_state_lost)
    }

    /// Reads the entries after `applied`, and returns those that cannot be read.
    pub(super) fn verify(
        &self,
        region: &Region,
        applied: Index,
        mut is_replicated: bool,
    ) -> Vec<LostEntry> {
        let log = self.0.log.region(region.id);
        for index in (applied.next().max(log.first_index()).0..=log.last().index.0).map(Index) {
            let entries = log.entries(index, index.next(), 0);
            // The record of the region does not show the replicas that such an entry adds.
            let is_change = |entry: &Entry| matches!(entry.payload, Payload::Membership(_));
            is_replicated |= entries.is_ok_and(|it| it.iter().any(is_change));
        }
        let lost = |id| LostEntry { region: region.clone(), id, is_replicated };
        log.missing_entries(applied).into_iter().map(lost).collect()
    }

    /// Tries the entries again, and replaces those that are still missing by empty ones.
    pub(super) fn give_up<'a>(
        &self,
        lost: impl Iterator<Item = &'a LostEntry>,
    ) -> Result<(), InspectError> {
        let log = &self.0.log;
        log.gc().map_err(std::io::Error::other)?;
        for LostEntry { region, id, .. } in lost {
            let empty = Entry { index: id.index, term: id.term, payload: Payload::Empty };
            log.region(region.id).repair(&[empty]).map_err(std::io::Error::other)?;
        }
        Ok(())
    }
}
