//! Locks and elections. They use the keys of etcd's client library, so both exclude each other.
//!
//! Each candidate creates the key `name/lease`. The oldest key holds the lock, and every other
//! candidate waits for the deletion of the one before its own.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::{EtcdError, EtcdResult};
use crate::keys::{branch, equals, prefix};
use crate::member::EtcdMember;
use crate::pb::compare::TargetUnion;
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::*;
use crate::watch::WatchStream;

/// TTL in seconds of the lease for a candidate without one.
const SESSION_TTL: i64 = 60;

impl EtcdMember {
    /// Queues a candidate, and returns its key. A candidate that is queued already keeps its place.
    pub async fn enqueue(
        &self,
        caller: &Caller,
        name: &[u8],
        mut lease: i64,
        value: Bytes,
    ) -> EtcdResult<KeyValue> {
        if lease == 0 {
            let granted = self
                .execute(caller, Op::LeaseGrant(LeaseGrantRequest { ttl: SESSION_TTL, id: 0 }))
                .await?;
            let Some(Outcome::Lease(granted)) = granted.outcome else {
                return Err(EtcdError::NOT_CAPABLE);
            };
            lease = granted.id;
        }
        let key = Bytes::from([name, format!("/{lease:x}").as_bytes()].concat());
        let put =
            PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
        let get = Operation::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
        // A repeated call writes nothing. One with another value replaces it, which keeps the
        // create revision and so the place. The compare fails for a missing key.
        let txn = TxnRequest {
            compare: vec![equals(key, TargetUnion::Value(value))],
            success: branch([get.clone()]),
            failure: branch([Operation::RequestPut(put), get]),
        };
        match self.txn(caller, txn).await?.responses.pop().and_then(|it| it.response) {
            Some(OperationResult::ResponseRange(mut found)) => {
                found.kvs.pop().ok_or(EtcdError::KEY_NOT_FOUND)
            }
            _ => Err(EtcdError::NOT_CAPABLE),
        }
    }

    /// Waits until a candidate is the first. Fails if its lease has ended meanwhile.
    pub async fn wait_for_turn(
        self: &Arc<Self>,
        caller: &Caller,
        name: &[u8],
        own: &KeyValue,
    ) -> EtcdResult<Option<ResponseHeader>> {
        let request = RangeRequest {
            // The own key, and the one before it.
            limit: 2,
            sort_order: SortOrder::Descend.into(),
            max_create_revision: own.create_revision,
            ..candidates(name)
        };
        loop {
            let found = self.range(caller, request.clone()).await?;
            let is_own = |it: &KeyValue| it.create_revision == own.create_revision;
            match &found.kvs[..] {
                [last] if is_own(last) => return Ok(found.header),
                [last, before] if is_own(last) => {
                    let watch =
                        WatchCreateRequest { key: before.key.clone(), ..Default::default() };
                    // Watching only the predecessor wakes one candidate for each release. It may
                    // have left without ever holding the lock, so the keys are read again.
                    self.next_events(caller, watch, found.header).await?;
                }
                _ => return Err(EtcdError::other("mutex: session is expired")),
            }
        }
    }

    /// Returns the first candidate, if any.
    pub async fn first_candidate(&self, caller: &Caller, name: &[u8]) -> EtcdResult<RangeResponse> {
        self.range(caller, RangeRequest { limit: 1, ..candidates(name) }).await
    }

    /// Waits for the value after `known`: the next one of the same candidate, or that of its
    /// successor.
    pub async fn next_proclamation(
        self: &Arc<Self>,
        caller: &Caller,
        name: &[u8],
        known: Option<&KeyValue>,
    ) -> EtcdResult<KeyValue> {
        let mut after = known.map(|known| self.header(known.mod_revision));
        loop {
            if let (Some(known), Some(header)) = (known, after.take()) {
                let watch = WatchCreateRequest { key: known.key.clone(), ..Default::default() };
                let next = self.next_events(caller, watch, header).await?.into_iter().next();
                if let Some(version) =
                    next.filter(|it| it.r#type() == EventType::Put).and_then(|it| it.kv)
                {
                    return Ok(version);
                }
            }
            let mut found = self.first_candidate(caller, name).await?;
            match found.kvs.pop() {
                Some(first) if Some(&first) == known => after = Some(found.header),
                Some(first) => return Ok(first),
                None => {
                    let RangeRequest { key, range_end, .. } = candidates(name);
                    self.next_events(
                        caller,
                        WatchCreateRequest { key, range_end, ..Default::default() },
                        found.header,
                    )
                    .await?;
                }
            }
        }
    }

    /// Executes an operation if the key of a candidate is still the one created at `revision`.
    pub async fn as_candidate(
        &self,
        caller: &Caller,
        key: Bytes,
        revision: i64,
        operation: Operation,
    ) -> EtcdResult<TxnResponse> {
        let compare = vec![equals(key, TargetUnion::CreateRevision(revision))];
        self.txn(caller, TxnRequest { compare, success: branch([operation]), failure: Vec::new() })
            .await
    }

    /// Waits for events after a read. Returns none if they are compacted.
    async fn next_events(
        self: &Arc<Self>,
        caller: &Caller,
        watch: WatchCreateRequest,
        read: Option<ResponseHeader>,
    ) -> EtcdResult<Vec<Event>> {
        let mut stream = WatchStream::new(self.clone());
        // From the revision of the read on, or a change between the read and the watch would be
        // missed, and the wait would never end.
        let start_revision = read.unwrap_or_default().revision + 1;
        stream.create(Ok(caller.clone()), WatchCreateRequest { start_revision, ..watch })?;
        let created = stream.next_response().await?;
        if created.canceled {
            return Err(EtcdError::other(created.cancel_reason));
        }
        Ok(stream.next_response().await?.events)
    }
}

/// Returns the request for all candidates, the oldest first.
fn candidates(name: &[u8]) -> RangeRequest {
    RangeRequest { sort_target: SortTarget::Create.into(), ..prefix([name, b"/"].concat()) }
}
