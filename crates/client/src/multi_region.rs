//! Commands for many keys: grouped by region, split into batches, sent to several regions in
//! parallel.
//!
//! Regions may split or move meanwhile. The keys of a refused batch are grouped again with the
//! updated region cache, and the new batches share the retry budget of the old one. Each answer
//! renews the deadline of all batches.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kiva_api::store::{KvReply, KvRequest};
use kiva_base::clock::BoxFuture;
use kiva_base::error::LockInfo;
use kiva_base::{Key, Moment, RegionError};

use crate::keyspace::KeyCodec;
use crate::knobs::{BATCH_KEYS_MAX, BATCH_SIZE_MAX, REGION_CONCURRENCY};
use crate::own_writes::PendingWrite;
use crate::region_cache::Route;
use crate::region_request::{
    ClientCore, ClientRequestError, RetryPolicy, RetryState, RouteLookup, unexpected_reply,
};

/// Part of a command that belongs to one key.
pub(crate) trait KeyedItem: Clone + Send + Sync {
    /// Returns the key, in wire form.
    fn key(&self) -> &Bytes;
    /// Returns the bytes it adds to a request.
    fn size(&self) -> usize;
}

impl KeyedItem for Bytes {
    fn key(&self) -> &Bytes {
        self
    }

    fn size(&self) -> usize {
        self.len()
    }
}

impl KeyedItem for (Bytes, Bytes) {
    fn key(&self) -> &Bytes {
        &self.0
    }

    fn size(&self) -> usize {
        self.0.len() + self.1.len()
    }
}

impl KeyedItem for PendingWrite {
    fn key(&self) -> &Bytes {
        &self.key
    }

    fn size(&self) -> usize {
        self.key.len() + self.change.size()
    }
}

/// Converts the items of a batch to the keys of its request.
pub(crate) fn to_keys(keys: &[Bytes]) -> Vec<Key> {
    keys.iter().cloned().map(Key).collect()
}

/// Command for many keys in any number of regions.
pub(crate) trait MultiRegionCommand: Send + Sync {
    type Item: KeyedItem;
    type Answer: Send;
    type Error: From<ClientRequestError> + Send;

    /// Returns the key encoding; that of transactional keys by default.
    fn codec<'a>(&self, core: &'a ClientCore) -> &'a KeyCodec {
        &core.txn
    }
    /// Reaction to a lost answer. Transactional requests are idempotent.
    fn retry_policy(&self) -> RetryPolicy {
        RetryPolicy::Always
    }
    /// Builds the request for items of one region.
    fn command(&self, items: &[Self::Item]) -> KvRequest;
    /// Extracts the answer from a reply.
    fn accept(&self, reply: KvReply) -> Result<Self::Answer, ReplyError<Self::Error>>;
    /// Resolves the locks of a [`ReplyError::Locked`], or waits for them. Only commands that meet
    /// locks define it; those of the resolver meet none.
    fn resolve<'a>(
        &self,
        _core: &'a Arc<ClientCore>,
        _locks: Vec<LockInfo>,
        _retry: &'a mut RetryState,
    ) -> BoxFuture<'a, Result<(), ClientRequestError>> {
        Box::pin(ready(Err(unexpected_reply())))
    }
}

/// Reply without an answer.
pub(crate) enum ReplyError<E> {
    /// Locks to resolve before a retry.
    Locked(Vec<LockInfo>),
    /// Permanent error.
    Failed(E),
}

/// Items of one region, with their retry state.
pub(crate) struct RegionBatch<T> {
    pub(crate) route: Arc<Route>,
    pub(crate) items: Vec<T>,
    pub(crate) retry: RetryState,
}

/// Answers for all items of a command.
pub(crate) struct BatchAnswers<A> {
    pub(crate) answers: Vec<A>,
    /// True if an earlier attempt got no answer. It may have been executed, with the items it was
    /// sent with.
    pub(crate) was_lost: bool,
}

/// Error of a command that failed for some of its items.
pub(crate) struct PartialFailure<E> {
    /// Number of items with an answer.
    pub(crate) done: usize,
    /// True if an answer was lost for some of the failed items.
    pub(crate) is_lost: bool,
    /// True if an answer was lost for each of the failed items, so that all of them may be
    /// executed, now or later.
    pub(crate) are_all_lost: bool,
    /// First error, or a later one with unknown outcome.
    pub(crate) error: E,
}

impl<E> PartialFailure<E> {
    /// Adds a batch without an answer.
    fn add_batch(&mut self, is_lost: bool) {
        self.is_lost |= is_lost;
        self.are_all_lost &= is_lost;
    }
}

/// Result of one attempt for one batch.
enum BatchOutcome<T, A, E> {
    Done(A, usize, RetryState),
    Retry(Vec<T>, RetryState),
    /// The reply would be too large: split the batch.
    Split(RegionBatch<T>),
    Failed(E, RetryState, bool),
}

/// Sends a command for all items. The answers are in no particular order.
pub(crate) async fn send_to_regions<S: MultiRegionCommand>(
    core: &Arc<ClientCore>,
    command: &S,
    items: Vec<S::Item>,
    mut retry: RetryState,
) -> Result<Vec<S::Answer>, PartialFailure<S::Error>> {
    match group_by_region(core, command.codec(core), items, &mut retry).await {
        Ok(batches) => Ok(send_batches(core, command, batches).await?.answers),
        Err(failure) => {
            let is_lost = retry.is_lost;
            Err(PartialFailure { done: 0, is_lost, are_all_lost: is_lost, error: failure.into() })
        }
    }
}

/// Groups items by region and splits the groups into batches. Keeps the order of items within a
/// region.
pub(crate) async fn group_by_region<T: KeyedItem>(
    core: &ClientCore,
    codec: &KeyCodec,
    items: Vec<T>,
    retry: &mut RetryState,
) -> Result<Vec<RegionBatch<T>>, ClientRequestError> {
    // For each region the batch that still has capacity, by its position in `batches`.
    let mut batches: Vec<(RegionBatch<T>, usize)> = Vec::new();
    let mut open: Vec<usize> = Vec::new();
    for item in items {
        let boundary = codec.boundary(item.key());
        // Items are often sorted, so the last region is the most likely one.
        let existing = open
            .iter()
            .rev()
            .copied()
            .find(|&position| batches[position].0.route.region.contains(&boundary));
        let position = match existing {
            Some(position) if has_capacity(&batches[position], &item) => position,
            _ => {
                let route = match existing {
                    Some(position) => {
                        open.retain(|&other| other != position);
                        batches[position].0.route.clone()
                    }
                    None => {
                        // Not before the first region: a refused batch would renew its own deadline
                        // with every retry.
                        if !open.is_empty() {
                            retry.backoff.renew(core.clock.now());
                        }
                        core.route(RouteLookup::Key(&boundary), retry).await?
                    }
                };
                let batch = RegionBatch { route, items: Vec::new(), retry: retry.clone() };
                batches.push((batch, 0));
                open.push(batches.len() - 1);
                batches.len() - 1
            }
        };
        let (batch, size) = &mut batches[position];
        *size += item.size();
        batch.items.push(item);
    }
    // The first batches have waited for the lookups of all regions.
    if open.len() > 1 {
        let now = core.clock.now();
        for (batch, _) in &mut batches {
            batch.retry.backoff.renew(now);
        }
    }
    Ok(batches.into_iter().map(|(batch, _)| batch).collect())
}

fn has_capacity<T: KeyedItem>((batch, size): &(RegionBatch<T>, usize), item: &T) -> bool {
    !BATCH_KEYS_MAX.is_reached(batch.items.len()) && !BATCH_SIZE_MAX.is_exceeded(size + item.size())
}

/// Sends batches, some in parallel, until all are answered or one fails. After a failure no new
/// batch is sent, and batches in flight are awaited, because their effect is part of the error.
pub(crate) async fn send_batches<S: MultiRegionCommand>(
    core: &Arc<ClientCore>,
    command: &S,
    batches: Vec<RegionBatch<S::Item>>,
) -> Result<BatchAnswers<S::Answer>, PartialFailure<S::Error>> {
    let mut queue = VecDeque::from(batches);
    let mut running = FuturesUnordered::new();
    let mut answers = Vec::with_capacity(queue.len());
    let mut failed: Option<PartialFailure<S::Error>> = None;
    let mut done = 0;
    let mut was_lost = false;
    let mut last_answer = Moment::default();
    loop {
        while failed.is_none() && !REGION_CONCURRENCY.is_reached(running.len()) {
            let Some(mut batch) = queue.pop_front() else {
                break;
            };
            batch.retry.backoff.renew(last_answer);
            running.push(send_batch(core, command, batch));
        }
        let Some(outcome) = running.next().await else {
            break;
        };
        let failure = match outcome {
            BatchOutcome::Done(answer, items, retry) => {
                done += items;
                last_answer = core.clock.now();
                was_lost |= retry.is_lost;
                answers.push(answer);
                continue;
            }
            BatchOutcome::Split(RegionBatch { route, mut items, retry }) => {
                let upper_half = items.split_off(items.len() / 2);
                let halves = [items, upper_half];
                queue.extend(halves.map(|items| RegionBatch {
                    route: route.clone(),
                    items,
                    retry: retry.clone(),
                }));
                continue;
            }
            BatchOutcome::Retry(_, retry) if failed.is_some() => {
                if let Some(failed) = &mut failed {
                    failed.add_batch(retry.is_lost);
                }
                continue;
            }
            BatchOutcome::Retry(items, mut retry) => {
                match group_by_region(core, command.codec(core), items, &mut retry).await {
                    Ok(batches) => {
                        queue.extend(batches);
                        continue;
                    }
                    Err(failure) => (failure.into(), retry, false),
                }
            }
            BatchOutcome::Failed(error, retry, is_unknown) => (error, retry, is_unknown),
        };
        let (error, RetryState { is_lost, .. }, is_unknown) = failure;
        match &mut failed {
            None => {
                failed = Some(PartialFailure { done: 0, is_lost, are_all_lost: is_lost, error })
            }
            Some(failed) => {
                failed.add_batch(is_lost);
                if is_unknown {
                    failed.error = error;
                }
            }
        }
    }
    match failed {
        None => Ok(BatchAnswers { answers, was_lost }),
        Some(mut failed) => {
            // A queued batch may have been sent before, in another grouping.
            for batch in queue.iter() {
                failed.add_batch(batch.retry.is_lost);
            }
            Err(PartialFailure { done, ..failed })
        }
    }
}

async fn send_batch<S: MultiRegionCommand>(
    core: &Arc<ClientCore>,
    command: &S,
    batch: RegionBatch<S::Item>,
) -> BatchOutcome<S::Item, S::Answer, S::Error> {
    let RegionBatch { route, items, mut retry } = batch;
    let request = command.command(&items);
    let result = core.call_once(&route, command.codec(core), &request, &mut retry).await;
    let waited = match result {
        Err(error) => core.handle_error(&route, error, command.retry_policy(), &mut retry).await,
        Ok(reply) => match command.accept(reply) {
            Ok(answer) => return BatchOutcome::Done(answer, items.len(), retry),
            Err(ReplyError::Failed(error)) => return BatchOutcome::Failed(error, retry, false),
            Err(ReplyError::Locked(locks)) => {
                // An answer lost while resolving locks is not an answer to this command.
                let is_lost = retry.is_lost;
                let resolved = command.resolve(core, locks, &mut retry).await;
                retry.is_lost = is_lost;
                resolved
            }
        },
    };
    match waited {
        Ok(()) => BatchOutcome::Retry(items, retry),
        Err(ClientRequestError::Region(RegionError::ResponseTooLarge { .. }))
            if items.len() > 1 =>
        {
            BatchOutcome::Split(RegionBatch { route, items, retry })
        }
        Err(failure) => {
            let is_unknown = matches!(failure, ClientRequestError::Unknown(_));
            BatchOutcome::Failed(failure.into(), retry, is_unknown)
        }
    }
}
