//! `kiva ctl upgrade` on members of `kiva etcd`.

use super::client::*;
use super::members::Members;
use crate::process::{CommandResult, kiva};

fn upgrade(address: &str, words: &[&str]) -> CommandResult {
    kiva(&[&["ctl", "--schedulers", address, "upgrade"], words].concat())
}

/// Repeats the check until it passes, and returns its table.
async fn passed_check(address: &str) -> String {
    let attempt = async || Some(upgrade(address, &["check"])).filter(|it| it.code == Some(0));
    eventually(attempt).await.stdout
}

#[tokio::test]
async fn the_check_of_kiva_etcd_passes_only_while_all_members_are_up() {
    let mut members = Members::start(3, "");
    let peer = members.peer_address(0);
    passed_check(&peer).await;
    members.kill(2);
    // The check may fail for the lag of the member before its silence is known.
    let attempt = async || Some(upgrade(&peer, &["check"]));
    let is_down = |it: &CommandResult| it.stdout.contains("down: member");
    assert_eq!(eventually(async || attempt().await.filter(is_down)).await.code, Some(1));
    members.restart();
    let table = passed_check(&peer).await;
    assert!(!table.contains("stores") && !table.contains("warning"), "{table}");
    let shown = upgrade(&peer, &["status"]).done();
    assert!(shown.contains(&members.peer_address(2)), "{shown}");
    assert!(upgrade(&peer, &["finish"]).done().contains("up to date"));

    let mistaken = upgrade(&members.address(0), &["check", "--timeout", "2"]);
    assert!(mistaken.stderr.contains("its peer addresses"), "{mistaken:?}");
    // A peer port that is slow to answer, as during an election, is still the right one.
    for at in 1..3 {
        members.kill(at);
    }
    let attempt = async || Some(upgrade(&peer, &["check", "--timeout", "3"]));
    let leaderless = eventually(async || attempt().await.filter(|it| it.code == Some(3))).await;
    assert!(!leaderless.stderr.contains("not a scheduler"), "{leaderless:?}");
}

#[tokio::test]
async fn a_learner_of_kiva_etcd_neither_fails_the_check_nor_counts_for_the_majority() {
    let mut members = Members::start(2, "");
    let peer_ur_ls = vec![format!("http://{}", members.peer_address(2))];
    let learner = MemberAddRequest { peer_ur_ls, is_learner: true };
    members.client(0).await.cluster().member_add(learner).await.unwrap();
    members.join();
    let table = passed_check(&members.peer_address(0)).await;
    assert!(table.contains("no vote: member 3") && table.contains("fewer than 3"), "{table}");
}
