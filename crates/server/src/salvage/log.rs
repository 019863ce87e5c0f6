//! The Raft log in the salvage of a stopped store.

use std::io;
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

/// Log of a stopped store. Nothing writes to it, unless that gives something up.
pub(super) struct SalvagedLog {
    disk: Arc<FileDisk>,
    path: PathBuf,
    opened: OpenedLog,
}

impl SalvagedLog {
    /// Returns `None` if the folder has no log.
    pub(super) fn open(path: PathBuf) -> Result<Option<Self>, InspectError> {
        let disk = Arc::new(FileDisk::open(&path)?);
        match Log::open_read_only(disk.clone()) {
            Ok(opened) => Ok(opened.map(|opened| Self { disk, path, opened })),
            Err(source) => Err(InspectError::Log { path, source }),
        }
    }

    /// Returns true if votes of any peer may be lost, or those of some regions.
    pub(super) fn has_lost_votes(&self) -> bool {
        let OpenedLog { unreadable, damage, .. } = &self.opened;
        !unreadable.is_empty() || damage.values().any(|it| it.is_state_lost)
    }

    /// Returns true if read errors may hide records, which keeps the store from starting.
    pub(super) fn has_hidden_records(&self) -> bool {
        self.opened.has_hidden_records
    }

    /// Reads those records once more, and gives up what is still hidden.
    pub(super) fn give_up_hidden_records(&self) -> Result<(), InspectError> {
        if !self.has_hidden_records() {
            return Ok(());
        }
        Log::give_up_hidden_records(&*self.disk)
            .map_err(|source| InspectError::Log { path: self.path.clone(), source })
    }

    /// Reads the entries after `applied`, and returns those that cannot be read.
    pub(super) fn verify(
        &self,
        region: &Region,
        applied: Index,
        mut is_replicated: bool,
    ) -> Vec<LostEntry> {
        let log = self.opened.log.region(region.id);
        // An excluded replica applies nothing, and the plan of its recovery tells what it lacks.
        if !self.opened.unreadable.is_empty() || log.damage().is_some_and(|it| it.is_state_lost) {
            return Vec::new();
        }
        for index in (applied.next().max(log.first_index()).0..=log.last().index.0).map(Index) {
            let entries = log.entries(index, index.next(), 0);
            // The record of the region does not show the replicas that such an entry adds.
            let is_change = |entry: &Entry| matches!(entry.payload, Payload::Membership(_));
            is_replicated |= entries.is_ok_and(|it| it.iter().any(is_change));
        }
        let lost = |id| LostEntry { region: region.clone(), id, is_replicated };
        log.missing_entries(applied).into_iter().map(lost).collect()
    }

    /// Reads the entries once more, and replaces those that are still missing by empty ones.
    pub(super) fn give_up(&self, lost: &[&LostEntry]) -> Result<(), InspectError> {
        if lost.is_empty() {
            return Ok(());
        }
        let failed = |source| InspectError::Log { path: self.path.clone(), source };
        let opened = Log::open(self.disk.clone(), Options::default()).map_err(failed)?;
        if !opened.unreadable.is_empty() {
            // A further write might seal their segment, which hides them from the next start.
            return Err(io::Error::other("more of the log has become unreadable: try again").into());
        }
        for LostEntry { region, id, .. } in lost {
            let log = opened.log.region(region.id);
            if log.entries(id.index, id.index.next(), 0).is_err() {
                let empty = Entry { index: id.index, term: id.term, payload: Payload::Empty };
                log.repair(&[empty]).map_err(|error| failed(error.into()))?;
            }
        }
        Ok(())
    }
}
