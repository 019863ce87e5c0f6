//! Recovery from the last member, and from snapshots. `compat/etcd` does it with etcd's tools.

use std::fs;

use kiva_proto::etcdserverpb::MemberAddRequest;

use super::client::{eventually, key};
use super::members::Members;
use crate::monitoring::get;
use crate::process::kiva;

async fn the_last_member_continues_alone(mut members: Members) {
    let written = members.client(0).await.insist("kept").await;
    // A linearizable read brings the survivor up to date.
    eventually(async || members.client(2).await.try_range(key("kept")).await.ok()).await;
    let directory = format!("{}/2", members.directory.path().display());
    let recover = ["ctl", "recover", "member", "--data-dir", &directory, "--yes"];
    let running = kiva(&recover);
    assert!(running.stderr.contains("is in use"), "{running:?}");
    members.kill(2);
    let outvoted = kiva(&recover);
    assert!(outvoted.stderr.contains("member m0 is running"), "{outvoted:?}");
    for at in 0..2 {
        members.kill(at);
    }

    let shown = kiva(&recover).done();
    assert!(shown.contains("members to remove for good: m0, m1"), "{shown}");
    // A repetition does no harm.
    kiva(&recover).done();
    members.start_one(2);
    let survivor = members.client(2).await;
    assert!(survivor.insist("new").await > written);
    assert_eq!(survivor.range(key("kept")).await.count, 1);
    let listed = survivor.cluster().member_list(super::client::MemberListRequest::default()).await;
    assert_eq!(
        Vec::from_iter(listed.unwrap().into_inner().members.iter().map(|it| &it.name)),
        ["m2"]
    );
}

#[tokio::test]
async fn the_last_member_of_kiva_etcd_continues_alone() {
    the_last_member_continues_alone(Members::start(3, "")).await;
}

#[tokio::test]
async fn the_last_member_of_the_scheduler_continues_alone() {
    the_last_member_continues_alone(Members::schedulers(3)).await;
}

#[tokio::test]
async fn the_newest_data_of_any_member_starts_the_cluster_and_none_is_ignored() {
    let mut members = Members::start(3, "");
    let etcd = members.client(0).await;
    let root = members.directory.path().to_owned();
    let place = |at: usize, snapshot: &[u8]| {
        fs::create_dir_all(root.join(format!("{at}/member/snap"))).unwrap();
        fs::write(root.join(format!("{at}/member/snap/db")), snapshot).unwrap();
    };
    let wipe = |at: usize| fs::remove_dir_all(root.join(at.to_string())).unwrap();
    etcd.insist("older").await;
    let older = etcd.snapshot().await;
    etcd.insist("newer").await;
    let newer = etcd.snapshot().await;

    members.kill(2);
    let command = members.command(2).clone();
    let refusal = || kiva(&Vec::from_iter(command.split_whitespace())).stderr;
    place(2, &newer);
    assert!(refusal().contains("`member` has changed"));
    wipe(2);
    place(2, &newer);
    assert!(refusal().contains("stop all members first"));

    for at in 0..2 {
        members.kill(at);
    }
    for at in 0..2 {
        wipe(at);
    }
    place(1, &older);
    members.restart();
    members.client(2).await.insist("newest").await;
    eventually(async || members.client(2).await.try_range(key("newest")).await.ok()).await;

    for at in 0..3 {
        members.kill(at);
    }
    members.command(2).push_str(" --force-new-cluster");
    members.start_one(2);
    for name in ["older", "newer", "newest"] {
        assert_eq!(members.client(2).await.range(key(name)).await.count, 1, "{name}");
    }
}

#[tokio::test]
async fn a_recovered_learner_is_a_voter() {
    let (mut members, etcd) = Members::one("").await;
    let [first, second] = [1, 2].map(|at| MemberAddRequest {
        peer_ur_ls: vec![format!("http://{}", members.peer_address(at))],
        is_learner: true,
    });
    eventually(async || etcd.cluster().member_add(first.clone()).await.ok()).await;
    members.join();
    members.kill(1);
    members.kill(0);
    members.command(1).push_str(" --force-new-cluster");
    members.start_one(1);
    eventually(async || (get(&members.address(1), "/readyz").0 == 200).then_some(())).await;
    let etcd = members.client(1).await;
    eventually(async || etcd.cluster().member_add(second.clone()).await.ok()).await;
}
