//! MVCC transactions as pure functions: input is a snapshot and a request, output is a batch to
//! replicate and a reply. This crate never waits, writes, or refers to regions and Raft.
//!
//! # The protocol
//!
//! A transaction reads at one timestamp and writes at another. The client fetches `start_ts`, reads
//! the snapshot at that timestamp and buffers its writes; to commit, it locks all keys, fetches
//! `commit_ts`, and turns one lock into a write record. There is no central coordinator that could
//! fail: the state of a transaction is stored beside the data (Percolator §2.2).
//!
//! ```text
//! family    key                  value
//! lock      key                  transaction, kind of write, primary key
//! write     key !commit_ts       committed write, with the start_ts of its transaction
//! value     key !start_ts        value that is too long for the lock or the write record
//! ```
//!
//! Bob has 10 and Joe has 2. A transaction that starts at 7 moves 7 from Bob to Joe and commits at
//! 8; Bob's key is its primary. (The example of Percolator §2.2, figure 4, with short values.)
//!
//! ```text
//!                    lock                  write
//! before         Bob                       @6 ← 5 "10"
//!                Joe                       @6 ← 5 "2"
//!
//! prewrite       Bob  put @7 "3"           @6 ← 5 "10"
//!                     primary Bob
//!                Joe  put @7 "9"           @6 ← 5 "2"
//!                     primary Bob
//!
//! commit         Bob                       @8 ← 7 "3", @6 ← 5 "10"
//! the primary    Joe  put @7 "9"           @6 ← 5 "2"               commit point
//!                     primary Bob
//!
//! commit         Bob                       @8 ← 7 "3", @6 ← 5 "10"
//! secondaries    Joe                       @8 ← 7 "9", @6 ← 5 "2"   cleanup
//! ```
//!
//! **[Prewrite](mod@prewrite)** locks every key of a request, or none. It fails if another
//! transaction holds a lock, and if a write was committed after `start_ts`: the first writer wins,
//! as snapshot isolation requires.
//!
//! **[Commit](mod@commit)** of the primary is the commit point. One atomic batch replaces its lock
//! by a write record. Before it no write of the transaction is visible, after it all are, even if
//! the client crashes. The secondary keys are committed afterwards, by the client or by any reader.
//!
//! **[Reads](read_rules)** at `ts` return the newest version at or below `ts`. A lock that started
//! at or below `ts` blocks them, because its transaction may be committed below `ts` without this
//! key knowing yet. The reply contains the lock, and the client checks its primary.
//!
//! **[Check status](mod@check_status)** reads the state of a transaction from its primary key. With
//! a write record it is committed, with a live lock the caller waits. With an expired lock, or none
//! at all, the transaction is rolled back at once, and the rollback record rejects a late prewrite.
//!
//! **[Resolve](mod@resolve)** commits or rolls back the remaining locks accordingly. Any client can
//! finish any transaction, so the next reader cleans up after a crashed client.
//!
//! **[Pessimistic locks](mod@pessimistic_lock)** come before the prewrite, for transactions that
//! must detect conflicts early. The key is locked first, and the prewrite brings the value.
//!
//! **Large transactions** prewrite while they run, because their clients cannot buffer all writes,
//! and [read them back](mod@buffer_batch_get) from the locks.
//!
//! **[Rollback](mod@rollback)**, **[heartbeat](mod@heartbeat)**, **[scan lock](mod@scan_lock)** and
//! **[cleanup](mod@cleanup)** support these, and **[gc]** finds versions that no read needs any
//! more. An **[import]** writes committed versions without a transaction, and a **[flashback]**
//! restores old ones that way. **[Scan changes](mod@scan_changes)** lists the versions of an
//! interval, for the change feed.
//!
//! # The records
//!
//! | kind | in a lock | in a write record |
//! |---|---|---|
//! | put | will set this value | set this value |
//! | delete | will delete the value | deleted the value |
//! | lock | changes no value, excludes other writers | changed no value, excluded other writers |
//! | pessimistic | write not known yet | (has no write record) |
//! | rollback | | the transaction is rolled back on this key |
//!
//! Their formats are in [`mod@lock`] and [`mod@write`]. A rollback record is stored at the
//! `start_ts` of its transaction, or above it if that place may be taken. It may be collapsed into
//! a newer one. [`mod@rollback`] has the reasons for both.
//!
//! # Invariants
//!
//! - A transaction that is committed on its primary is never rolled back there, and the reverse.
//! - A key has at most one lock, which is removed only by commit, rollback or resolve.
//! - An error comes with an empty batch: a request is executed as a whole or not at all.
//! - A repeated request returns the same reply and changes nothing more. Responses get lost, and
//!   clients retry.
//! - A batch touches only the keys returned by [`Requirements::keys`]. The caller
//!   holds their latches from before the snapshot until the batch is applied.
//! - The caller raises max-ts to [`Requirements::max_ts`] before it takes the snapshot.
//! - The caller refuses a request whose [`Requirements::stored_ts`] lie in the future.
//! - Bytes that this crate did not write are a [`TxnError`], never a panic.
//!
//! # Async commit and 1PC
//!
//! Fetching a commit timestamp and committing the primary are two more round trips for the client.
//! Both can be saved if the store calculates the commit timestamp: it takes one above every
//! timestamp at which the keys were read, so no read has missed the write.
//!
//! **Async commit** writes locks with such a timestamp. The transaction is committed once *all*
//! locks exist, at the largest of their timestamps. The lock of the primary lists the other keys,
//! so a client that finds a lock can [check the secondaries](mod@check_secondaries). **1PC** writes
//! the records at once, when one request has all keys. `kiva_kv::async_commit` ensures that max-ts
//! covers every earlier read.
//!
//! # Not implemented
//!
//! Percolator asks a lock service whether the owner of a lock is alive (§2.2); here the TTL of the
//! primary lock decides. Percolator keeps locks in a column beside the data; here they have a
//! column family of their own, so that a scan without locks in its range reads none. Notifications
//! (§2.4) have no counterpart.
//!
//! Peng and Dabek, "Large-scale Incremental Processing Using Distributed Transactions and
//! Notifications", OSDI 2010.

pub mod lock;
mod record;
pub mod write;

mod changed_keys;
pub mod classify;
mod conflict;
mod cursor;
mod long_values;
pub mod read_rules;
pub mod reader;
pub mod writer;

pub mod knobs;
pub mod limits;
pub mod outcome;
mod requirements;

pub mod atomic_commit;
pub mod batch_get;
pub mod buffer_batch_get;
pub mod check_secondaries;
pub mod check_status;
pub mod cleanup;
pub mod commit;
pub mod duplicates;
pub mod flashback;
pub mod get;
pub mod heartbeat;
pub mod import;
pub mod mvcc_info;
pub mod pessimistic_lock;
pub mod prewrite;
pub mod resolve;
pub mod rollback;
pub mod salvage;
pub mod scan;
pub mod scan_changes;
pub mod scan_lock;
pub mod stamp_locks;
pub mod validate;

pub mod gc;

pub use kiva_api::flaw;

use kiva_base::Timestamp;

pub use atomic_commit::{CommitBounds, atomic_commit};
pub use batch_get::batch_get;
pub use buffer_batch_get::buffer_batch_get;
pub use check_secondaries::check_secondaries;
pub use check_status::check_status;
pub use cleanup::cleanup;
pub use commit::{commit, commit_for_version};
pub use duplicates::{Duplicate, FindDuplicates, FoundDuplicates, find_duplicates};
pub use flashback::{FindOldValues, OldValues, find_old_values};
pub use get::get;
pub use heartbeat::heartbeat;
pub use import::{
    RepairLastChanges, WriteVersions, keys_to_repair, repair_last_changes, write_versions,
};
pub use kiva_api::store::{
    AssertionLevel, BatchGet, BufferBatchGet, BufferedWrite, CheckSecondaries, CheckStatus,
    Cleanup, Commit, CommitMode, Get, Heartbeat, LockedKey, Mutation, MutationOp, Pair,
    PessimisticAction, PessimisticLock, PessimisticRollback, Prewrite, PrewriteReply, Rollback,
    Scan, ScanLock, Secondaries, StatusAction, TxnDecision, TxnStatus,
};
pub use mvcc_info::{KeyMvccInfo, MvccByKey, MvccByStartTs, find_key_by_start_ts, mvcc_by_key};
pub use outcome::{KeyResult, Outcome, TxnError};
pub use pessimistic_lock::{pessimistic_lock, pessimistic_rollback};
pub use prewrite::{PrewriteRules, prewrite, prewrite_with};
pub use read_rules::{Isolation, ReadRules};
pub use record::ValueFamily;
pub use requirements::{Requirements, StoredTs};
pub use resolve::{FindLocks, FoundLocks, LockToResolve, Resolve, find_locks, resolve};
pub use rollback::{RollbackBounds, rollback};
pub use scan::{ScanStream, scan, visit_sizes};
pub use scan_changes::{ChangeHints, scan_changes};
pub use scan_lock::{scan_lock, visit_locks};
pub use stamp_locks::stamp_locks;

/// Returns `ts`, except for `MAX`, which never raises max-ts.
pub fn raises_max_ts(ts: Timestamp) -> Option<Timestamp> {
    (ts != Timestamp::MAX).then_some(ts)
}
