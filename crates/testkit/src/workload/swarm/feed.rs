//! Consumer of the change feed, which keeps a copy of all keys and crashes now and then.

use std::collections::BTreeMap;

use kiva_base::{Key, Timestamp};
use kiva_client::{FeedError, FeedEvent};

use super::SwarmFeature::{Feed, Gc};
use super::steps::Attempt;
use super::{SwarmClient, key_range};
use crate::check::Value;
use crate::check::log_replay::{ObservedFeed, ObservedTxn};
use crate::sim::Probability;

/// State that the consumer has saved at its last resolved timestamp.
#[derive(Default)]
struct Checkpoint {
    copy: BTreeMap<Key, Value>,
    resolved: Option<Timestamp>,
}

impl SwarmClient {
    /// Follows the feed, and records the copy as a read once the faults have ended.
    pub(super) async fn follow_feed(&mut self) {
        let mut saved = Checkpoint::default();
        while self.has(Feed) {
            let begin = self.shared.log.event();
            let mut end = None;
            if self.shared.is_stopped() {
                let Ok(now) = self.cluster.timestamp().await else { continue };
                end = Some(now);
            }
            match (self.consume(&mut saved, end).await, end) {
                (Ok(()), Some(start_ts)) => {
                    let observed = ObservedTxn { start_ts, begin, ..Default::default() };
                    return Attempt::begin(&self.shared, observed).add_copy(&saved.copy);
                }
                (Ok(()), None) => {}
                (Err(error), _) if error.is_retryable() => {}
                (Err(FeedError::TooOld { .. }), _) if self.has(Gc) => saved = Checkpoint::default(),
                (Err(error), _) => return self.shared.fail(format!("the feed fails: {error}")),
            }
            self.pause(100).await;
        }
    }

    /// Updates the copy up to `end`. Without one, the consumer crashes at a random event.
    async fn consume(
        &mut self,
        saved: &mut Checkpoint,
        end: Option<Timestamp>,
    ) -> Result<(), FeedError> {
        let watch = self.cluster.watch(key_range(&(0..self.shared.features.keys))).with_resets();
        let watch = match saved.resolved {
            Some(ts) => watch.after(ts),
            // A snapshot needs a start, which must not follow the end.
            None => end.into_iter().fold(watch, |watch, ts| watch.after(ts)).with_snapshot(),
        };
        let mut feed = watch.until(end.unwrap_or(Timestamp::MAX)).start().await?;
        let mut copy = saved.copy.clone();
        let mut changes = Vec::new();
        while let Some(event) = feed.next().await? {
            match event {
                FeedEvent::Snapshot { pairs, .. } => {
                    copy.extend(pairs.into_iter().map(|pair| (pair.key, pair.value)));
                }
                FeedEvent::Commit(txn) => {
                    for change in txn.changes {
                        self.shared.note([Feed], [&change.key]);
                        changes.push((change.key.clone(), txn.commit_ts, change.value.clone()));
                        copy.remove(&change.key);
                        copy.extend(change.value.map(|value| (change.key, value)));
                    }
                }
                FeedEvent::Reset(range) => {
                    self.shared.lock().resets += 1;
                    copy.retain(|key, _| !range.contains(key.as_bytes()));
                }
                FeedEvent::Resolved(until) => {
                    let after = saved.resolved.unwrap_or(until);
                    let changes = std::mem::take(&mut changes);
                    let part = ObservedFeed { after, until, end: self.shared.log.event(), changes };
                    self.shared.lock().observed.feeds.push(part);
                    *saved = Checkpoint { copy: copy.clone(), resolved: Some(until) };
                }
                event => panic!("unknown event {event:?}"),
            }
            let crashes = self.client.rng.happens(Probability::percent(3));
            if end.is_none() && (crashes || self.shared.is_stopped()) {
                break;
            }
        }
        Ok(())
    }
}
