//! Decisions of a migration, as pure functions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kiva_base::successor;

use crate::error::{EtcdError, EtcdResult};
use crate::limits::FOLLOW_BATCH;
use crate::pb::*;
use crate::validate::refuse_if;

/// End of a range without an end, and the first key.
pub(super) const ZERO: Bytes = Bytes::from_static(&[0]);

/// Advice for a cluster whose data is of no use.
const START_AGAIN: &str = "start all its members again on empty directories";

/// State of the source.
#[derive(Clone, Debug, Default)]
pub(super) struct SourceFacts {
    pub(super) status: AuthStatusResponse,
    /// Member ids of its alarms `CORRUPT`.
    pub(super) fences: BTreeSet<u64>,
}

impl SourceFacts {
    pub(super) fn header(&self) -> ResponseHeader {
        self.status.header.unwrap_or_default()
    }
}

/// Result of an attempt whose last step has had no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AttemptOutcome {
    /// It has taken over.
    Done,
    /// It may still take over.
    Open,
    /// Another request has taken over.
    Overtaken,
    /// It will never take over, so its fence may be lifted.
    Failed,
}

pub(crate) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |version| version.mod_revision)
}

/// Refuses a request that only the source can answer. During the takeover it is to be repeated.
pub(crate) fn check_serving(state: &GroupState) -> EtcdResult<()> {
    let Some(state) = &state.follow else { return Ok(()) };
    match state.stage() {
        FollowStage::NotFollowing | FollowStage::TakenOver => Ok(()),
        FollowStage::Following => check_not_stopped(state).and(Err(EtcdError::FOLLOWING)),
        FollowStage::TakingOver => Err(EtcdError::NOT_LEADER),
    }
}

pub(super) fn check_not_stopped(state: &FollowState) -> EtcdResult<()> {
    match state.stop_reason.as_str() {
        "" => Ok(()),
        reason => Err(EtcdError::refused(format!(
            "this cluster has stopped following for good, because {reason}: {START_AGAIN}"
        ))),
    }
}

/// Returns an empty step that is refused once the stage or the attempt is another one.
pub(super) fn data_step(state: &FollowState) -> FollowStep {
    FollowStep { from: state.stage, attempt: state.attempt, ..Default::default() }
}

/// Like [`data_step`], for a change of the stage.
pub(super) fn step(state: &FollowState, to: FollowStage) -> FollowStep {
    FollowStep { to: to.into(), ..data_step(state) }
}

/// Returns the state after a step, in a cluster at `revision`.
pub(crate) fn advance(
    state: &FollowState,
    revision: i64,
    step: &FollowStep,
) -> EtcdResult<FollowState> {
    let is_open = matches!(state.stage(), FollowStage::Following | FollowStage::TakingOver);
    // A step of an earlier stage or attempt may arrive late, and must not change a later one.
    let is_stale = step.from() != FollowStage::NotFollowing
        && (step.from, step.attempt) != (state.stage, state.attempt);
    refuse_if(!is_open || is_stale, EtcdError::FOLLOW_STAGE)?;
    let is_forced = step.to() == FollowStage::TakenOver && step.revision == 0;
    if !is_forced {
        check_not_stopped(state)?;
    }
    let mut next = state.clone();
    if next.source == 0 {
        next.source = step.source;
    }
    match step.to() {
        FollowStage::NotFollowing if step.stop_reason.is_empty() => {}
        FollowStage::NotFollowing | FollowStage::Following => {
            next.set_stage(FollowStage::Following);
            next.stop_reason.clone_from(&step.stop_reason);
        }
        FollowStage::TakingOver => {
            next.set_stage(FollowStage::TakingOver);
            next.attempt = state.attempt.wrapping_add(1);
        }
        FollowStage::TakenOver => {
            // The data must be at exactly the revision at which it was compared with the source.
            refuse_if(!is_forced && step.revision != revision, EtcdError::FOLLOW_STAGE)?;
            next.set_stage(FollowStage::TakenOver);
            next.revision = revision;
            next.is_forced = is_forced;
        }
    }
    Ok(next)
}

/// Checks that the source can be the one that was copied. `own` was read before `source`.
pub(super) fn check_source(own: &GroupState, source: &ResponseHeader) -> EtcdResult<()> {
    let known = own.follow.as_ref().map_or(0, |state| state.source);
    if ![0, source.cluster_id].contains(&known) {
        return Err(EtcdError::divergence(format!(
            "etcd was replaced: its cluster id was {known:x}, and is {:x}",
            source.cluster_id
        )));
    }
    check_revision(own.revision, source.revision)
}

/// Checks that the source is not behind a revision that it has had before.
pub(super) fn check_revision(earlier: i64, now: i64) -> EtcdResult<()> {
    let reason = format!("etcd was restored: its revision has fallen from {earlier} to {now}");
    refuse_if(now < earlier, EtcdError::divergence(reason))
}

/// Returns true if the users and roles have the version of those of the source.
pub(super) fn is_current(own: &AuthState, source: &AuthStatusResponse) -> bool {
    (own.is_enabled, own.revision) == (source.enabled, source.auth_revision)
}

/// Returns true if neither side has ever had a user or a role.
pub(super) fn has_no_users(own: &AuthState, source: &AuthStatusResponse) -> bool {
    is_current(own, source) && own.revision <= 1 && own.users.is_empty() && own.roles.is_empty()
}

/// Compares all but the key of the tokens, which each cluster has for itself.
pub(super) fn are_users_equal(own: &AuthState, source: &AuthState) -> bool {
    *own == AuthState { token_key: own.token_key.clone(), ..source.clone() }
}

/// Returns the request for the page from `start` on, for which this cluster has `own`. Without an
/// end etcd would count all further keys for each page.
pub(super) fn page_request(start: Bytes, own: &[KeyValue], is_last: bool) -> RangeRequest {
    let range_end = own.last().filter(|_| !is_last).map_or(ZERO, |last| successor(&last.key));
    // There is room for keys that have yet to arrive here.
    let limit = (own.len() + FOLLOW_BATCH) as i64;
    RangeRequest { key: start, range_end, limit, ..Default::default() }
}

/// Compares the answers to a request at one revision. Returns the start of the next page, if any.
pub(super) fn compare_page(
    request: &RangeRequest,
    own: &RangeResponse,
    source: &RangeResponse,
) -> EtcdResult<Option<Bytes>> {
    if (&own.kvs, own.more) != (&source.kvs, source.more) {
        return Err(keys_differ(source.header.unwrap_or_default().revision));
    }
    Ok(match source.kvs.last() {
        Some(last) if source.more => Some(successor(&last.key)),
        _ => Some(request.range_end.clone()).filter(|end| *end != ZERO),
    })
}

/// Returns what each revision has left of the keys that it has changed.
pub(super) fn versions_of(events: &[Event]) -> BTreeMap<(i64, Bytes), Option<&KeyValue>> {
    let mut versions = BTreeMap::new();
    for event in events {
        let Some(version) = &event.kv else { continue };
        let left = (event.r#type() == EventType::Put).then_some(version);
        versions.insert((version.mod_revision, version.key.clone()), left);
    }
    versions
}

/// Returns the error for a difference. It names no key, because it is logged.
pub(super) fn keys_differ(revision: i64) -> EtcdError {
    EtcdError::divergence(format!(
        "the keys differ at revision {revision}, as if etcd was restored"
    ))
}

/// Returns the member id for the alarm of an attempt. With an id of its own, an attempt that fails
/// cannot lift the fence of a later one.
pub(super) fn fence_id(cluster: u64, attempt: u64) -> u64 {
    cluster.wrapping_add(attempt)
}

/// Refuses a source with an alarm that no attempt of this cluster has raised.
pub(super) fn check_fences(
    cluster: u64,
    state: &FollowState,
    source: &SourceFacts,
) -> EtcdResult<()> {
    let is_own = |id: &u64| (1..=state.attempt).contains(&id.wrapping_sub(cluster));
    let message = "etcd has an alarm CORRUPT from elsewhere: its data may be damaged, or another \
                   cluster has taken over. If neither, run `etcdctl alarm disarm` on etcd";
    refuse_if(!source.fences.iter().all(is_own), EtcdError::refused(message))
}

/// Checks that a takeover in the past still holds: the source is fenced, and has not changed.
pub(super) fn check_repeated(state: &FollowState, source: &SourceFacts) -> EtcdResult<()> {
    let ResponseHeader { cluster_id, revision, .. } = source.header();
    let taken = state.revision;
    let finding = if taken == 0 {
        "this cluster has taken over under an older version, which has kept no revision".into()
    } else if (cluster_id, revision) != (state.source, taken) {
        format!("etcd has moved on: it is at revision {revision}, and the takeover was at {taken}")
    } else if source.fences.is_empty() {
        format!("etcd has moved on: it accepts writes, despite the takeover at revision {taken}")
    } else {
        return Ok(());
    };
    Err(EtcdError::refused(format!(
        "{finding}. If the clients use this cluster, stop etcd. If they use etcd, this cluster is \
         outdated: {START_AGAIN}"
    )))
}

/// Tells from a linearizable state how an attempt has ended.
pub(super) fn outcome_of(state: &FollowState, attempt: u64) -> AttemptOutcome {
    match (state.stage(), state.attempt == attempt) {
        (FollowStage::TakenOver, true) if !state.is_forced => AttemptOutcome::Done,
        (FollowStage::TakenOver, _) => AttemptOutcome::Overtaken,
        (FollowStage::TakingOver, true) => AttemptOutcome::Open,
        _ => AttemptOutcome::Failed,
    }
}

#[cfg(test)]
mod tests;
