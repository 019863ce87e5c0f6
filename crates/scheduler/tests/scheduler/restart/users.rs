//! Users and roles across failovers and recoveries.

use kiva_auth::AuthChange;
use kiva_base::Clock;
use kiva_scheduler::recovery::records_of_last_member;
use kiva_scheduler::state::{self, load_known_policy, policy_copy_record};

use super::*;

fn add_user(test: &TestScheduler, user: &str) -> u64 {
    done(test.scheduler.change_auth(AuthChange::AddUser { user: user.into() }, None)).unwrap()
}

#[test]
fn a_deposed_leader_gives_no_node_its_users() {
    let test = TestScheduler::new();
    add_user(&test, "ann");
    assert!(done(test.scheduler.policy_for(None)).unwrap().is_some());
    test.scheduler.close();
    assert!(done(test.scheduler.policy_for(None)).is_err());
}

#[test]
fn a_recovery_keeps_the_users_that_the_survivor_has_confirmed_but_not_applied() {
    let mut test = TestScheduler::new();
    add_user(&test, "ann");
    let removal = AuthChange::RemoveUser { user: "ann".into() };
    let confirmed = test.scheduler.auth_policy().changed(removal).unwrap();
    test.engine.write(&policy_copy_record(&confirmed)).unwrap();

    let view = test.engine.snapshot();
    let state = state::load(&*view).unwrap().unwrap();
    let users = load_known_policy(&*view).unwrap();
    let survivor = StoreId::new(1).unwrap();
    let records = records_of_last_member(&state, users, survivor, test.clock.wall_ms());
    test.engine.write(&records).unwrap();
    test.crash(u8::MAX);
    let recovered = test.scheduler.auth_policy();
    assert!(recovered.users.is_empty() && recovered.version > confirmed.version + 1_000);
}

kiva_testkit::witnesses! {
    SchedulerFlaw::PolicyWithoutLease => a_deposed_leader_gives_no_node_its_users,
}
