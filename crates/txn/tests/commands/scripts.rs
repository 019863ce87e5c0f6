//! Runs the scripts in `tests/scripts`, one directory for each topic. The script runner documents
//! their commands.

use std::path::Path;

use crate::support;

#[test]
fn scripts() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    kiva_testkit::script::run_directory(&directory, support::runner::Runner::new);
}

/// Returns the test of one script. It never updates the file, which would record a seeded bug.
fn script(name: &str) -> impl Fn() + use<> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(name);
    let recorded = std::fs::read_to_string(path).expect("the script exists");
    move || {
        let output = goldenscript::generate(&mut support::runner::Runner::new(), &recorded);
        assert_eq!(output.as_ref().ok(), Some(&recorded));
    }
}

kiva_testkit::witnesses! {
    TxnFlaw::PrewriteAfterRollback => script("prewrite/after_rollback"),
    TxnFlaw::PrewriteIgnoresConflict => script("prewrite/conflict"),
    TxnFlaw::ReadIgnoresLock => script("get/locked"),
    TxnFlaw::CommitBelowMinCommitTs => script("commit/refused"),
    TxnFlaw::PushedMinCommitTsNotSaved => script("check_status/push"),
    TxnFlaw::CheckedSecondaryNotRolledBack => script("check_secondaries/all"),
    TxnFlaw::AsyncCommitExpiresOnPrimary => script("check_status/async_and_pessimistic"),
    TxnFlaw::CommitTsIgnoresMaxTs => script("prewrite/one_phase"),
    TxnFlaw::RepeatedCommitReturnsNewTs => script("commit/basics"),
    TxnFlaw::PessimisticLockIgnoresConflict => script("pessimistic_lock/basics"),
    TxnFlaw::PrewriteIgnoresLostLock => script("prewrite/pessimistic"),
    TxnFlaw::LateLockStays => script("resolve/late_lock"),
}
