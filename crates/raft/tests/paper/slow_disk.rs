//! Elections that take longer than the election timeout, which Raft §5.6 rules out by assumption.

use kiva_raft::RoleName;

use crate::support::group::Group;

/// Returns the ticks until two of three voters have committed an entry of a new leader. A sync of
/// one of them takes `sync_ticks`.
fn ticks_to_recover(sync_ticks: usize) -> Option<usize> {
    let mut group = Group::led(3, |_| {});
    let committed = group.commit(2);
    group.isolate(1);
    let mut syncing = 0;
    (0..1_000).find(|tick| {
        if tick % sync_ticks == 0 {
            group.sync(3, syncing);
            syncing = group.peer(3).writes.len();
        }
        group.sync(2, usize::MAX);
        for number in [2, 3] {
            group.tick(number, 1);
            while group.ready(number) {}
        }
        group.deliver(|_| true);
        (2..=3).any(|it| group.role(it) == RoleName::Leader && group.commit(it) > committed)
    })
}

#[test]
fn a_majority_with_a_slow_disk_elects_a_leader() {
    for sync_ticks in 1..=20 {
        let ticks = ticks_to_recover(sync_ticks);
        assert!(ticks.is_some_and(|it| it <= 30 + 10 * sync_ticks), "{sync_ticks}: {ticks:?}");
    }
}
