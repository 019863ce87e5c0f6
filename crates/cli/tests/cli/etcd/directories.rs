//! Members that start on a wrong directory: an older copy, or an empty one.

use std::fs;
use std::path::Path;
use std::process::Command;

use kiva_proto::kivapb::meeting_client::MeetingClient;
use kiva_proto::kivapb::{CheckMemberRequest, MemberClaim};
use rustix::process::Signal;

use super::client::*;
use super::members::Members;
use crate::process::{Server, kiva};

const OLDER_COPY: &str = "the directory is an older copy";
const SECOND_CLUSTER: &str = "would start a second cluster";

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-R").args([from, to]).status().unwrap().success());
}

/// Returns the generation of the member with these ids, as the member at `witness` knows it.
async fn generation(members: &Members, witness: usize, ids: ResponseHeader) -> u64 {
    let channel = Etcd::connect(&members.peer_address(witness)).await.channel;
    let ResponseHeader { cluster_id, member_id, .. } = ids;
    let claim = MemberClaim { cluster_id, sender_id: member_id, member_id, ..Default::default() };
    let request = CheckMemberRequest { claim: Some(claim) };
    let answer = MeetingClient::new(channel).check_member(request).await.unwrap();
    answer.into_inner().claim.unwrap().generation
}

/// Copies the directory of member 2 to `copy`, and lets it run on until member 0 knows that.
async fn outdate_a_copy(members: &mut Members) {
    let ids = members.client(2).await.status().await.header.unwrap();
    members.kill(2);
    copy(&members.path("2"), &members.path("copy"));
    // The copy may be one generation ahead of the list, and each start adds one.
    for _ in 0..3 {
        let known = generation(members, 0, ids).await;
        members.start_one(2);
        eventually(async || (generation(members, 0, ids).await > known).then_some(())).await;
        members.take(2).signal(Signal::TERM);
    }
    fs::rename(members.path("2"), members.path("latest")).unwrap();
}

#[tokio::test]
async fn an_older_copy_is_refused_before_it_takes_part() {
    let mut members = Members::start(3, "");
    outdate_a_copy(&mut members).await;
    copy(&members.path("copy"), &members.path("2"));
    assert_eq!(members.assert_refused(2, OLDER_COPY).stdout, "");

    // Without a witness it starts, and is stopped by the first one.
    for at in 0..2 {
        members.take(at).signal(Signal::TERM);
    }
    let alone = members.start_until_log(2, "unreachable");
    let witness = members.start_until_log(0, "waiting for members on older copies");
    let stopped = alone.wait();
    assert!(stopped.status.code() == Some(1) && stopped.stderr.contains(OLDER_COPY));
    witness.kill();
    members.assert_refused(2, OLDER_COPY);

    // A recovery continues from it on purpose.
    let command = members.command(2).clone();
    members.command(2).push_str(" --force-new-cluster");
    members.start_one(2);
    members.client(2).await.insist("recovered").await;
    members.kill(2);

    // The mistake has cost the right directory nothing.
    *members.command(2) = command;
    fs::remove_dir_all(members.path("2")).unwrap();
    fs::rename(members.path("latest"), members.path("2")).unwrap();
    members.restart();
    members.client(2).await.insist("back").await;
}

#[tokio::test]
async fn a_lone_founder_without_its_disk_is_refused_until_it_joins() {
    let (mut members, etcd) = Members::one("").await;
    etcd.put("kept", "").await;
    for at in 1..3 {
        let peer_ur_ls = vec![format!("http://{}", members.peer_address(at))];
        let request = MemberAddRequest { peer_ur_ls, is_learner: false };
        eventually(async || etcd.cluster().member_add(request.clone()).await.ok()).await;
        members.join();
    }
    members.kill(0);
    fs::remove_dir_all(members.path("0")).unwrap();
    members.assert_refused(0, SECOND_CLUSTER);
    members.send(&[1, 2], Signal::STOP);
    assert_eq!(members.assert_refused(0, SECOND_CLUSTER).stdout, "", "without a witness, too");
    members.send(&[1, 2], Signal::CONT);

    fs::remove_dir_all(members.path("0")).unwrap();
    let other = format!(",m1=http://{}", members.peer_address(1));
    *members.command(0) = members.command(0).trim_end().to_owned() + &other;
    members.start_one(0);
    assert_eq!(members.client(0).await.range(key("kept")).await.count, 1);
}

#[test]
fn a_lone_scheduler_without_its_disk_is_refused_by_its_stores() {
    let mut members = Members::schedulers(1);
    let line = format!(
        "store --data-dir {} --schedulers {} --addr 127.0.0.1:0 --status-addr 127.0.0.1:0",
        members.path("store").display(),
        members.address(0)
    );
    let _store = Server::start(&Vec::from_iter(line.split_whitespace()));
    let raw = |members: &Members, words: &[&str]| {
        kiva(&[&["ctl", "--schedulers", &members.address(0), "raw"], words].concat()).done()
    };
    raw(&members, &["put", "key", "kept"]);
    members.kill(0);
    fs::rename(members.path("0"), members.path("disk")).unwrap();
    members.assert_refused(0, SECOND_CLUSTER);

    fs::remove_dir_all(members.path("0")).unwrap();
    fs::rename(members.path("disk"), members.path("0")).unwrap();
    members.restart();
    assert!(raw(&members, &["get", "key"]).contains("kept"));
}
