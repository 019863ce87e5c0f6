//! Checker of etcd's API: linearizable keys, leases, and the guarantees of watches.
//!
//! Revisions state the order of all operations, so no search is needed. One watch, the *audit*,
//! collects every event; clients compact only what it has seen. Then:
//!
//! 1. Each response equals that of a reference model at the revision in its header.
//! 2. That revision respects real time: it is not below one that was seen before the request. For a
//!    serializable read only responses of the same member count.
//! 3. Each revision has exactly one cause: an acknowledged write, one with an unknown outcome, or
//!    the end of a lease whose time was up.
//! 4. Each watch got exactly its events of these revisions (see [`StreamLog`]).

mod model;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::Moment;
use kiva_etcd::pb::{Event, Operation, OperationResult, ResponseHeader};
use kiva_etcd::{EtcdError, EtcdResult};

use model::Versions;
pub use watch::StreamLog;

/// Result of a check; the error describes a violation.
type Checked<T = ()> = Result<T, String>;

/// Observations of all clients.
#[derive(Default)]
pub struct EtcdHistory {
    /// Highest revisions that clients have seen.
    pub seen: SeenRevisions,
    /// Highest revision in a request to compact.
    pub compaction_requested: i64,
    /// Operations on keys, in the order of their results.
    pub calls: Vec<KvCall>,
    /// Watch streams.
    pub streams: Vec<StreamLog>,
    /// Time before which each lease must not end. A lease that may be revoked has none.
    pub leases: BTreeMap<i64, Moment>,
    /// Events of each revision from the second on, with the time at which the audit got them.
    audited: Vec<(Vec<Event>, Moment)>,
}

/// Revisions that later requests have to respect.
#[derive(Clone, Default, Debug)]
pub struct SeenRevisions {
    /// Highest revision of any response.
    pub revision: i64,
    /// Highest acknowledged compaction.
    pub compacted: i64,
    by_member: BTreeMap<u64, i64>,
}

/// Operation on keys with its result.
#[derive(Clone, Debug)]
pub struct KvCall {
    /// Request.
    pub operation: Operation,
    /// Revisions that were seen before the request was sent.
    pub before: SeenRevisions,
    /// Response.
    pub result: EtcdResult<(ResponseHeader, OperationResult)>,
    /// True if it names a lease that was certainly alive until the response.
    pub has_live_lease: bool,
}

impl SeenRevisions {
    /// Records the header of a response.
    pub fn add(&mut self, header: &ResponseHeader) {
        self.revision = self.revision.max(header.revision);
        let of_member = self.by_member.entry(header.member_id).or_default();
        *of_member = header.revision.max(*of_member);
    }
}

impl EtcdHistory {
    /// Returns the revision up to which all events are known.
    pub fn audited_revision(&self) -> i64 {
        self.audited.len() as i64 + 1
    }

    /// Adds events of the audit.
    pub fn audit(&mut self, events: &[Event], now: Moment) -> Checked {
        for events in events.chunk_by(|one, other| revision_of(one) == revision_of(other)) {
            let found = revision_of(&events[0]);
            let last = self.audited_revision();
            if found != last + 1 {
                return Err(format!("the audit got revision {found} after {last}"));
            }
            self.audited.push((events.to_vec(), now));
        }
        Ok(())
    }

    /// Records that a lease was granted or renewed by a request sent at `sent_at`.
    pub fn renew(&mut self, lease: i64, ttl: i64, sent_at: Moment) {
        // The clock of the leader may be fast.
        let end = sent_at + Duration::from_millis(900 * ttl.unsigned_abs());
        self.leases.entry(lease).and_modify(|known| *known = end.max(*known));
    }

    /// Returns true if a lease may have ended by this time.
    pub fn may_have_ended(&self, lease: i64, at: Moment) -> bool {
        self.leases.get(&lease).is_none_or(|end| *end <= at)
    }

    /// Checks all observations. The audit has to have reached the last revision.
    pub fn check(&self) -> Checked {
        let mut states = vec![Versions::new(); 2];
        for (events, _) in &self.audited {
            let mut next = states[states.len() - 1].clone();
            for event in events.iter() {
                model::apply(&mut next, event);
            }
            states.push(next);
        }
        let mut is_explained = vec![false; states.len()];
        let mut unknown = Vec::new();
        for call in &self.calls {
            let checked = match &call.result {
                Ok((header, result)) => {
                    self.check_response(call, header, result, &states, &mut is_explained)
                }
                Err(error) if error.is_unknown() => {
                    unknown.push(call);
                    Ok(())
                }
                Err(error) => self.check_error(call, error),
            };
            checked.map_err(|violation| format!("{violation}: {call:?}"))?;
        }
        for revision in (2..states.len()).filter(|revision| !is_explained[*revision]) {
            self.explain(&states[..revision], &mut unknown)?;
        }
        self.streams.iter().try_for_each(|stream| stream.check(self))
    }

    fn events(&self, revision: i64) -> &[Event] {
        let position = usize::try_from(revision - 2).ok();
        position.and_then(|at| self.audited.get(at)).map_or(&[], |(events, _)| events)
    }

    fn check_response(
        &self,
        call: &KvCall,
        header: &ResponseHeader,
        result: &OperationResult,
        states: &[Versions],
        is_explained: &mut [bool],
    ) -> Checked {
        let revision = header.revision;
        let mut result = result.clone();
        model::strip_headers(&mut result);
        let states = states.get(..=revision as usize).ok_or("a revision without events")?;
        let (is_serializable, old) = read_options(&call.operation);
        let floor = if is_serializable {
            call.before.by_member.get(&header.member_id).copied().unwrap_or(1)
        } else {
            call.before.revision
        };
        if revision < floor {
            return Err(format!("stale response: revision {floor} was seen before"));
        }
        if old > revision || (!is_serializable && (1..call.before.compacted).contains(&old)) {
            return Err("read of a future or compacted revision".to_owned());
        }
        let expected = model::execute(states, &call.operation);
        if expected.0 == result && expected.1.is_empty() {
            return Ok(());
        }
        let (written, events) = model::execute(&states[..states.len() - 1], &call.operation);
        if events.is_empty() || written != result || events != self.events(revision) {
            let found = self.events(revision);
            return Err(format!("expected {:?}, or {written:?} with {found:?}", expected.0));
        }
        if revision == floor || std::mem::replace(&mut is_explained[revision as usize], true) {
            Err("a write got a revision that was in use".to_owned())
        } else {
            Ok(())
        }
    }

    fn check_error(&self, call: &KvCall, error: &EtcdError) -> Checked {
        let (is_serializable, old) = read_options(&call.operation);
        let is_right = match error {
            _ if *error == EtcdError::COMPACTED => (1..self.compaction_requested).contains(&old),
            _ if *error == EtcdError::FUTURE_REVISION => {
                old > if is_serializable { 0 } else { call.before.revision }
            }
            _ if *error == EtcdError::LEASE_NOT_FOUND => !call.has_live_lease,
            _ => *error == EtcdError::NO_SPACE,
        };
        if is_right { Ok(()) } else { Err("wrong error".to_owned()) }
    }

    /// Finds the cause of the revision after `states`, for which no client has a response.
    fn explain(&self, states: &[Versions], unknown: &mut Vec<&KvCall>) -> Checked {
        let revision = states.len() as i64;
        let (events, seen_at) = &self.audited[states.len() - 2];
        let lease = events[0].prev_kv.as_ref().map_or(0, |it| it.lease);
        let attached = states[states.len() - 1].values().filter(|it| it.lease == lease);
        let expiry: Vec<_> = attached.map(|it| model::deletion(it, revision)).collect();
        if lease != 0 && expiry == *events && self.may_have_ended(lease, *seen_at) {
            return Ok(());
        }
        // Writes have unique values, except deletes of one key, which are interchangeable.
        let cause = unknown.iter().position(|call| {
            call.before.revision < revision && model::execute(states, &call.operation).1 == *events
        });
        let cause = cause.ok_or_else(|| format!("revision {revision} has no cause: {events:?}"))?;
        unknown.remove(cause);
        Ok(())
    }
}

/// Returns whether an operation is serializable, and the old revision that it always reads, or
/// zero.
fn read_options(operation: &Operation) -> (bool, i64) {
    match operation {
        Operation::RequestRange(range) => (range.serializable, range.revision),
        Operation::RequestTxn(txn) => {
            let first = txn.success.first().filter(|_| txn.compare.is_empty());
            (false, first.and_then(|it| it.request.as_ref()).map_or(0, |it| read_options(it).1))
        }
        _ => (false, 0),
    }
}

/// Returns the revision of an event.
pub fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |it| it.mod_revision)
}
