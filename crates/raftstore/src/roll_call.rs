//! Roll call: confirms all hibernating leaders of a store at once, without waking them.
//!
//! A hibernating leader has no lease. But a follower wakes before it votes. So if a majority still
//! hibernates with the leader, nobody else has been elected: the answer is as good as one to a
//! ReadIndex request, and needs no clock.
//!
//! ```text
//!   leaders' store ── Call: "I know your followers up to here" ──▶ followers' store
//!                  ◀─ Answer: those that have fallen asleep or woken since ──
//!                  ── SafeTs: "all of them are complete up to T, except these" ──▶
//! ```
//!
//! Each store keeps a [log of its hibernating followers](followers), and the store of their leaders
//! a [copy](leaders). So a call costs what has changed since the last one.

mod followers;
mod leaders;
mod message;

use std::collections::{BTreeMap, BTreeSet};

use futures_channel::oneshot;
use kiva_base::{IgnorePoison, RaftTerm, RegionId, StoreId, Timestamp};
use kiva_raft::EntryId;

use crate::knobs::ROLL_CALL_REGIONS_MAX;
use crate::sync::{Mutex, MutexGuard};
use followers::FollowerLog;
use leaders::{Attendance, HibernatingLeaders};
pub use message::{LogPosition, RollCallMsg};

/// Hibernating peers of a store. The mutex is held for one peer or one message.
#[derive(Default)]
pub(crate) struct RollCalls(Mutex<State>);

#[derive(Default)]
struct State {
    /// Last id of a call or of a log. It begins at random, so no earlier process has used it.
    last_id: u64,
    leaders: HibernatingLeaders,
    /// Followers by the store of their leader.
    followers: BTreeMap<StoreId, FollowerLog>,
    running: BTreeMap<u64, RunningCall>,
}

struct RunningCall {
    attendance: Attendance,
    /// Stores that have yet to answer.
    awaited: BTreeSet<StoreId>,
    /// Leaders that have begun to hibernate during the call.
    late: Vec<RegionId>,
    /// Dropped with the last answer.
    done: Option<oneshot::Sender<()>>,
}

/// Peer that begins to hibernate.
pub(crate) struct HibernatingPeer {
    pub(crate) region: RegionId,
    /// Last entry of its log, which is applied. Its term is that of the leader.
    pub(crate) last: EntryId,
    pub(crate) role: HibernatingRole,
}

pub(crate) enum HibernatingRole {
    /// Follower of a leader on this store.
    Follower(StoreId),
    /// Leader.
    Leader {
        /// Stores of the followers that hibernate with it, each with true for a voter.
        followers: Vec<(StoreId, bool)>,
        /// Number of voters among them that make a majority with the leader.
        needed: usize,
    },
}

/// Roll call of this store. Dropping it ends the call.
pub(crate) struct RollCall<'a> {
    calls: &'a RollCalls,
    id: u64,
}

/// Safe timestamp of the peers that hibernate since `version` at least.
#[derive(Default)]
struct SharedSafeTs {
    ts: Timestamp,
    version: u64,
    except: BTreeSet<RegionId>,
}

impl SharedSafeTs {
    fn of(&self, region: RegionId, since: u64) -> Timestamp {
        let applies = since <= self.version && !self.except.contains(&region);
        if applies { self.ts } else { Timestamp::ZERO }
    }
}

/// Messages with their destinations.
pub(crate) type RollCallMessages = Vec<(StoreId, RollCallMsg)>;

impl RollCalls {
    /// Sets the first id. The seed must differ between the processes of a store.
    pub(crate) fn seed(&self, seed: u64) {
        self.state().last_id = kiva_base::split_mix::mix(seed) >> 1;
    }

    /// Adds a peer that has begun to hibernate.
    pub(crate) fn add(&self, HibernatingPeer { region, last, role }: HibernatingPeer) {
        let state = &mut *self.state();
        match role {
            HibernatingRole::Follower(leader) => {
                let log = state.followers.entry(leader).or_default();
                log.set(region, Some(last), &mut state.last_id);
            }
            HibernatingRole::Leader { followers, needed } => {
                state.leaders.add(region, last, followers, needed);
                for call in state.running.values_mut() {
                    call.late.push(region);
                }
            }
        }
    }

    /// Removes a peer that watches these stores, before it votes or its data changes. Returns its
    /// safe timestamp.
    pub(crate) fn remove(&self, region: RegionId, watches: &[StoreId]) -> Timestamp {
        let state = &mut *self.state();
        if let Some(safe_ts) = state.leaders.remove(region) {
            return safe_ts;
        }
        let log = watches.first().and_then(|leader| state.followers.get_mut(leader));
        let Some(log) = log else { return Timestamp::ZERO };
        let safe_ts = log.safe_ts(region);
        log.set(region, None, &mut state.last_id);
        safe_ts
    }

    /// Returns true if a leader of this store hibernates.
    pub(crate) fn has_leaders(&self) -> bool {
        !self.state().leaders.is_empty()
    }

    /// Returns the safe timestamp of a hibernating peer whose leader is on `leader`; zero if it has
    /// none.
    pub(crate) fn safe_ts(&self, region: RegionId, leader: StoreId) -> Timestamp {
        let state = self.state();
        let as_follower = state.followers.get(&leader).map(|log| log.safe_ts(region));
        as_follower.unwrap_or_default().max(state.leaders.safe_ts(region))
    }

    /// Begins a call. Returns it with its messages, and a future that ends with the last answer.
    pub(crate) fn begin(&self) -> (RollCall<'_>, RollCallMessages, oneshot::Receiver<()>) {
        let state = &mut *self.state();
        state.last_id += 1;
        let id = state.last_id;
        let calls = state.leaders.known().map(|(to, known)| (to, RollCallMsg::Call { id, known }));
        let calls = Vec::from_iter(calls);
        let awaited = BTreeSet::from_iter(calls.iter().map(|(to, _)| *to));
        let (done, answered) = oneshot::channel();
        let done = Some(done).filter(|_| !awaited.is_empty());
        let call = RunningCall { attendance: Attendance::new(), awaited, late: Vec::new(), done };
        state.running.insert(id, call);
        (RollCall { calls: self, id }, calls, answered)
    }

    /// Handles a message of another store, and returns the reply.
    pub(crate) fn on_message(&self, from: StoreId, message: &RollCallMsg) -> Option<RollCallMsg> {
        let state = &mut *self.state();
        match message {
            RollCallMsg::Call { id, known } => {
                Some(state.followers.entry(from).or_default().answer(*id, *known))
            }
            RollCallMsg::Answer { id, after, until, is_complete, changes } => {
                let call = state.running.get_mut(id).filter(|it| it.awaited.contains(&from))?;
                let known = state.leaders.on_changes(from, *after, *until, changes)?;
                if !is_complete || !known.includes(*until) {
                    return Some(RollCallMsg::Call { id: *id, known });
                }
                call.attendance.insert(from, *until);
                call.awaited.remove(&from);
                call.done.take_if(|_| call.awaited.is_empty());
                None
            }
            RollCallMsg::SafeTs { ts, known, except } => {
                state.followers.get_mut(&from)?.on_safe_ts(*ts, *known, except);
                None
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().ignore_poison()
    }
}

impl RollCall<'_> {
    /// Returns true if the local peer of a region has led in `term` until the call began.
    pub(crate) fn confirms(&self, region: RegionId, term: RaftTerm) -> bool {
        let state = self.calls.state();
        let attendance = &state.running[&self.id].attendance;
        state.leaders.confirmed(region, attendance).is_some_and(|last| last.term.0 == term.0)
    }

    /// Makes `ts` the safe timestamp of the confirmed leaders that have hibernated throughout the
    /// call, except the `locked` ones. Returns the messages that tell their followers.
    pub(crate) fn publish(self, ts: Timestamp, locked: Vec<RegionId>) -> RollCallMessages {
        let state = &mut *self.calls.state();
        let RunningCall { attendance, late, .. } = &state.running[&self.id];
        let mut except = state.leaders.unconfirmed(attendance);
        except.extend(late.iter().chain(&locked));
        let messages = attendance.keys().filter_map(|to| {
            let (known, except) = state.leaders.exceptions_for(*to, &except)?;
            let fits = !ROLL_CALL_REGIONS_MAX.is_exceeded(except.len());
            fits.then_some((*to, RollCallMsg::SafeTs { ts, known, except }))
        });
        let messages = messages.collect();
        state.leaders.on_safe_ts(ts, except);
        messages
    }
}

impl Drop for RollCall<'_> {
    fn drop(&mut self) {
        self.calls.state().running.remove(&self.id);
    }
}
