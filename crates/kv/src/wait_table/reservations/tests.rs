//! Tests of reservations: their order, the writers that they hold back, and their limits.

use futures_util::FutureExt;

use super::*;
use crate::wait_table::{WaitHandle, WaitTable};

const HOLD: Duration = Duration::from_secs(1);

fn at(ms: u64) -> Moment {
    Moment::after_start(Duration::from_millis(ms))
}

/// Returns a footprint with a prefix for each character.
fn footprint(reads: &str, writes: &str) -> Arc<Footprint> {
    let ranges = |prefixes: &str| prefixes.bytes().map(|it| KeyRange::prefix(vec![it])).collect();
    let request = Reserve { reads: ranges(reads), writes: ranges(writes), ..Reserve::default() };
    Arc::new(Footprint::of(&request))
}

fn queue(all: &WaitTable, age: u64, reads: &str, writes: &str) -> Option<WaitHandle> {
    match all.reserve(Timestamp(age), &footprint(reads, writes), HOLD, at(0)) {
        Turn::Granted => None,
        Turn::Behind(wait) => Some(wait.handle),
        Turn::Declined => panic!("there is memory"),
    }
}

fn is_held_back(all: &WaitTable, start_ts: u64, key: &str, now_ms: u64) -> bool {
    all.queue_for_claim(Timestamp(start_ts), &[key.to_owned().into()], at(now_ms)).is_some()
}

#[test]
fn rivals_go_by_age_and_a_release_wakes_only_the_next_one() {
    let all = WaitTable::default();
    assert!(queue(&all, 2, "r", "a").is_none());
    assert!(queue(&all, 3, "r", "b").is_none(), "readers are no rivals");
    let fourth = queue(&all, 4, "a", "c").expect("it reads what 2 writes");
    let fifth = queue(&all, 5, "", "a").expect("it writes what 4 reads");
    assert!(queue(&all, 1, "", "a").is_none(), "the oldest never waits");
    all.release(Timestamp(2), at(0));
    assert!(fourth.woken().now_or_never().is_some());
    assert!(fifth.woken().now_or_never().is_none());
}

#[test]
fn a_claim_holds_back_later_writers_of_its_keys_until_it_expires() {
    let all = WaitTable::default();
    queue(&all, 1, "r", "w");
    assert!(!is_held_back(&all, 30, "r1", 0), "not claimed yet");
    all.claim(Timestamp(1), Timestamp(20), HOLD, at(0));
    assert!(is_held_back(&all, 30, "r1", 0) && is_held_back(&all, 30, "w", 0));
    assert!(!is_held_back(&all, 30, "x", 0), "another key");
    assert!(!is_held_back(&all, 10, "w", 0), "it may have locks that the owner waits for");

    // The next attempt holds back those that the first one has held back.
    all.claim(Timestamp(1), Timestamp(40), HOLD, at(500));
    assert!(is_held_back(&all, 30, "w", 1_400) && !is_held_back(&all, 40, "w", 1_400));
    assert!(!is_held_back(&all, 30, "w", 1_500));
    assert!(!all.has_reservations());
}

#[test]
fn a_claim_by_age_holds_back_all_writers_until_the_owner_has_its_timestamp() {
    let all = WaitTable::default();
    queue(&all, 1, "", "w");
    all.claim(Timestamp(1), Timestamp(1), HOLD, at(0));
    let (earlier, _) =
        all.queue_for_claim(Timestamp(10), &["w".into()], at(0)).expect("it is held back");
    all.claim(Timestamp(1), Timestamp(20), HOLD, at(0));
    assert!(earlier.handle.woken().now_or_never().is_some(), "it is woken");
    assert!(!is_held_back(&all, 10, "w", 0) && is_held_back(&all, 30, "w", 0));
}

#[test]
fn writers_that_were_held_back_pass_after_two_lost_attempts() {
    let all = WaitTable::default();
    queue(&all, 1, "", "w");
    let holds_back = [20, 40, 60].map(|start_ts| {
        all.claim(Timestamp(1), Timestamp(start_ts), HOLD, at(0));
        is_held_back(&all, 30, "w", 0)
    });
    assert_eq!(holds_back, [true, true, false]);
    assert!(is_held_back(&all, 70, "w", 0));
}

#[test]
fn the_owner_gets_ever_more_attempts_between_two_groups_of_writers() {
    let all = WaitTable::default();
    queue(&all, 1, "", "w");
    let lets_pass = |attempt: &u64| {
        all.claim(Timestamp(1), Timestamp(10 * attempt), HOLD, at(0));
        !is_held_back(&all, 10 * attempt - 5, "w", 0)
    };
    assert_eq!(Vec::from_iter((1..=40).filter(lets_pass)), [1, 3, 7, 15, 31]);
}

#[test]
fn no_number_of_attempts_extends_a_claim_beyond_the_limit() {
    let all = WaitTable::default();
    queue(&all, 1, "", "w");
    for second in 0..5 {
        all.claim(Timestamp(1), Timestamp(20 + second), Duration::MAX, at(1_000 * second));
    }
    assert!(is_held_back(&all, 30, "w", 4_999) && !is_held_back(&all, 30, "w", 5_000));
}

#[test]
fn thousands_of_rivals_fit_and_more_are_declined() {
    let all = WaitTable::default();
    let footprint = footprint("abcd", "efgh");
    let is_declined =
        |age: &u64| matches!(all.reserve(Timestamp(*age), &footprint, HOLD, at(0)), Turn::Declined);
    let first = (1..100_000).find(is_declined).expect("there is a limit");
    assert!(first > 3_000, "{first}");
    all.release(Timestamp(1), at(0));
    assert!(!is_declined(&first));
}

#[test]
fn a_turn_that_is_not_claimed_ends_soon() {
    let all = WaitTable::default();
    let has_turn = |age, now_ms| {
        let turn = all.reserve(Timestamp(age), &footprint("", "w"), Reserve::HOLD_MAX, at(now_ms));
        matches!(turn, Turn::Granted)
    };
    assert!(has_turn(1, 0) && !has_turn(2, 1_100) && has_turn(2, 1_250));
}
