//! Recovery of the last member, with both of its groups.

use super::client::{eventually, key};
use super::members::Members;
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
    (0..2).for_each(|at| members.kill(at));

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
