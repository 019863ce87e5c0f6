//! Replicas of one store: many Raft groups that share one log, one engine and few threads.
//!
//! Consensus decides which entries to append, send and apply. This crate carries it out for
//! thousands of groups at once, on a handful of threads and with one sync for all of them.
//!
//! ```text
//!   command ─▶ router ─▶ store loop ─▶ log writer ── one sync ──┐
//!                ▲         │  ▲  ▲                              │ receipts
//!                │         │  │  └──────────────────────────────┘
//!     read view, lease     │  └── envelopes ◀── other stores
//!                          ├───── envelopes ──▶ other stores      one frame each
//!                          └── committed ──▶ apply ──▶ engine     one batch for all regions
//! ```
//!
//! **Iterations.** A store loop drains its mailbox, steps the affected regions and collects their
//! output once. An iteration returns a value: one write for the log, one frame per store, one batch
//! to apply. While the log writer syncs it, messages for the next iteration accumulate, so batching
//! never waits for a timer ([`store`]).
//!
//! **Two kinds of storage.** The log is synced once per iteration, and writes wait only for it
//! ([`kiva_raftlog`]). The engine has no WAL and may lose its latest writes in a crash. Each of its
//! batches has the applied index of the region, so the log knows which entries to replay
//! ([`apply`]). An entry leaves the log after a flush has made its effect durable ([`log_gc`]).
//!
//! **Order of messages.** Votes and acknowledgements are sent when the log write behind them is
//! durable; a leader sends its appends at once. Consensus holds back the former until it gets a
//! receipt, and only the log writer creates receipts.
//!
//! **Reads** do not use the log. A leader with a valid lease reads on the calling thread
//! ([`read_delegate`]). Without a lease, and on followers, one read-index request serves all
//! waiting reads. Stale reads need no request on any replica ([`safe_ts`]).
//!
//! Modules import only from rows below their own:
//!
//! | module | contents |
//! |---|---|
//! | [`open`], [`runtime`] | assembly and threads |
//! | [`router`], [`store`] | entry point for requests; the store loop |
//! | [`peer`], [`apply`], [`background`] | replica state machine; apply loop; slow tasks |
//! | [`mailbox`] | queue of each store loop |
//! | [`message`] | messages between callers, loops and tasks |
//! | [`recovery`] | new regions from the survivors of a lost majority |
//! | [`membership`], [`placement`] | membership changes; port to the scheduler |
//! | [`command`], [`wire`] | encoding of log entries and of messages between stores |
//! | [`registry`], [`options`] | regions of a store, shared by all threads; its options |
//! | [`split`], [`transport`] | choice of split keys; port to other stores |
//! | [`flashback`] | state of a flashback, which rules out splits and merges |
//! | [`merge`], [`snapshot`], [`digest`] | merge rules; snapshots; comparison of replicas |
//! | [`read_delegate`], [`safe_ts`], [`roll_call`] | lease reads; stale reads; idle leaders |
//! | [`proposal`], [`load`], [`log_gc`] | waiting callers; load of a region; log truncation |
//! | `log_fetch` | reads of the log that would block a loop |
//! | [`timings`] | durations of log writes and of applying |
//! | [`meta`], [`observer`], [`limits`] | metadata in the engine; port for region events; limits |
//! | [`sync`] | threads and locks, which unit tests replace |
//!
//! # Invariants
//!
//! - A store loop never syncs, and never accesses a peer of another loop.
//! - The applied index never exceeds the durable end of the log.
//! - Each waiting caller gets exactly one result: applied, rejected, or unknown.
//! - A write is applied only in the term of the view it was based on, and only if the range of the
//!   region has not changed since. The epoch is checked on proposal, to fail early, and on apply,
//!   to be correct.
//! - Resources of a proposal, such as latches, belong to the proposal. A caller that stops waiting
//!   releases none of them.
//! - A destroyed peer never returns: its tombstone is in the log before its data is deleted.
//! - All state machines are plain values; only `runtime` has threads, so a simulator can drive
//!   them.
//!
//! # Not here
//!
//! The encoding of keys, and transactions.

// The unit tests share the test cluster with the integration tests, which use this name.
#[cfg(test)]
extern crate self as kiva_raftstore;

pub mod apply;
mod background;
pub mod command;
pub mod consistency_check;
pub mod digest;
pub mod flashback;
pub mod flaw;
pub mod full_disk;
pub mod gc_watermark;
pub mod handover;
mod ingest;
pub mod knobs;
pub mod limits;
pub mod link_probe;
pub mod load;
mod log_fetch;
pub mod log_gc;
pub mod lost_peers;
pub mod mailbox;
mod membership;
mod merge;
pub mod message;
pub mod meta;
pub mod observer;
pub mod open;
pub mod options;
mod peer;
pub mod placement;
pub mod proposal;
pub mod proposal_quota;
pub mod read_delegate;
pub mod recovery;
mod region_ranges;
mod registry;
pub mod repair;
pub mod roll_call;
pub mod router;
pub mod runtime;
mod safe_ts;
pub mod snapshot;
pub mod split;
pub mod store;
mod sync;
pub mod timings;
pub mod transport;
pub mod wire;
