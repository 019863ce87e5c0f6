//! Fixed limits, with the reason for each. Limits that depend on the application are in
//! [`Config`](crate::Config).

/// Most voters in one half of a joint configuration, learners not included. A commit sorts this
/// many numbers on the stack. Groups beyond nine are slower, and gain little fault tolerance in
/// practice.
pub const VOTERS_MAX: usize = 31;

/// Most learners of a group. The leader sends the whole log to each.
pub const LEARNERS_MAX: usize = 64;

/// Most reads pending for one heartbeat round. Further reads are refused, so that a leader without
/// a quorum does not accumulate them.
pub const READS_WAITING_MAX: usize = 65_536;

/// Required difference between a lease and the election timeout, in ticks. The leader's tick may
/// start just before the message that renews the lease, and a follower's just after it.
pub const LEASE_MARGIN_TICKS: u32 = 2;

/// Longest election timeout, in ticks. The randomised timeout is up to twice as long.
pub const ELECTION_TICKS_MAX: u32 = u32::MAX / 2;

/// Most times that failed elections double the timeout. That suffices for syncs of two election
/// timeouts; more would prolong an outage after its cause has gone.
pub const ELECTION_DOUBLINGS_MAX: u64 = 2;
