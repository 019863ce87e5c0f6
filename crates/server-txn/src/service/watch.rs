//! Change feeds as streams of responses. A feed reads only when its caller asks for an event, so a
//! slow caller costs no more memory than a fast one. All feeds of a server are one group, and so
//! share their requests.

use std::vec;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use kiva_auth::Permission::Read;
use kiva_base::byte_queue::BytePermit;
use kiva_base::{Clock, KeyRange, Moment, Timestamp};
use kiva_client::{CommittedTxn, Feed, FeedError, FeedEvent, KeyChange, KvPair};
use kiva_proto::kivatxnpb::watch_response::Event;
use kiva_proto::kivatxnpb::{self as message, HoldRequest, HoldResponse, WatchRequest};
use kiva_server_rpc::access::Caller;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::runtime::Shutdown;
use kiva_txn_service::{TxnError, pair_size};

use super::{TxnService, encode_pairs};
use crate::admission::CallOrigin;
use crate::keyspaces::Keyspace;
use crate::limits::{
    SNAPSHOT_EVENT_SIZE_MAX, WATCH_BUFFER_SIZE, WATCH_SILENCE_MAX, WATCH_SILENCE_MIN,
};
use crate::rights;
use crate::wire::{self, ValidWatch};

/// Running watch.
struct ServedWatch {
    feed: Feed,
    access: WatchAccess,
    shutdown: Shutdown,
    /// Timestamp and unsent pairs of the last snapshot event.
    snapshot: (Timestamp, vec::IntoIter<KvPair>),
    /// Position of the feed, if no other event has followed it.
    resolved: Option<Timestamp>,
    _slot: BytePermit,
}

/// Caller of a watch, with the keys that it has to be allowed to read.
struct WatchAccess {
    caller: Option<Caller>,
    keyspace: Keyspace,
    range: KeyRange,
}

impl TxnService {
    /// Starts a watch. Its stream ends only with an error.
    pub(crate) async fn watch(
        &self,
        origin: CallOrigin,
        request: WatchRequest,
    ) -> Result<BoxStream<'static, Result<Event, TxnError>>, TxnError> {
        let keyspace = self.keyspace(&request.keyspace).await?;
        let ValidWatch { range, after, with_snapshot, with_old_values } = wire::watch(request)?;
        let mut builder = keyspace.client.watch(range.clone()).in_group(&self.limits.feeds);
        let access = WatchAccess { caller: origin.caller, keyspace, range };
        access.check()?;
        let _slot = self.limits.admit_watch()?;
        builder = builder.with_resets().with_buffer_size(WATCH_BUFFER_SIZE);
        if let Some(after) = after {
            builder = builder.after(after);
        }
        if with_snapshot {
            builder = builder.with_snapshot();
        }
        if with_old_values {
            builder = builder.with_old_values();
        }
        let watch = ServedWatch {
            feed: self.until_shutdown(Box::pin(builder.start())).await?,
            access,
            shutdown: self.shutdown.clone(),
            snapshot: Default::default(),
            resolved: None,
            _slot,
        };
        let events = stream::unfold(Some(watch), |watch| async move {
            let mut watch = watch?;
            let event = watch.next().await;
            let rest = event.is_ok().then_some(watch);
            Some((event, rest))
        });
        Ok(events.boxed())
    }

    /// Sets or removes a GC barrier. The caller has to move it, because the server cannot know how
    /// many of its events are still in buffers on their way.
    pub(crate) async fn hold(
        &self,
        origin: CallOrigin,
        request: HoldRequest,
    ) -> Result<HoldResponse, TxnError> {
        let barrier = wire::hold(&request)?;
        let scheduler = self.keyspace(&request.keyspace).await?.client.scheduler();
        let prefix = origin.caller.as_ref().and_then(Caller::barrier_prefix);
        let name = prefix.unwrap_or_default() + &request.name;
        let update = async {
            match barrier {
                Some((ts, ttl)) => scheduler.set_gc_barrier(&name, ts, ttl).await?,
                None => scheduler.remove_gc_barrier(&name).await?,
            }
            Ok::<_, FeedError>(HoldResponse {})
        };
        self.until_shutdown(update).await
    }
}

impl ServedWatch {
    async fn next(&mut self) -> Result<Event, TxnError> {
        let silent_since = SystemClock.now();
        let mut idle = SystemClock.sleep(WATCH_SILENCE_MAX);
        loop {
            let has_pairs = !self.snapshot.1.as_slice().is_empty();
            let event = tokio::select! {
                biased;
                () = self.shutdown.requested() => return Err(TxnError::stopping()),
                () = async {}, if has_pairs => Some(self.snapshot_part()),
                () = &mut idle => {
                    idle = SystemClock.sleep(WATCH_SILENCE_MAX);
                    self.resolved.map(|ts| Event::Resolved(ts.0))
                }
                event = self.feed.next() => self.on_event(event?, silent_since)?,
            };
            // After the wait, so that nothing is sent that was committed after a revocation.
            self.access.check()?;
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    /// Returns the response to an event of the feed, unless it can wait.
    fn on_event(
        &mut self,
        event: Option<FeedEvent>,
        silent_since: Moment,
    ) -> Result<Option<Event>, TxnError> {
        let was_idle = self.resolved.take().is_some();
        Ok(match event {
            Some(FeedEvent::Resolved(ts)) => {
                self.resolved = Some(ts);
                let is_due = SystemClock.now().since(silent_since) >= WATCH_SILENCE_MIN;
                (is_due || !was_idle).then_some(Event::Resolved(ts.0))
            }
            Some(FeedEvent::Snapshot { version, pairs }) => {
                self.snapshot = (version, pairs.into_iter());
                None
            }
            Some(FeedEvent::Commit(txn)) => Some(encode_commit(txn)),
            Some(FeedEvent::Reset(range)) => Some(Event::Reset(message::Range {
                start: range.start().clone(),
                end: range.end().clone(),
                ..Default::default()
            })),
            _ => return Err(TxnError::Unavailable("the feed has ended: watch again".into())),
        })
    }

    /// Takes the next pairs of the snapshot, at least one.
    fn snapshot_part(&mut self) -> Event {
        let (ts, pairs) = &mut self.snapshot;
        let sizes = pairs.as_slice().iter().scan(0, |size, pair| {
            *size += pair_size(pair);
            Some(*size)
        });
        let count = sizes.take_while(|size| *size <= SNAPSHOT_EVENT_SIZE_MAX).count().max(1);
        Event::Snapshot(message::Snapshot { ts: ts.0, pairs: encode_pairs(pairs.take(count)) })
    }
}

impl WatchAccess {
    fn check(&self) -> Result<(), TxnError> {
        let Self { caller, keyspace, range } = self;
        rights::check(caller.as_ref(), keyspace, "Txn.Watch", |rights| rights.range(Read, range))
    }
}

fn encode_commit(txn: CommittedTxn) -> Event {
    let change = |KeyChange { key, value, old_value, .. }: KeyChange| message::Change {
        key: key.0,
        value,
        old_value,
    };
    Event::Commit(message::CommittedTxn {
        start_ts: txn.start_ts.0,
        commit_ts: txn.commit_ts.0,
        complete: txn.is_complete,
        changes: txn.changes.into_iter().map(change).collect(),
    })
}
