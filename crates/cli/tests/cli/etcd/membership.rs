//! Rules of the member list. `compat/etcd` compares them with those of etcd.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;

use super::client::*;
use super::members::Members;
use crate::process::kiva;

/// Lines of etcd's log that the start script of Bitnami's image waits for.
const STILL_A_MEMBER: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";

#[tokio::test]
async fn stored_urls_stay_and_need_not_be_reachable_from_their_member() {
    let (mut members, etcd) = Members::one("").await;
    let list = async |etcd: &Etcd| {
        let listed = etcd.cluster().member_list(MemberListRequest { linearizable: true }).await;
        Vec::from_iter(listed.unwrap().into_inner().members.into_iter().map(|it| it.peer_ur_ls))
    };
    let [own, first, second] = [0, 7, 8].map(|at| format!("http://{}", members.peer_address(at)));
    members.kill(0);
    let original = members.command(0).clone();
    *members.command(0) = original.replace(&format!("{own} --initial-cluster m0={own}"), &first);
    members.restart();
    eventually(async || etcd.try_range(key("any")).await.ok()).await;
    assert_eq!(list(&etcd).await, [[own]]);

    let update = MemberUpdateRequest { id: 1, peer_ur_ls: vec![second, first] };
    etcd.cluster().member_update(update.clone()).await.unwrap();
    members.kill(0);
    *members.command(0) = original.replace("--name m0", "--name renamed");
    members.restart();
    assert_eq!(list(&members.client(0).await).await, [update.peer_ur_ls]);
}

#[tokio::test]
async fn a_removed_member_ends_cleanly_and_does_not_start_again() {
    let mut members = Members::start(3, "");
    let etcd = members.client(0).await;
    let mut ids = Vec::new();
    for at in 0..3 {
        ids.push(members.client(at).await.status().await.header.unwrap().member_id);
    }
    let remove = async |id| {
        eventually(async || etcd.cluster().member_remove(MemberRemoveRequest { id }).await.ok())
            .await
    };
    members.kill(2);
    members.start_until_log(2, STILL_A_MEMBER).kill();
    remove(ids[2]).await;
    let log = members.assert_refused(2, REMOVED).stderr;
    assert!(!log.contains(STILL_A_MEMBER), "it was removed while it was down: {log}");

    remove(ids[1]).await;
    let stopped = members.take(1).wait();
    assert!(stopped.status.success() && stopped.stderr.contains(REMOVED), "{}", stopped.stderr);
    // Its directory knows, also if no other member answers.
    members.kill(0);
    members.assert_refused(1, REMOVED);
}

/// The command in etcd's release notes, except that it listens on one interface.
#[tokio::test]
async fn a_member_may_advertise_the_wildcard_address() {
    let directory = tempfile::tempdir().unwrap();
    let line = format!(
        "etcd --name s1 --data-dir {} --listen-client-urls http://127.0.0.1:0 \
         --advertise-client-urls http://0.0.0.0:2379 --listen-peer-urls http://127.0.0.1:0 \
         --initial-advertise-peer-urls http://0.0.0.0:0 --initial-cluster s1=http://0.0.0.0:0 \
         --initial-cluster-token tkn --initial-cluster-state new --log-level info --logger zap",
        directory.path().display()
    );
    let words = Vec::from_iter(line.split_whitespace());
    let wrong = kiva(&[&words[..], &["--name", "s2"]].concat());
    assert!(
        wrong.stderr.contains("--initial-cluster names s1, but this member is s2"),
        "{wrong:?}"
    );
    let server = crate::process::Server::start(&words);
    assert_eq!(Etcd::connect(&server.address).await.put("key", "value").await, 2);
}

#[test]
fn initial_members_say_whom_they_wait_for() {
    let mut members = Members::start(3, "");
    for at in 0..3 {
        members.kill(at);
        fs::remove_dir_all(members.path(&at.to_string())).unwrap();
    }
    let absent = format!("waits_for=\"m2: {} refuses connections", members.peer_address(2));
    let first = members.start_until_log(0, "waiting for all initial members");
    let _second = members.start_until_log(1, &absent);
    first.wait_for_log(&absent);
}

#[test]
fn a_member_that_is_added_to_etcd_ends_and_names_the_way_to_migrate() {
    let etcd = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = etcd.local_addr().unwrap();
    // Answers like the peer port of etcd, which does not close the connection.
    #[expect(clippy::disallowed_methods, reason = "a stand-in for another process")]
    thread::spawn(move || {
        let mut open = Vec::new();
        for mut stream in etcd.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let (status, body) = match head.first() {
                Some(line) if line.starts_with("GET /version") => {
                    ("200 OK", r#"{"etcdserver":"3.6.5","etcdcluster":"3.6.0"}"#)
                }
                _ => ("404 Not Found", ""),
            };
            let length = body.len();
            let _ = write!(stream, "HTTP/1.0 {status}\r\nContent-Length: {length}\r\n\r\n{body}");
            open.push(stream);
        }
    });
    let directory = tempfile::tempdir().unwrap();
    let line = format!(
        "etcd --name new --data-dir {} --listen-client-urls http://127.0.0.1:0 \
         --listen-peer-urls http://127.0.0.1:0 --initial-cluster-state existing \
         --initial-cluster old=http://{address},new=http://127.0.0.1:0",
        directory.path().display()
    );
    let result = kiva(&Vec::from_iter(line.split_whitespace()));
    assert!(result.code == Some(1) && result.stderr.contains("--follow"), "{result:?}");
}
