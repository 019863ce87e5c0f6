//! Migration from a running cluster. `compat/etcd` does it with etcd as the source.

use std::cell::Cell;

use tonic::Code;

use super::client::*;
use super::http::call;
use super::members::Members;
use crate::process::{CommandResult, kiva};

fn take_over(cluster: &Members, flags: &str) -> CommandResult {
    let line = format!("etcd takeover --endpoints http://{} {flags}", cluster.address(0));
    kiva(&Vec::from_iter(line.split_whitespace()))
}

#[track_caller]
fn assert_refused(result: CommandResult, reason: &str) {
    assert!(result.code == Some(1) && result.stderr.contains(reason), "{result:?}");
}

async fn await_revision(member: &Etcd, revision: i64) {
    let local = RangeRequest { serializable: true, ..key("any") };
    let reached = async || member.try_range(local.clone()).await.ok()?.header;
    eventually(async || reached().await.filter(|it| it.revision >= revision)).await;
}

#[tokio::test]
async fn a_takeover_under_writes_keeps_every_revision_and_lease() {
    let (source, old) = Members::one("").await;
    old.put("before", "").await;
    let mut members = Members::start(3, &format!("--follow http://{}", source.address(0)));
    let kept = old.grant(600).await;
    let revoked = old.grant(600).await;
    for (name, lease) in [("kept", kept), ("revoked", revoked)] {
        old.try_put(PutRequest { lease, ..pair(name, "") }).await.unwrap();
    }
    let [leader, follower, _] = members.roles().await;
    members.kill(leader);
    let new = members.client(follower).await;
    await_revision(&new, old.revoke(revoked).await.unwrap()).await;
    assert!(error(new.try_put(pair("early", "")).await).1.contains("follows etcd"));
    assert!(error(new.try_range(key("before")).await).1.contains("follows etcd"));

    let unused = old.grant(700).await;
    let last = Cell::new(0);
    let write = async {
        while let Ok(revision) = old.try_put(pair("busy", "")).await {
            last.set(revision);
        }
    };
    let take_over = async {
        await_revision(&new, 20).await;
        eventually(async || new.try_put(pair("/kiva/takeover", "now")).await.ok()).await
    };
    assert_eq!(tokio::join!(write, take_over).1, last.get());
    assert_eq!(error(old.try_range(key("busy")).await).0, Code::DataLoss);
    let history = async |it: &Etcd| it.watch(watch(all(), 1)).await.events_until(last.get()).await;
    assert_eq!(history(&new).await, history(&old).await);
    for (lease, ttl) in [(kept, 600), (revoked, 0), (unused, 700)] {
        assert_eq!(new.renew(lease).await.unwrap(), ttl);
    }
    members.restart();
    assert!(members.client(leader).await.insist("later").await > last.get());
    assert_eq!(keys(&new.range(all()).await.kvs), ["before", "busy", "kept", "later"]);
}

#[tokio::test]
async fn a_cluster_that_lacks_revisions_takes_over_only_by_force() {
    let (source, old) = Members::one("").await;
    let copied = old.put("copied", "").await;
    let mut members = Members::start(1, &format!("--follow http://{}", source.address(0)));
    members.kill(0);
    old.put("lost", "").await;
    old.compact(old.put("lost", "").await).await;
    members.restart();
    let new = members.client(0).await;
    assert!(error(new.try_put(pair("/kiva/takeover", "now")).await).1.contains("has compacted"));
    old.put("unfenced", "").await;
    assert_eq!(new.put("/kiva/takeover", "force").await, copied);
    assert_eq!(keys(&new.range(all()).await.kvs), ["copied"]);
}

#[tokio::test]
async fn the_command_rehearses_asks_and_refuses_once_the_source_has_moved_on() {
    let (source, old) = Members::one("").await;
    old.put("copied", "").await;
    // The value of a flag is no subcommand.
    let follow = format!("--follow http://{} --initial-cluster-token takeover", source.address(0));
    let (members, new) = Members::one(&follow).await;
    let plan = take_over(&members, "--check").done();
    let keys = plan.lines().find_map(|line| line.strip_prefix("keys"));
    assert!(keys.is_some_and(|it| it.trim_start().starts_with("1 ")), "{plan}");
    assert_refused(take_over(&members, ""), "--yes");
    assert_refused(take_over(&source, "--yes"), "not created with --follow");
    let last = old.put("unfenced", "").await;
    assert!(error(new.try_put(pair("early", "")).await).1.contains("follows etcd"));

    let done = take_over(&members, "--yes").done();
    assert!(done.contains(&format!("taken over at revision {last}")), "{done}");
    assert!(done.contains("paused for") && done.contains("still answers reads"), "{done}");
    assert_eq!(error(old.try_put(pair("late", "")).await).0, Code::DataLoss);
    assert_eq!(new.put("served", "").await, last + 1);
    assert!(take_over(&members, "--yes").done().contains("taken over before"));

    let fence = old.maintenance().alarm(AlarmRequest::default()).await.unwrap().into_inner();
    let AlarmMember { member_id, alarm } = fence.alarms[0];
    let action = alarm_request::AlarmAction::Deactivate.into();
    old.maintenance().alarm(AlarmRequest { action, member_id, alarm }).await.unwrap();
    old.put("stayed", "").await;
    assert_refused(take_over(&members, "--yes"), "has moved on");
    assert!(error(new.try_put(pair("/kiva/takeover", "now")).await).1.contains("has moved on"));
}

#[tokio::test]
async fn a_replaced_source_stops_the_following_visibly() {
    let (mut source, old) = Members::one("").await;
    old.put("copied", "").await;
    let (members, new) = Members::one(&format!("--follow http://{}", source.address(0))).await;
    await_revision(&new, old.put("followed", "").await).await;
    source.kill(0);
    assert_refused(take_over(&members, "--yes"), "--force");
    std::fs::remove_dir_all(source.directory.path().join("0")).unwrap();
    source.restart();
    let stop = eventually(async || new.status().await.errors.pop()).await;
    assert!(stop.contains("stopped following for good, because etcd was replaced"), "{stop}");
    assert!(call(&members.address(0), "GET /health", "").1.to_string().contains(&stop));
    assert_refused(take_over(&members, "--check"), &stop);
    assert!(take_over(&members, "--force --yes").done().contains("accepts writes"));
    assert_eq!(keys(&new.range(all()).await.kvs), ["copied", "followed"]);
}

fn all() -> RangeRequest {
    RangeRequest { range_end: vec![0].into(), ..key([0]) }
}

#[tokio::test]
async fn a_cluster_that_never_followed_refuses_the_takeover() {
    let (source, _) = Members::one("").await;
    let (mut members, _) = Members::one("").await;
    members.kill(0);
    members.command(0).push_str(&format!(" --follow http://{}", source.address(0)));
    members.start_one(0);
    let new = members.client(0).await;
    new.insist("serves").await;
    for value in ["now", "force"] {
        let (_, message) = error(new.try_put(pair("/kiva/takeover", value)).await);
        assert!(message.contains("not created with --follow"), "{message}");
    }
    assert_eq!(new.range(key("/kiva/takeover")).await.count, 0);
}
