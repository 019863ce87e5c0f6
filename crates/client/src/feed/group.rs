//! Feeds that share their requests and their memory.
//!
//! For each keyspace a task polls the ranges of all members, and keeps its last rounds:
//!
//! ```text
//!  stores ──▶ poller ──▶ round, round, round ──▶ feeds that have caught up
//!     └────────────────────────────────────────▶ all others
//! ```
//!
//! The rounds are only a cache. A feed takes one if it [covers](SharedRound::covers) the feed's
//! range and position, and otherwise reads that interval by itself. So nothing queues up for a slow
//! consumer, and membership decides about speed alone.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_channel::oneshot;
use kiva_base::byte_queue::{ByteLimit, BytePermit, ByteQueue};
use kiva_base::{Clock, IgnorePoison, Key, Timestamp};

use super::FeedError;
use super::round::pause_after;
use super::shared_round::{Interest, SharedRound, WatchedKeys};
use crate::Client;
use crate::knobs::SHARED_ROUNDS_KEPT;
use crate::limits::{
    FEED_BUFFER_MIN, FEED_IDLE_INTERVAL, FEED_MEMORY_SHARES, OWN_ROUNDS_MAX, SHARED_ROUND_SIZE,
};

/// Feeds that share their work: a thousand send about as many requests as one. Their clients must
/// be of one cluster and one user, because any of them reads for all.
///
/// Clones are the same group. See [`FeedBuilder::in_group`](super::FeedBuilder::in_group).
#[derive(Clone)]
pub struct FeedGroup(Arc<GroupState>);

struct GroupState {
    /// Memory for the events of single feeds.
    buffers: ByteQueue,
    /// Memory for the rounds. It is apart, so that stalled consumers cannot end the sharing.
    rounds: ByteQueue,
    /// One unit for each round that a feed reads by itself.
    own_rounds: ByteQueue,
    next_id: AtomicU64,
    /// By the prefix of the keyspace. Invariant: each has a [`Poller`].
    keyspaces: Mutex<BTreeMap<Key, PolledKeyspace>>,
}

#[derive(Default)]
struct PolledKeyspace {
    members: BTreeMap<u64, PolledFeed>,
    /// `None` after a change of the members.
    watched: Option<Arc<WatchedKeys>>,
    /// Consecutive, the oldest first.
    rounds: VecDeque<(Arc<SharedRound>, BytePermit)>,
}

struct PolledFeed {
    interest: Interest,
    /// Dropped to wake the feed.
    waiting: Option<oneshot::Sender<()>>,
    /// Number of rounds since it has last asked for one.
    missed: usize,
}

/// Place of a feed in a group.
pub(super) struct GroupSeat {
    group: FeedGroup,
    keyspace: Key,
    id: u64,
    interest: Interest,
}

/// Task that reads the rounds of a keyspace. Its drop dismisses all members.
struct Poller {
    group: FeedGroup,
    keyspace: Key,
    client: Client,
}

impl FeedGroup {
    /// Creates a group with this many bytes for changes. When they run short, feeds get smaller
    /// buffers instead of waiting, down to 16 KiB or one pair each.
    pub fn new(memory: usize) -> Self {
        let half = || ByteQueue::new(ByteLimit::Soft(memory / 2));
        let keyspaces = Mutex::default();
        Self(Arc::new(GroupState {
            buffers: half(),
            rounds: half(),
            own_rounds: ByteQueue::new(ByteLimit::Hard(OWN_ROUNDS_MAX)),
            next_id: 0.into(),
            keyspaces,
        }))
    }

    pub(super) fn seat(&self, client: &Client, interest: Interest) -> GroupSeat {
        let keyspace = Key(client.core.txn.wire(&Key::default()));
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        GroupSeat { group: self.clone(), keyspace, id, interest }
    }

    fn keyspaces(&self) -> MutexGuard<'_, BTreeMap<Key, PolledKeyspace>> {
        self.0.keyspaces.lock().ignore_poison()
    }
}

impl GroupSeat {
    /// Returns how many bytes the feed's next buffer may have.
    pub(super) fn buffer_size_max(&self) -> usize {
        share_of(&self.group.0.buffers)
    }

    /// Counts memory of the feed.
    pub(super) fn track(&self, bytes: usize) -> BytePermit {
        self.group.0.buffers.track(bytes)
    }

    /// Waits until the feed may read by itself, or until those that do are stuck. Thousands at once
    /// would make the shared rounds time out, and so none of them could ever return to those.
    pub(super) async fn admit_own_round(&self, clock: &dyn Clock) -> Option<BytePermit> {
        self.group.0.own_rounds.take(1).unless_stalled(clock).await
    }

    /// Adds the feed's range to all rounds whose timestamp is not yet allocated.
    pub(super) fn join(&self, client: &Client) {
        let mut keyspaces = self.group.keyspaces();
        let has_poller = keyspaces.contains_key(&self.keyspace);
        let polled = keyspaces.entry(self.keyspace.clone()).or_default();
        polled.members.entry(self.id).or_insert_with(|| {
            polled.watched = None;
            PolledFeed { interest: self.interest.clone(), waiting: None, missed: 0 }
        });
        // A runtime that is stopping drops the task at once.
        drop(keyspaces);
        if !has_poller {
            let keyspace = self.keyspace.clone();
            let poller = Poller { group: self.group.clone(), keyspace, client: client.clone() };
            // After an error the feeds meet it themselves, and report it.
            client.core.spawn.spawn(Box::pin(async move { drop(poller.run().await) }));
        }
    }

    /// Returns the rounds that end after `position`, as far as they cover the feed's range. If
    /// there are none yet, a member waits for news, or for [`FEED_IDLE_INTERVAL`].
    pub(super) async fn rounds_after(&self, position: Timestamp) -> Vec<Arc<SharedRound>> {
        loop {
            let woken = {
                let mut keyspaces = self.group.keyspaces();
                let Some(polled) = keyspaces.get_mut(&self.keyspace) else { return Vec::new() };
                let known = polled.rounds.partition_point(|(round, _)| round.until <= position);
                let mut member = polled.members.get_mut(&self.id);
                if let Some(member) = &mut member {
                    member.missed = 0;
                }
                let Some(member) = member.filter(|_| known == polled.rounds.len()) else {
                    let rounds = polled.rounds.range(known..).map(|(round, _)| round);
                    return rounds.take_while(|it| it.covers(&self.interest)).cloned().collect();
                };
                let (sender, woken) = oneshot::channel();
                member.waiting = Some(sender);
                woken
            };
            let _ = woken.await;
        }
    }
}

impl Drop for GroupSeat {
    fn drop(&mut self) {
        if let Some(polled) = self.group.keyspaces().get_mut(&self.keyspace)
            && polled.members.remove(&self.id).is_some()
        {
            polled.watched = None;
        }
    }
}

impl Poller {
    /// Reads rounds while there are members.
    async fn run(self) -> Result<(), FeedError> {
        let clock = self.client.clock();
        let memory = &self.group.0.rounds;
        let mut after = self.client.timestamp().await?;
        let mut woke_all = None;
        loop {
            let until = self.client.timestamp().await?;
            let Some(watched) = self.watched() else { return Ok(()) };
            let size_max = share_of(memory).min(SHARED_ROUND_SIZE);
            let reading = memory.track(size_max);
            let round = SharedRound::read(&self.client, watched, (after, until), size_max).await?;
            drop(reading);
            let pause = pause_after(round.cost);
            let now = clock.now();
            self.with_keyspace(|polled| {
                polled.add(memory.track(round.size), round);
                if woke_all.is_none_or(|at| now.since(at) >= FEED_IDLE_INTERVAL) {
                    woke_all = Some(now);
                    polled.wake_all();
                }
            });
            after = until;
            clock.sleep(pause).await;
        }
    }

    fn watched(&self) -> Option<Arc<WatchedKeys>> {
        self.with_keyspace(|polled| {
            let interests = polled.members.values().map(|member| &member.interest);
            let collect = || Arc::new(WatchedKeys::of(&self.client.core, interests));
            (!polled.members.is_empty()).then(|| polled.watched.get_or_insert_with(collect).clone())
        })
    }

    fn with_keyspace<T>(&self, action: impl FnOnce(&mut PolledKeyspace) -> T) -> T {
        action(self.group.keyspaces().get_mut(&self.keyspace).expect("only its poller removes it"))
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.group.keyspaces().remove(&self.keyspace);
    }
}

impl PolledKeyspace {
    /// Keeps a round, and wakes the members that it concerns. Dismisses those whose keys would slow
    /// the next rounds down, and those that have paused.
    fn add(&mut self, memory: BytePermit, round: SharedRound) {
        let count = self.members.len();
        self.members.retain(|_, PolledFeed { interest, waiting, missed }| {
            if !round.versions_in(&interest.range).is_empty() || !round.covers(interest) {
                *waiting = None;
            }
            *missed += 1;
            *missed <= SHARED_ROUNDS_KEPT.get() && !round.doubts(&interest.range)
        });
        if self.members.len() < count {
            self.watched = None;
        }
        if SHARED_ROUNDS_KEPT.is_reached(self.rounds.len()) {
            self.rounds.pop_front();
        }
        self.rounds.push_back((Arc::new(round), memory));
    }

    fn wake_all(&mut self) {
        for member in self.members.values_mut() {
            member.waiting = None;
        }
    }
}

/// Returns the bytes that one more user of a budget may take. Waiting for more could last for ever,
/// because consumers keep theirs while they pause.
fn share_of(budget: &ByteQueue) -> usize {
    (budget.limit().saturating_sub(budget.used()) / FEED_MEMORY_SHARES).max(FEED_BUFFER_MIN)
}
