//! A Raft consensus group as a pure state machine: no clock, disk, thread or random source, except
//! a seeded generator that the caller supplies.
//!
//! # Purpose
//!
//! A few nodes keep the same log of commands and apply it to their state machines. As long as a
//! majority is alive and connected, the log grows, and committed entries survive the loss of any
//! minority. This crate decides which entries to append, send, write and apply. The *driver*, which
//! you write, does the work: it has the disk, the network and the clock, and calls a [`Node`].
//!
//! # The protocol in two pages
//!
//! **Terms and elections** (Raft §5.2). Time is divided into *terms*, each with at most one leader.
//! A follower without a heartbeat for an election timeout, chosen at random between
//! `election_ticks` and twice that, becomes a candidate: it raises its term, votes for itself and
//! requests votes. A node votes once per term, and only for a candidate whose log is at least as up
//! to date as its own (§5.4.1): a later last term wins, then the longer log. The candidate with a
//! majority becomes leader. Two mechanisms keep a node that was partitioned from disturbing a
//! healthy group (Ongaro's thesis §4.2.3, §9.6): a *pre-vote* checks that an election can be won
//! before the term is raised, and voters that received a message from the leader within an election
//! timeout ignore candidates. By the same rule a leader without a majority steps down
//! (*check-quorum*, §6.2).
//!
//! **Replication** (Raft §5.3). The leader appends proposals to its log and sends them. An
//! [`Append`](Body::Append) names the entry before its first one. A follower that has that entry
//! appends, others reject, and by induction two logs that share an entry share all entries before
//! it:
//!
//! ```text
//!   index      1   2   3   4   5   6
//!   leader     1   1   4   4   6   6      a number is the term of the entry there
//!   follower   1   1   4   4              accepts 5.. after (4, 4)
//!   follower   1   1   2   2   2          rejects after (4, 4), hint (2, 1)
//! ```
//!
//! The hint in a rejection skips a whole term, so that the leader finds the last common entry in as
//! many round trips as there are terms in which the logs differ. The leader keeps a state per
//! follower: *probe* until one append is accepted, then *replicate* without waiting, limited by the
//! number and bytes of in-flight appends, and *snapshot* when the required entries are compacted.
//!
//! **Commit** (Raft §5.3, §5.4.2). An entry is committed when a majority has it durably *and* it is
//! of the leader's term, or precedes such an entry. Counting replicas of older terms is not enough
//! (figure 8 of the paper), so a new leader appends an empty entry at once.
//!
//! **Durability.** A vote or an acknowledgement that is sent before its write is durable breaks all
//! of the above. The API rules that out. A [`Ready`] has the messages that may be sent now and a
//! [`LogWrite`]. Messages that depend on that write are returned by [`Node::on_synced`] in exchange
//! for the [`Receipt`], which only [`LogWrite::synced`] returns.
//!
//! | sent at once | held until the write is synced |
//! |---|---|
//! | a leader's appends, snapshots and heartbeats | vote requests and granted votes |
//! | rejections; heartbeat responses, once the term is durable | acknowledgements of appends |
//! | pre-votes and their responses | a candidate's vote for itself |
//! | read indexes | acknowledgements of snapshots |
//! | | the leader's own copy in the majority |
//! | | committed entries that are not durable on this node |
//!
//! So the leader writes to disk in parallel with its followers (thesis §10.2.1), several writes may
//! be in flight, and an entry may be committed before it is durable on the leader. A node *applies*
//! an entry only when it is durable there. Writes are numbered, and a receipt covers all earlier
//! writes. A receipt never counts for an entry that was replaced after the write, even if an equal
//! entry has replaced it.
//!
//! **Members** (Raft §6, thesis §4). [`MembershipChange`]s are entries and take effect when they
//! are applied, one at a time. A simple change adds or removes one voter. Larger changes use joint
//! consensus: a joint configuration needs both majorities, and the leader leaves it automatically.
//! Learners receive the log and do not vote. A leader steps down after applying its own removal.
//!
//! **Reads** (thesis §6.4). [`Node::read_index`] confirms with one heartbeat round for all pending
//! reads that this node, or the leader it forwards to, is still the leader. The result is the index
//! that must be applied before the read is served. With [`ReadMode::Lease`] a leader whose lease is
//! active answers at once ([`Node::lease_read`]). A lease counts from the start of the heartbeat
//! round, is shorter than the shortest election timeout, and ends before a leadership transfer
//! begins.
//!
//! **Leadership transfer** (thesis §3.10). The leader brings the target up to date and then tells
//! it to campaign at once. Proposals are refused meanwhile. The transfer is abandoned after an
//! election timeout.
//!
//! # A complete driver
//!
//! A group with one node. In a group of three, the messages are delivered to the other nodes.
//!
//! ```
//! use bytes::Bytes;
//! use kiva_raft::{Config, MemoryLogStore, Membership, Message, Node, NodeId, Payload, Rng};
//!
//! let id = NodeId::new(1).expect("not zero");
//! let log = MemoryLogStore::new(Membership::new([id], []));
//! let mut node = Node::open(Config::new(id), Rng::seeded(42), Box::new(log.clone()))?;
//! let mut state_machine: Vec<Bytes> = Vec::new();
//! let send = |_: Message| { /* Deliver to the node `Message::to`, which calls `Node::step`. */ };
//!
//! let mut proposed = false;
//! while state_machine.is_empty() {
//!     // 1. Events: messages (`Node::step`), ticks, proposals.
//!     node.tick();
//!     if node.is_leader() && !proposed {
//!         node.propose(Bytes::from_static(b"hello"))?;
//!         proposed = true;
//!     }
//!     // 2. The resulting work.
//!     while let Some(ready) = node.ready() {
//!         ready.messages.into_iter().for_each(send);
//!         if let Some(write) = ready.write {
//!             log.write(&write); // Then sync; a separate thread may do both.
//!             node.on_synced(write.synced()).into_iter().for_each(send);
//!         }
//!         for entry in &ready.committed {
//!             match &entry.payload {
//!                 Payload::Command(command) => state_machine.push(command.clone()),
//!                 Payload::Membership(_) => {
//!                     let members = node.apply_membership(entry.index)?.clone();
//!                     log.set_applied(entry.index, members);
//!                 }
//!                 Payload::Empty => {}
//!             }
//!         }
//!         if let Some(last) = ready.committed.last() {
//!             node.on_applied(last.index);
//!         }
//!     }
//! }
//! assert_eq!(state_machine, ["hello"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Starting and joining
//!
//! The nodes of a new group start from log stores with the same [`Membership`]. A node that joins
//! later has two options. Either its log store has the initial members of the group and it replays
//! the whole log, or the group's log begins above index zero, as with
//! [`MemoryLogStore::starting_at`], and the node receives a snapshot.
//!
//! # Performance
//!
//! Instructions per committed proposal of 256 bytes, total of all nodes, with logs in memory and no
//! network delay:
//!
//! | voters | alone | in bursts of 64 | messages alone | in bursts |
//! |---:|---:|---:|---:|---:|
//! | 1 | 2,200 | 270 | 0 | 0 |
//! | 3 | 8,900 | 500 | 4 | 0.06 |
//! | 5 | 15,000 | 720 | 8 | 0.12 |
//!
//! A tick of an idle node takes about 40, and a quiescent node uses about a kilobyte besides its
//! log. `cargo bench -p kiva-raft --bench versus` measures these numbers and runs the same workload
//! on the crate `raft`.
//!
//! # Out of scope
//!
//! - *Encodings.* Messages are plain values, and the driver encodes them. [`LogSlice::new`] and
//!   [`Membership::from_parts`] validate decoded values.
//! - *Applying entries before they are durable on the node.* This would hide one slow disk, but
//!   after a crash the state machine could be ahead of its log.
//! - *Priorities, witnesses, flexible quorums.* The caller chooses the leader with
//!   [`Node::transfer_leadership`].
//! - *Sessions.* A proposal takes effect at most once. A client that retries after an unknown
//!   outcome must detect the duplicate in the state machine (thesis §6.3).
//!
//! Papers: D. Ongaro and J. Ousterhout, "In Search of an Understandable Consensus Algorithm
//! (Extended Version)", 2014, cited as *Raft*; D. Ongaro, "Consensus: Bridging Theory and
//! Practice", 2014, cited as *thesis*.

pub mod config;
mod entry;
mod error;
mod flaw;
mod id;
pub mod limits;
mod log;
mod membership;
mod message;
mod node;
mod progress;
mod quorum;
mod ready;
mod rng;
mod role;
mod state;
mod status;
pub mod storage;

pub use config::{ChangeCheck, Config, ConfigError, ReadMode};
pub use entry::{Entries, Entry, Payload};
pub use error::{
    CampaignError, OpenError, ProposeError, Proposed, QuiesceError, ReadError, StepError,
    TransferError,
};
pub use flaw::{Flaw, Flaws};
pub use id::{EntryId, Index, NodeId, Term};
pub use log::{LogSlice, SliceError};
pub use membership::{Change, Leave, Membership, MembershipChange, MembershipError};
pub use message::{Body, Message, Round, VoteReason};
pub use node::{Node, SnapshotOutcome};
pub use progress::ProgressState;
pub use ready::{LogWrite, ReadOutcome, Ready, Receipt, RoleChange};
pub use rng::Rng;
pub use status::{Counters, ProgressStatus, RoleName, Status};
pub use storage::{HardState, InitialState, LogError, LogStore, MemoryLogStore, Snapshot};
