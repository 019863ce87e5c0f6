//! Feed of raw keys. They have no versions, so it compares one snapshot with the last.

use std::collections::{BTreeMap, VecDeque};
use std::hash::BuildHasher;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kiva_base::{Key, KeyRange, successor};

use super::{CommittedTxn, Feed, FeedError, FeedEvent, KeyChange};
use crate::Client;
use crate::raw_snapshot::{ExpiringPair, RawSnapshot};
use crate::runtime::SecretHasher;

impl Client {
    /// Returns a feed of the raw keys of a range in a column family; `""` is the default one.
    ///
    /// Each round takes a [snapshot](Client::raw_snapshot), reads the whole range, and delivers the
    /// differences as commits at its timestamp: in the first round all pairs. At each resolved
    /// timestamp a copy equals that snapshot. Values that came and went in the pause of `interval`
    /// are not seen. The feed keeps all keys of the range in memory.
    pub fn watch_raw(&self, cf: &str, range: KeyRange, interval: Duration) -> Feed {
        let reader = RawFeedReader {
            client: self.clone(),
            cf: cf.to_owned(),
            range,
            interval,
            pause: Duration::ZERO,
            hasher: SecretHasher::new(),
            delivered: BTreeMap::new(),
            round: None,
        };
        let steps = stream::unfold(reader, async |mut it| Some((it.step().await, it)));
        Feed { events: VecDeque::new(), steps: steps.boxed() }
    }
}

struct RawFeedReader {
    client: Client,
    cf: String,
    range: KeyRange,
    interval: Duration,
    /// Time before the next round.
    pause: Duration,
    hasher: SecretHasher,
    /// Hashes of the values that the consumer has. So a failed round is simply begun again.
    delivered: BTreeMap<Key, u64>,
    /// Snapshot in progress, and its unread part.
    round: Option<(RawSnapshot, KeyRange)>,
}

impl RawFeedReader {
    /// Compares one page.
    async fn step(&mut self) -> Result<Vec<FeedEvent>, FeedError> {
        let (snapshot, rest) = match self.round.take() {
            Some(round) => round,
            None => {
                self.client.clock().sleep(std::mem::replace(&mut self.pause, self.interval)).await;
                (self.client.raw_snapshot().await?, self.range.clone())
            }
        };
        let ts = snapshot.timestamp();
        let page = snapshot.scan_page(&self.cf, &rest).await;
        match page.as_deref() {
            Ok([.., last]) => {
                let after = KeyRange::new(successor(&last.key.0), rest.end().clone());
                self.round = Some((snapshot, after.unwrap_or(KeyRange::EMPTY)));
            }
            Ok([]) | Err(_) => snapshot.release().await,
        }
        let changes = self.compare(&rest, page?);
        let commit = Some(changes).filter(|it| !it.is_empty()).map(|changes| {
            FeedEvent::Commit(CommittedTxn {
                start_ts: ts,
                commit_ts: ts,
                changes,
                is_complete: true,
            })
        });
        Ok(commit
            .into_iter()
            .chain(self.round.is_none().then_some(FeedEvent::Resolved(ts)))
            .collect())
    }

    /// Returns the changes in a range, up to the end of its first page.
    fn compare(&mut self, range: &KeyRange, page: Vec<ExpiringPair>) -> Vec<KeyChange> {
        let known = self.delivered.range(Key(range.start().clone())..).map(|(key, _)| key);
        let is_covered =
            |key: &&Key| range.contains(&key.0) && page.last().is_none_or(|last| **key <= last.key);
        let mut values =
            BTreeMap::from_iter(known.take_while(is_covered).map(|it| (it.clone(), None)));
        // A slice of the response would keep its values in memory.
        values.extend(
            page.into_iter().map(|it| (Key(Bytes::copy_from_slice(&it.key.0)), Some(it.value))),
        );
        values.retain(|key, value| match value.as_ref().map(|it| self.hasher.hash_one(it)) {
            Some(hash) => self.delivered.insert(key.clone(), hash) != Some(hash),
            None => self.delivered.remove(key).is_some(),
        });
        values.into_iter().map(|(key, value)| KeyChange { key, value, old_value: None }).collect()
    }
}
