//! Consumers of the change feed of a bank.
//!
//! Each keeps a [copy](FeedCopy) of the accounts, whose total is constant after every transaction,
//! and which equals a snapshot of the cluster at every resolved timestamp. Consumers pause, cancel
//! their calls, and crash back to their last resolved timestamp. Their buffers are often tiny, so
//! that rounds end early and transactions come in parts. Half of them hold a GC barrier; the others
//! start again when garbage collection has passed them.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::clock::with_timeout;
use kiva_base::{KeyRange, Timestamp};
use kiva_client::{Feed, FeedError, FeedEvent};

use super::{BankClient, init_key};
use crate::check::feed::FeedCopy;
use crate::sim::Probability;

/// Buffer sizes in bytes: below one change, some transactions, and ample.
const BUFFER_SIZES: [usize; 4] = [1, 1_000, 1 << 20, 1 << 20];

/// TTL of a GC barrier. It sets the interval of renewals; simulated barriers do not expire.
const BARRIER_TTL: Duration = Duration::from_secs(1);

/// Reason why a consumer drops its feed.
enum FeedEnd {
    /// Caught up with the stopped workload.
    Done,
    Crashed,
    Failed(FeedError),
    Violation(String),
}

impl BankClient {
    /// Consumes the feed until the workload stops, and all commits until then are received.
    pub(super) async fn consume_feed(&mut self) {
        let barrier = self.client.number.is_multiple_of(2).then(|| self.client.number.to_string());
        let mut saved = FeedCopy::default();
        let mut end = None;
        loop {
            let ended = match self.start_feed(saved.resolved(), barrier.clone()).await {
                Ok(feed) => self.consume(feed, &mut saved, &mut end).await,
                Err(error) => FeedEnd::Failed(error),
            };
            match ended {
                FeedEnd::Done => return self.shared.lock().copies.push(saved),
                FeedEnd::Crashed => {}
                FeedEnd::Failed(error) if error.is_retryable() => {}
                FeedEnd::Failed(FeedError::TooOld { .. })
                    if barrier.is_none() || saved.resolved().is_none() =>
                {
                    self.shared.lock().copies.push(std::mem::take(&mut saved));
                }
                FeedEnd::Failed(error) => return self.shared.fail(format!("feed: {error}")),
                FeedEnd::Violation(what) => return self.shared.fail(format!("feed: {what}")),
            }
        }
    }

    async fn start_feed(
        &mut self,
        after: Option<Timestamp>,
        barrier: Option<String>,
    ) -> Result<Feed, FeedError> {
        let sizes = if self.shared.is_stopped() { &BUFFER_SIZES[2..] } else { &BUFFER_SIZES[..] };
        let buffer_size = sizes[self.client.rng.index(sizes.len())];
        let watch = self.txn_client().watch(accounts()).with_buffer_size(buffer_size);
        let watch = match after {
            Some(after) => watch.after(after),
            None => watch.with_snapshot(),
        };
        let watch = match barrier {
            Some(name) => watch.with_gc_barrier(name, BARRIER_TTL),
            None => watch,
        };
        watch.with_old_values().start().await
    }

    /// Applies events to a copy, and saves it at each resolved timestamp. `end` is set to the first
    /// timestamp after the workload has stopped.
    async fn consume(
        &mut self,
        mut feed: Feed,
        saved: &mut FeedCopy,
        end: &mut Option<Timestamp>,
    ) -> FeedEnd {
        let mut copy = saved.clone();
        loop {
            if end.is_none() && self.shared.is_stopped() {
                *end = self.txn_client().timestamp().await.ok();
                // Catching up with a tiny buffer takes a round for each transaction.
                return FeedEnd::Crashed;
            }
            let patience = self.client.rng.duration(&(Duration::ZERO..Duration::from_millis(300)));
            let event = match with_timeout(&*self.client.clock, patience, feed.next()).await {
                Some(Ok(event)) => event.expect("the feed has no end"),
                Some(Err(error)) if !error.is_retryable() => return FeedEnd::Failed(error),
                Some(Err(_)) | None => continue,
            };
            if let Err(violation) = self.check_event(&mut copy, &event).await {
                return FeedEnd::Violation(violation);
            }
            if let FeedEvent::Resolved(ts) = event {
                saved.clone_from(&copy);
                if end.is_some_and(|end| end <= ts) {
                    return FeedEnd::Done;
                }
            }
            if end.is_none() && self.client.rng.happens(Probability::percent(5)) {
                let pause = self.client.rng.duration(&(Duration::ZERO..Duration::from_secs(1)));
                self.client.clock.sleep(pause).await;
                if self.client.rng.happens(Probability::percent(50)) {
                    return FeedEnd::Crashed;
                }
            }
        }
    }

    async fn check_event(&self, copy: &mut FeedCopy, event: &FeedEvent) -> Result<(), String> {
        copy.apply(event)?;
        match event {
            FeedEvent::Commit(txn) if txn.is_complete => {
                self.shared.check_sum(txn.commit_ts, copy.pairs());
            }
            FeedEvent::Commit(_) => self.shared.lock().feed_parts += 1,
            FeedEvent::Resolved(ts) => {
                let source = self.txn_client().snapshot(*ts).scan(accounts(), usize::MAX).await;
                let Ok(source) = source else { return Ok(()) };
                let source: BTreeMap<_, _> =
                    source.into_iter().map(|pair| (pair.key, pair.value)).collect();
                self.shared.lock().feed_comparisons += 1;
                if source != *copy.pairs() {
                    return Err(format!("at {ts} the copy is {:?}, not {source:?}", copy.pairs()));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

fn accounts() -> KeyRange {
    KeyRange::prefix(init_key().0)
}
