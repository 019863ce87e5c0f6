//! Repair of the Raft log by entry, from any other replica.
//!
//! The log still knows the index and term of an entry that it cannot read, so its replica votes and
//! acknowledges as before. Those two identify the entry in all logs of the group. So any replica
//! can send it, whether or not it is committed, and no leader is needed.

use kiva_raft::{Entry, EntryId};
use kiva_raftlog::RegionLog;

use super::RepairMsg;
use super::message::size_of_entry;
use crate::knobs::PATCH_BYTES;

/// Returns the first of the requested entries that this log can read; `None` if there is none.
pub(crate) fn answer(log: &RegionLog, wanted: &[EntryId]) -> Option<RepairMsg> {
    let mut entries = Vec::new();
    let mut size = 0;
    for id in wanted.iter().filter(|id| log.term(id.index) == Ok(id.term)) {
        let Ok(read) = log.entries(id.index, id.index.next(), 0) else { continue };
        // Another entry may have replaced it meanwhile.
        let Some(entry) = read.first().filter(|entry| entry.id() == *id) else { continue };
        size += size_of_entry(entry);
        entries.push(entry.clone());
        if PATCH_BYTES.is_reached(size) {
            break;
        }
    }
    (!entries.is_empty()).then_some(RepairMsg::Entries(entries))
}

/// Writes the entries that this log still lacks.
pub(crate) fn receive(log: &RegionLog, entries: &[Entry]) {
    let region_id = log.id().get();
    match log.repair(entries) {
        Ok(0) => {}
        Ok(entries) => tracing::warn!(region_id, entries, "repaired the log from another replica"),
        // The failure is final, so the next write of the log stops the store.
        Err(error) => tracing::error!(region_id, %error, "failed to repair the log"),
    }
}
