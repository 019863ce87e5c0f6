//! Background work that meets unreadable data.

use super::*;
use crate::records::{LATEST, META};

#[test]
fn an_unreadable_key_delays_only_the_expiry_of_its_own_lease() {
    let mut test = TestMember::start(Options::default());
    test.grant(1, "a");
    test.grant(2, "b");
    test.data.set_unreadable(Some((LATEST, KeyRange::prefix("a"))));
    for _ in 0..40 {
        test.clock.advance(TICK);
        test.execute(&INTERNAL, Op::LeaseLeases(Default::default())).unwrap();
    }
    test.data.set_unreadable(None);
    assert_eq!(test.keys_after(0), ["a"]);
    assert!(test.keys_after(11).is_empty());
}

#[test]
fn unreadable_history_fails_no_write_and_is_swept_later() {
    let mut test = TestMember::start(Options::default());
    let swept = |test: &TestMember| test.member.local_view().unwrap().state.swept;
    test.grant(1, "a");
    test.grant(2, "a");
    test.data.set_unreadable(Some((META, KeyRange::prefix("c"))));
    test.execute(&INTERNAL, Op::Compact(3)).unwrap();
    test.grant(3, "b");
    assert!(swept(&test) < 3);
    test.data.set_unreadable(None);
    test.keys_after(11);
    assert_eq!(swept(&test), 3);
}
