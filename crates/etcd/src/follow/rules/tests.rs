//! Decisions of a migration, one by one.

use super::*;
use crate::pb::FollowStage::{Following, NotFollowing, TakenOver, TakingOver};

const REVISION: i64 = 20;
const SOURCE: u64 = 9;

fn at(stage: FollowStage, attempt: u64) -> FollowState {
    FollowState { stage: stage.into(), source: SOURCE, attempt, ..Default::default() }
}

fn stopped() -> FollowState {
    FollowState { stop_reason: "of a restore".into(), ..at(Following, 1) }
}

fn group(follow: FollowState) -> GroupState {
    GroupState { revision: REVISION, follow: Some(follow), ..Default::default() }
}

fn header(cluster_id: u64, revision: i64) -> ResponseHeader {
    ResponseHeader { cluster_id, revision, ..Default::default() }
}

fn facts(header: ResponseHeader, fences: &[u64]) -> SourceFacts {
    let status = AuthStatusResponse { header: Some(header), ..Default::default() };
    SourceFacts { status, fences: fences.iter().copied().collect() }
}

fn version(key: &'static str) -> KeyValue {
    KeyValue { key: key.into(), mod_revision: 5, ..Default::default() }
}

fn finish(state: &FollowState, revision: i64) -> FollowStep {
    FollowStep { revision, ..step(state, TakenOver) }
}

#[test]
fn clients_are_served_after_the_takeover_and_wait_during_it() {
    assert_eq!(check_serving(&GroupState::default()), Ok(()));
    assert_eq!(check_serving(&group(at(Following, 0))), Err(EtcdError::FOLLOWING));
    assert_eq!(check_serving(&group(at(TakingOver, 1))), Err(EtcdError::NOT_LEADER));
    assert_eq!(check_serving(&group(at(TakenOver, 1))), Ok(()));
    assert!(check_serving(&group(stopped())).unwrap_err().text.contains("because of a restore"));
}

#[test]
fn a_takeover_ends_only_at_the_compared_revision() {
    let following = at(Following, 3);
    let begun = advance(&following, REVISION, &step(&following, TakingOver)).unwrap();
    assert_eq!(begun, at(TakingOver, 4));
    let early = advance(&begun, REVISION, &finish(&begun, REVISION + 1));
    assert_eq!(early, Err(EtcdError::FOLLOW_STAGE));
    let done = advance(&begun, REVISION, &finish(&begun, REVISION));
    assert_eq!(done, Ok(FollowState { revision: REVISION, ..at(TakenOver, 4) }));
    assert_eq!(advance(&begun, REVISION, &step(&begun, Following)), Ok(at(Following, 4)));
}

#[test]
fn a_step_of_another_stage_or_attempt_is_refused() {
    let late = finish(&at(TakingOver, 1), REVISION);
    for state in [at(Following, 1), at(TakingOver, 2)] {
        assert_eq!(advance(&state, REVISION, &late), Err(EtcdError::FOLLOW_STAGE));
        assert_eq!(advance(&state, REVISION, &data_step(&state)).as_ref(), Ok(&state));
        assert_eq!(advance(&state, REVISION, &FollowStep::default()), Ok(state));
    }
    for state in [at(TakenOver, 1), at(NotFollowing, 0)] {
        assert_eq!(advance(&state, REVISION, &FollowStep::default()), Err(EtcdError::FOLLOW_STAGE));
    }
}

#[test]
fn only_force_ends_a_stop() {
    let stop = FollowStep { stop_reason: stopped().stop_reason, ..Default::default() };
    assert_eq!(advance(&at(TakingOver, 1), REVISION, &stop), Ok(stopped()));
    let state = stopped();
    for step in [FollowStep::default(), step(&state, TakingOver), finish(&state, REVISION)] {
        assert!(advance(&state, REVISION, &step).unwrap_err().text.contains("stopped"));
    }
    let forced = advance(&state, REVISION, &finish(&state, 0)).unwrap();
    assert_eq!((forced.stage(), forced.revision, forced.is_forced), (TakenOver, REVISION, true));
}

#[test]
fn the_source_keeps_its_first_id_and_never_falls_behind() {
    let new = FollowState { source: 0, ..at(Following, 0) };
    let contact = |source| FollowStep { source, ..Default::default() };
    assert_eq!(check_source(&group(new.clone()), &header(7, REVISION)), Ok(()));
    let known = advance(&new, REVISION, &contact(SOURCE)).unwrap();
    assert_eq!(advance(&known, REVISION, &contact(7)), Ok(at(Following, 0)));
    let check = |id, revision| check_source(&group(known.clone()), &header(id, revision));
    assert_eq!(check(SOURCE, REVISION).and(check(SOURCE, REVISION + 1)), Ok(()));
    assert!(check(SOURCE, REVISION - 1).unwrap_err().is_divergence());
    assert!(check(7, REVISION).unwrap_err().is_divergence());
}

#[test]
fn users_are_compared_in_full_unless_there_never_were_any() {
    let status =
        |enabled, auth_revision| AuthStatusResponse { header: None, enabled, auth_revision };
    let none = AuthState { revision: 1, ..Default::default() };
    let users = |password: &'static str| AuthState {
        users: [("ann".into(), User { password: password.into(), ..Default::default() })].into(),
        ..none.clone()
    };
    let roles = AuthState { roles: [("app".into(), Role::default())].into(), ..none.clone() };
    assert!(has_no_users(&none, &status(false, 1)));
    assert!(!has_no_users(&none, &status(true, 1)) && !has_no_users(&none, &status(false, 2)));
    assert!(!has_no_users(&AuthState { revision: 3, ..none.clone() }, &status(false, 3)));
    assert!(!has_no_users(&users("x"), &status(false, 1)));
    assert!(!has_no_users(&roles, &status(false, 1)));
    assert!(are_users_equal(&AuthState { token_key: "key".into(), ..users("x") }, &users("x")));
    assert!(!are_users_equal(&users("x"), &users("y")) && !are_users_equal(&none, &roles));
}

#[test]
fn pages_cover_all_keys() {
    let own = [version("a"), version("b")];
    let inner = page_request("a".into(), &own, false);
    assert_eq!((&inner.key[..], &inner.range_end[..]), (&b"a"[..], &b"b\0"[..]));
    assert_eq!(inner.limit as usize, FOLLOW_BATCH + 2);
    let last = page_request("a".into(), &own, true);
    assert_eq!(last.range_end, ZERO);
    let page = |more| RangeResponse { kvs: vec![version("a")], more, ..Default::default() };
    let next = |request, more| compare_page(request, &page(more), &page(more)).unwrap();
    assert_eq!(next(&inner, false), Some("b\0".into()));
    assert_eq!(next(&last, false), None);
    assert_eq!([next(&inner, true), next(&last, true)], [Some("a\0".into()), Some("a\0".into())]);
}

#[test]
fn pages_differ_in_any_field_of_a_key() {
    let page = |kvs, more| RangeResponse { kvs, more, ..Default::default() };
    let own = page(vec![version("a")], false);
    let changed = [
        version("b"),
        KeyValue { value: "other".into(), ..version("a") },
        KeyValue { create_revision: 1, ..version("a") },
        KeyValue { mod_revision: 1, ..version("a") },
        KeyValue { version: 1, ..version("a") },
        KeyValue { lease: 1, ..version("a") },
    ];
    let changed = changed.map(|version| page(vec![version], false));
    for source in changed.into_iter().chain([page(vec![], false), page(own.kvs.clone(), true)]) {
        assert!(compare_page(&RangeRequest::default(), &own, &source).unwrap_err().is_divergence());
    }
}

#[test]
fn the_last_event_of_a_key_in_a_revision_counts() {
    let event =
        |kind: EventType, key| Event { r#type: kind.into(), kv: Some(version(key)), prev_kv: None };
    let events =
        [event(EventType::Put, "a"), event(EventType::Put, "b"), event(EventType::Delete, "a")];
    let kept = version("b");
    assert_eq!(revision_of(&events[0]), 5);
    assert_eq!(
        versions_of(&events),
        [((5, "a".into()), None), ((5, "b".into()), Some(&kept))].into()
    );
}

#[test]
fn only_the_fences_of_own_attempts_are_tolerated() {
    let cluster = u64::MAX;
    let check = |fences: &[u64]| {
        check_fences(cluster, &at(Following, 2), &facts(header(SOURCE, REVISION), fences))
    };
    assert_eq!(check(&[]).and(check(&[fence_id(cluster, 1), fence_id(cluster, 2)])), Ok(()));
    for foreign in [cluster, fence_id(cluster, 3), 77] {
        assert!(check(&[fence_id(cluster, 1), foreign]).unwrap_err().is_refusal());
    }
}

#[test]
fn a_repeated_takeover_needs_the_source_fenced_and_unchanged() {
    let done = FollowState { revision: REVISION, ..at(TakenOver, 1) };
    let unchanged = facts(header(SOURCE, REVISION), &[1]);
    assert_eq!(check_repeated(&done, &unchanged), Ok(()));
    for moved in [
        facts(header(SOURCE, REVISION), &[]),
        facts(header(SOURCE, REVISION + 1), &[1]),
        facts(header(SOURCE, REVISION - 1), &[1]),
        facts(header(7, REVISION), &[1]),
    ] {
        assert!(check_repeated(&done, &moved).unwrap_err().text.contains("has moved on"));
    }
    assert!(check_repeated(&at(TakenOver, 0), &unchanged).unwrap_err().text.contains("older"));
}

#[test]
fn an_attempt_has_failed_only_once_it_cannot_take_over() {
    for (state, outcome) in [
        (at(TakenOver, 2), AttemptOutcome::Done),
        (at(TakenOver, 3), AttemptOutcome::Overtaken),
        (FollowState { is_forced: true, ..at(TakenOver, 2) }, AttemptOutcome::Overtaken),
        (at(TakingOver, 2), AttemptOutcome::Open),
        (at(TakingOver, 3), AttemptOutcome::Failed),
        (at(Following, 2), AttemptOutcome::Failed),
    ] {
        assert_eq!(outcome_of(&state, 2), outcome, "{state:?}");
    }
}
