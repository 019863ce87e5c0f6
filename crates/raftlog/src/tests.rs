//! Tests of the whole log, on a disk in memory.

mod contract;
mod crash;
mod damage;
mod inspecting;
mod model;
mod repair;
mod scenarios;
mod writing;

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::RegionId;
use kiva_raft::{Entries, Entry, EntryId, HardState, Index, NodeId, Payload, Term};

use crate::disk::MemoryDisk;
use crate::limits::SEGMENT_SIZE_MIN;
use crate::{Log, LogBatch, OpenedLog, Options};

/// Options with small segments: a few entries fill one.
const SMALL: Options = Options { segment_size: SEGMENT_SIZE_MIN };

fn open(disk: &MemoryDisk) -> OpenedLog {
    open_with(disk, SMALL)
}

fn open_with(disk: &MemoryDisk, options: Options) -> OpenedLog {
    Log::open(Arc::new(disk.clone()), options).expect("opens")
}

/// Crashes the disk and keeps only synced data.
fn crash(disk: &MemoryDisk) -> MemoryDisk {
    disk.crash(&mut |_| 0)
}

fn region(id: u64) -> RegionId {
    RegionId::new(id).expect("not zero")
}

fn id(term: u64, index: u64) -> EntryId {
    EntryId::new(Term(term), Index(index))
}

fn hard_state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: NodeId::new(vote), commit: Index(commit) }
}

/// Creates entries of one term with unique payloads.
fn entries(term: u64, indexes: std::ops::Range<u64>, size: usize) -> Entries {
    let entry = |index| Entry {
        index: Index(index),
        term: Term(term),
        payload: Payload::Command(payload(term, index, size)),
    };
    indexes.map(entry).collect()
}

fn payload(term: u64, index: u64, size: usize) -> Bytes {
    let text = format!("{term}/{index};");
    text.bytes().cycle().take(size).collect::<Vec<u8>>().into()
}

fn append(log: &Log, of: u64, entries: &Entries) {
    let mut batch = LogBatch::new();
    batch.append(region(of), entries);
    write(log, &batch);
}

fn write(log: &Log, batch: &LogBatch) {
    let written = log.write(batch).expect("writes");
    log.sync(&written).expect("syncs");
}

fn collect_all(log: &Log) {
    while log.gc().expect("collects").is_some() {}
}

/// Reads all entries of a region.
fn all(log: &Log, of: u64) -> Vec<Entry> {
    let region = log.region(region(of));
    let first = region.first_index();
    let end = region.last().index.next();
    if first == end {
        return Vec::new();
    }
    region.entries(first, end, usize::MAX).expect("reads").to_vec()
}
