//! Configuration of a node.

use crate::flaw::Flaws;
use crate::id::{Index, NodeId};
use crate::limits::{ELECTION_TICKS_MAX, LEASE_MARGIN_TICKS};

/// Configuration of one node. The members of a group should agree on the first four fields after
/// `id`. Different values break nothing, but leases are only as safe as the shortest election
/// timeout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// Id of this node.
    pub id: NodeId,
    /// Ticks between heartbeats of a leader. Default 2.
    pub heartbeat_ticks: u32,
    /// Shortest election timeout, in ticks; each is drawn from `election_ticks..2 *
    /// election_ticks` (Raft §5.2, §9.3). With a pre-vote, failed elections make it up to four
    /// times as long. Default 10.
    pub election_ticks: u32,
    /// Runs a pre-vote before the term is raised (thesis §9.6). Default on.
    pub pre_vote: bool,
    /// Makes a leader without a quorum for an election timeout step down, and voters with a live
    /// leader refuse candidates (thesis §4.2.3, §6.2). Default on.
    pub check_quorum: bool,
    /// Mode in which the leader serves reads. Default [`ReadMode::Confirm`].
    pub reads: ReadMode,
    /// Makes followers forward proposals to the leader. Default off: the caller learns the leader's
    /// id and the outcome of its proposal.
    pub forward_proposals: bool,
    /// Sends the commit index to followers after every commit, instead of with the next append or
    /// heartbeat. Costs one message per follower and [`Ready`](crate::Ready). Default off.
    pub eager_commit: bool,
    /// Checks applied to membership changes. Default [`ChangeCheck::Strict`].
    pub change_check: ChangeCheck,
    /// Largest payload of one entry, in bytes, not zero. Default 8 MiB.
    pub entry_bytes_max: usize,
    /// Most bytes of entries in one append, not zero. An append has at least one entry. Default 1
    /// MiB.
    pub append_bytes_max: usize,
    /// Most in-flight appends per follower, not zero. Default 256.
    pub inflight_messages_max: usize,
    /// Most bytes of in-flight appends per follower; one append is always allowed. Default 16 MiB.
    pub inflight_bytes_max: usize,
    /// Most bytes of uncommitted entries of this leader; further proposals are refused. One entry
    /// is always accepted when none is pending. Default 64 MiB.
    pub uncommitted_bytes_max: usize,
    /// Most bytes of committed entries in one [`Ready`](crate::Ready); at least one entry. Default
    /// 1 MiB.
    pub apply_bytes_max: usize,
    /// Most bytes of committed entries that are being applied; at least those of one `Ready`.
    /// Default 16 MiB.
    pub applying_bytes_max: usize,
    /// Most bytes of persisted entries that stay cached in memory, so that new entries are sent and
    /// applied without a read from the log store. Zero caches none. Default 1 MiB.
    pub tail_bytes_max: usize,
    /// True if this node has never run before. With lease reads, a restarted node with a non-empty
    /// log grants no vote for an election timeout: it may have granted a lease before the restart
    /// and has no record of that. Default off.
    pub is_first_start: bool,
    /// Applied index of the state machine, if higher than the one in the log store.
    pub applied: Index,
    /// Planted bugs for tests. Always none without the feature `seeded-bugs`.
    pub flaws: Flaws,
}

impl Config {
    /// Returns the default configuration of node `id`.
    pub const fn new(id: NodeId) -> Self {
        Self {
            id,
            heartbeat_ticks: 2,
            election_ticks: 10,
            pre_vote: true,
            check_quorum: true,
            reads: ReadMode::Confirm,
            forward_proposals: false,
            eager_commit: false,
            change_check: ChangeCheck::Strict,
            entry_bytes_max: 8 * 1024 * 1024,
            append_bytes_max: 1024 * 1024,
            inflight_messages_max: 256,
            inflight_bytes_max: 16 * 1024 * 1024,
            uncommitted_bytes_max: 64 * 1024 * 1024,
            apply_bytes_max: 1024 * 1024,
            applying_bytes_max: 16 * 1024 * 1024,
            tail_bytes_max: 1024 * 1024,
            is_first_start: false,
            applied: Index::ZERO,
            flaws: Flaws::NONE,
        }
    }

    /// Returns an error for the first invalid field.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.heartbeat_ticks == 0 {
            return Err(ConfigError::NoHeartbeats);
        }
        if self.election_ticks <= self.heartbeat_ticks {
            return Err(ConfigError::ElectionTooShort {
                election: self.election_ticks,
                heartbeat: self.heartbeat_ticks,
            });
        }
        if self.election_ticks > ELECTION_TICKS_MAX {
            return Err(ConfigError::ElectionTooLong { election: self.election_ticks });
        }
        // For the other limits zero means "one at a time", or turns a feature off.
        let limits = [
            ("entry_bytes_max", self.entry_bytes_max),
            ("append_bytes_max", self.append_bytes_max),
            ("inflight_messages_max", self.inflight_messages_max),
        ];
        if let Some((field, _)) = limits.into_iter().find(|(_, limit)| *limit == 0) {
            return Err(ConfigError::ZeroLimit { field });
        }
        if let ReadMode::Lease { ticks } = self.reads {
            if !self.check_quorum {
                return Err(ConfigError::LeaseWithoutCheckQuorum);
            }
            if ticks == 0 {
                return Err(ConfigError::ZeroLimit { field: "reads" });
            }
            if ticks.saturating_add(LEASE_MARGIN_TICKS) > self.election_ticks {
                return Err(ConfigError::LeaseTooLong {
                    lease: ticks,
                    election: self.election_ticks,
                });
            }
        }
        Ok(())
    }
}

/// Check that no other leader has been elected, made by the leader before it serves a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode {
    /// A heartbeat round to a quorum for all pending reads (thesis §6.4).
    Confirm,
    /// Leader lease: after a quorum has answered, no other leader can be elected for this many
    /// ticks (thesis §6.4.1). A new round follows when the lease has expired. Every member must use
    /// this mode, since the lease depends on how the voters behave.
    ///
    /// It also depends on clocks. A leader must be ticked at least `ticks / (election_ticks - 1)`
    /// times as fast as its followers, and missed ticks must be caught up before the next read.
    /// (Minus one, because a follower's tick may come directly after the message that starts its
    /// count.)
    Lease {
        /// Length of the lease, counted from the start of the heartbeat round. At least two less
        /// than the election timeout, and not zero.
        ticks: u32,
    },
}

/// Validation of membership changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeCheck {
    /// In the node: one change at a time, and only a change that is valid for the current members.
    Strict,
    /// In the driver: changes are appended without a check and validated when they are applied.
    WhenApplied,
}

/// An invalid configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// `heartbeat_ticks` is zero: an idle leader would never send a heartbeat.
    #[error("heartbeat_ticks must not be zero")]
    NoHeartbeats,
    /// The election timeout is not longer than the heartbeat interval, so every leader would be
    /// deposed.
    #[error("election_ticks {election} must exceed heartbeat_ticks {heartbeat}")]
    ElectionTooShort {
        /// Configured election timeout.
        election: u32,
        /// Configured heartbeat interval.
        heartbeat: u32,
    },
    /// The election timeout is too long: twice its value must fit into the tick counter.
    #[error("election_ticks {election} is too long")]
    ElectionTooLong {
        /// Configured election timeout.
        election: u32,
    },
    /// A limit is zero that must allow at least one entry, message or byte.
    #[error("{field} must not be zero")]
    ZeroLimit {
        /// Name of the field.
        field: &'static str,
    },
    /// Lease reads without check-quorum. A lease depends on voters that refuse candidates while the
    /// leader is alive.
    #[error("lease reads need check_quorum")]
    LeaseWithoutCheckQuorum,
    /// The lease could outlast its leader.
    #[error("a lease of {lease} ticks is too long for election_ticks {election}")]
    LeaseTooLong {
        /// Configured lease.
        lease: u32,
        /// Configured election timeout.
        election: u32,
    },
}
