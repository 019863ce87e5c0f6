//! Consumer of the change feed, which keeps a copy of all keys.
//!
//! It pauses, cancels its calls, and crashes back to its last resolved timestamp. Its buffer is
//! often tiny, so that rounds end early and transactions come in parts. In some runs it holds a GC
//! barrier; in the others it starts again when garbage collection has passed it.

use std::mem::take;

use kiva_base::Timestamp;
use kiva_base::clock::with_timeout;
use kiva_client::{Feed, FeedError, FeedEvent, KeyChange};

use super::steps::Attempt;
use super::{HOLD, SwarmClient, SwarmFeature, key_range};
use crate::check::commit_log::Event;
use crate::check::feed::FeedCopy;
use crate::check::log_replay::{FedChange, ObservedFeed, ObservedTxn};
use crate::sim::Probability;

/// Buffer sizes in bytes: below one change, some transactions, and ample.
const BUFFER_SIZES: [usize; 4] = [1, 1_000, 1 << 20, 1 << 20];

/// State of the consumer that outlives its crashes.
struct FeedConsumer {
    /// Copy at the last resolved timestamp.
    saved: FeedCopy,
    has_barrier: bool,
    has_tiny_buffer: bool,
    /// Timestamp at which it ends, once the faults have.
    end: Option<Timestamp>,
}

impl SwarmClient {
    /// Follows the feed, and records the copy as a read once the faults have ended. All but the
    /// first two consumers always have the smallest buffer.
    pub(super) async fn follow_feed(&mut self, number: u64) {
        let empty =
            if self.is_copy_exact() { FeedCopy::with_old_values() } else { FeedCopy::default() };
        let has_barrier = self.client.rng.index(3) == 0;
        let mut consumer = FeedConsumer {
            saved: empty.clone(),
            has_barrier,
            has_tiny_buffer: number >= 2,
            end: None,
        };
        while self.has(SwarmFeature::Feed) {
            let begin = self.shared.log.event();
            if self.shared.is_stopped() {
                let Ok(now) = self.cluster.timestamp().await else { continue };
                consumer.end = Some(now);
            }
            let result = self.consume(&mut consumer).await;
            let is_held = has_barrier && consumer.saved.resolved().is_some();
            match (result, consumer.end) {
                (Ok(()), Some(end)) => return self.record_copy(&consumer.saved, end, begin),
                (Ok(()), None) => {}
                (Err(error), _) if error.is_retryable() => {}
                (Err(FeedError::TooOld { .. }), _) if self.has(SwarmFeature::Gc) && !is_held => {
                    consumer.saved = empty.clone();
                }
                (Err(error), _) => return self.shared.fail(format!("the feed fails: {error}")),
            }
            self.pause(100).await;
        }
    }

    /// Returns false if the copy may be outdated until the next reset.
    fn is_copy_exact(&self) -> bool {
        !self.shared.features.has_bulk_changes()
    }

    async fn start_feed(&mut self, consumer: &FeedConsumer) -> Result<Feed, FeedError> {
        let mut watch = self.cluster.watch(key_range(&(0..self.shared.features.keys())));
        watch = match consumer.end {
            // A snapshot needs a start, which must not follow the end.
            Some(end) => watch.after(end).until(end),
            None => watch.with_buffer_size(BUFFER_SIZES[self.client.rng.index(BUFFER_SIZES.len())]),
        };
        watch = match consumer.saved.resolved() {
            Some(ts) => watch.after(ts),
            None => watch.with_snapshot(),
        };
        if consumer.has_tiny_buffer {
            watch = watch.with_buffer_size(BUFFER_SIZES[0]);
        }
        if consumer.has_barrier {
            watch = watch.with_gc_barrier(format!("feed {}", self.client.number), HOLD);
        }
        if self.is_copy_exact() {
            watch = watch.with_old_values();
        }
        if self.shared.features.shares_feeds {
            watch = watch.in_group(&self.shared.feed_group);
        }
        watch.with_resets().start().await
    }

    /// Updates the copy up to its end. Without one, the consumer crashes at a random event.
    async fn consume(&mut self, consumer: &mut FeedConsumer) -> Result<(), FeedError> {
        let mut feed = self.start_feed(consumer).await?;
        let mut copy = consumer.saved.clone();
        let mut changes = Vec::new();
        while consumer.end.is_some() || !self.shared.is_stopped() {
            let patience = self.draw_time(300);
            let event = match with_timeout(&*self.client.clock, patience, feed.next()).await {
                Some(Ok(Some(event))) => event,
                Some(Ok(None)) => break,
                Some(Err(error)) if !error.is_retryable() => return Err(error),
                Some(Err(_)) | None => continue,
            };
            if let Err(violation) = copy.apply(&event) {
                self.shared.fail(format!("in the feed {violation}"));
            }
            match event {
                FeedEvent::Commit(txn) => {
                    self.shared.lock().parts += u64::from(!txn.is_complete);
                    for change in txn.changes {
                        self.shared.note([SwarmFeature::Feed], [&change.key]);
                        let KeyChange { key, value, .. } = change;
                        changes.push(FedChange {
                            commit_ts: txn.commit_ts,
                            start_ts: txn.start_ts,
                            key,
                            value,
                        });
                    }
                }
                FeedEvent::Reset(_) => self.shared.lock().resets += 1,
                FeedEvent::Resolved(until) => {
                    let after = consumer.saved.resolved().unwrap_or(until);
                    let end = self.shared.log.event();
                    let part = ObservedFeed { after, until, end, changes: take(&mut changes) };
                    self.shared.lock().observed.feeds.push(part);
                    let is_new = after == until || copy.pairs() != consumer.saved.pairs();
                    if self.is_copy_exact() && is_new {
                        self.record_copy(&copy, until, 0);
                    }
                    consumer.saved.clone_from(&copy);
                }
                _ => {}
            }
            if consumer.end.is_none() && self.client.rng.happens(Probability::percent(5)) {
                self.pause(500).await;
                if self.client.rng.index(2) == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Records a copy as a read of all keys.
    fn record_copy(&self, copy: &FeedCopy, start_ts: Timestamp, begin: Event) {
        let observed = ObservedTxn { start_ts, begin, ..Default::default() };
        Attempt::begin(&self.shared, observed).add_copy(copy.pairs());
    }
}
