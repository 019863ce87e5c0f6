//! Starts on the directories of a stopped etcd, written here. `compat/etcd` has real ones.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crc::{CRC_32_ISCSI, Crc};
use prost::encoding::{bytes, uint64};

use super::client::{MemberListRequest, key};
use super::members::Members;
use crate::process::kiva;

const WAL_FILE: &str = "0000000000000000-0000000000000000.wal";

/// Encodes a message from its numeric fields and its fields of bytes, each with its tag.
fn message(numbers: &[(u32, u64)], strings: &[(u32, &[u8])]) -> Vec<u8> {
    let mut message = Vec::new();
    for (tag, number) in numbers {
        uint64::encode(*tag, number, &mut message);
    }
    for (tag, string) in strings {
        bytes::encode(*tag, &string.to_vec(), &mut message);
    }
    message
}

/// Returns the log of the member `own` in a cluster that has grown to `count` members, and has then
/// committed `extra` entries without a revision.
fn log(members: &Members, own: usize, count: usize, extra: usize) -> Vec<u8> {
    let mut entries = Vec::new();
    for at in 0..count {
        let id = at as u64 + 1;
        let added = format!(r#"{{"peerURLs":["http://{}"]}}"#, members.peer_address(at));
        entries.push((1, message(&[(3, id)], &[(4, added.as_bytes())])));
        let path = format!("/0/members/{id}/attributes");
        let name = format!(r#"{{"name":"m{at}"}}"#);
        entries.push((0, message(&[], &[(2, b"PUT"), (3, path.as_bytes()), (4, name.as_bytes())])));
    }
    entries.extend(vec![(0, Vec::new()); extra]);
    // The records are the ids, the entries, and the commit index.
    let mut records = vec![(1, message(&[(1, own as u64 + 1), (2, 77)], &[]))];
    for (index, (kind, data)) in (1..).zip(&entries) {
        records.push((2, message(&[(1, *kind), (3, index)], &[(4, data)])));
    }
    records.push((3, message(&[(3, entries.len() as u64)], &[])));
    let crc = Crc::<u32>::new(&CRC_32_ISCSI);
    let mut checksum = crc.digest();
    let mut file = Vec::new();
    for (kind, data) in records {
        checksum.update(&data);
        let record = message(&[(1, kind), (2, checksum.clone().finalize().into())], &[(3, &data)]);
        file.extend((record.len() as u64).to_le_bytes());
        file.extend(record);
    }
    file
}

/// Replaces the directory of a stopped member by one of etcd, and returns its folder `member`.
fn place(members: &Members, at: usize, snapshot: &[u8], log: &[u8]) -> PathBuf {
    let directory = members.directory.path().join(at.to_string());
    fs::remove_dir_all(&directory).unwrap();
    let folder = directory.join("member");
    fs::create_dir_all(folder.join("snap")).unwrap();
    fs::create_dir_all(folder.join("wal")).unwrap();
    // A database has no checksum.
    fs::write(folder.join("snap/db"), &snapshot[..snapshot.len() - 32]).unwrap();
    fs::write(folder.join("wal").join(WAL_FILE), log).unwrap();
    folder
}

#[tokio::test]
async fn members_that_have_joined_etcd_form_one_cluster_with_the_last_entries() {
    let mut members = Members::start(3, "");
    let etcd = members.client(0).await;
    etcd.insist("kept").await;
    let older = etcd.snapshot().await;
    let lease = etcd.grant(600).await;
    let newer = etcd.snapshot().await;
    for at in 0..3 {
        members.kill(at);
    }
    for (at, snapshot, extra) in [(0, &older, 0), (1, &older, 0), (2, &newer, 1)] {
        place(&members, at, snapshot, &log(&members, at, 3, extra));
    }
    // etcd ignores these flags once it has data, so they are those of its first start.
    let alone = format!(" --initial-cluster m0=http://{}", members.peer_address(0));
    members.command(0).push_str(&alone);
    members.command(2).push_str(" --initial-cluster-state existing");
    members.command(1).push_str(" --initial-advertise-peer-urls http://127.0.0.1:1");

    for start in ["first", "second"] {
        members.restart();
        for at in 0..3 {
            members.client(at).await.insist(start).await;
        }
        let etcd = members.client(1).await;
        assert_eq!(etcd.range(key(start)).await.kvs[0].version, 3);
        assert_eq!(etcd.range(key("kept")).await.count, 1);
        assert_eq!(etcd.renew(lease).await.unwrap(), 600);
        let listed = etcd.cluster().member_list(MemberListRequest::default()).await.unwrap();
        let mut urls = Vec::from_iter(listed.get_ref().members.iter().map(|it| &it.peer_ur_ls[0]));
        urls.sort();
        assert_eq!(
            urls,
            [0, 1, 2].map(|at| format!("http://{}", members.peer_address(at))).each_ref()
        );
        for at in 0..3 {
            members.kill(at);
        }
    }
}

#[tokio::test]
async fn wrong_flags_for_a_directory_of_etcd_are_refused_and_the_right_ones_start_it() {
    let (mut members, etcd) = Members::one("").await;
    etcd.put("kept", "").await;
    let snapshot = etcd.snapshot().await;
    members.kill(0);
    let command = members.command(0).clone();
    let assert_refused = |flags: &str, reason: &str| {
        let refused = kiva(&Vec::from_iter(format!("{command} {flags}").split_whitespace()));
        assert!(refused.code != Some(0) && refused.stderr.contains(reason), "{refused:?}");
    };

    place(&members, 0, &snapshot, &log(&members, 1, 2, 0));
    assert_refused("", r#"the directory is that of etcd's member "m1""#);
    let folder = place(&members, 0, &snapshot, &log(&members, 0, 1, 0));
    let pair = "--initial-cluster x=http://127.0.0.1:1,y=http://127.0.0.1:2";
    assert_refused(&format!("--name x {pair}"), r#"etcd's member "m0""#);

    let wal = members.directory.path().join("wal");
    let wal_dir = format!("--wal-dir {}", wal.display());
    fs::create_dir(&wal).unwrap();
    fs::copy(folder.join("wal").join(WAL_FILE), wal.join(WAL_FILE)).unwrap();
    assert_refused(&wal_dir, "both --wal-dir and member/wal");
    fs::remove_dir_all(folder.join("wal")).unwrap();
    assert_refused("", "etcd's log is missing");
    assert_refused(&format!("{wal_dir} --data-dir {}/wrong", wal.display()), "check --data-dir");

    // A single member may take another name.
    let alone = format!("x=http://{}", members.peer_address(0));
    members.command(0).push_str(&format!(" {wal_dir} --name x --initial-cluster {alone}"));
    members.start_one(0);
    assert_eq!(members.client(0).await.range(key("kept")).await.count, 1);
}

#[tokio::test]
async fn a_folder_that_is_restored_after_an_import_by_flag_is_not_ignored() {
    let (mut members, etcd) = Members::one("").await;
    let empty = etcd.snapshot().await;
    etcd.put("later", "").await;
    let snapshot = etcd.snapshot().await;
    members.kill(0);
    let plain = members.command(0).clone();
    let folder = place(&members, 0, &snapshot, b"damaged");
    let database = folder.join("snap/db");
    let with_flag = format!("{plain} --restore-from {} --skip-hash-check", database.display());
    for command in [&with_flag, &plain, &with_flag] {
        *members.command(0) = command.clone();
        members.start_one(0);
        assert_eq!(members.client(0).await.range(key("later")).await.count, 1);
        members.kill(0);
    }

    fs::write(&database, &empty[..empty.len() - 32]).unwrap();
    fs::write(folder.join("wal").join(WAL_FILE), log(&members, 0, 1, 0)).unwrap();
    let restored = fs::File::open(&database).unwrap();
    let later = restored.metadata().unwrap().modified().unwrap() + Duration::from_secs(60);
    restored.set_modified(later).unwrap();
    let assert_refused = |command: &str| {
        let refused = kiva(&Vec::from_iter(command.split_whitespace()));
        assert!(refused.code == Some(1) && refused.stderr.contains("`member`"), "{refused:?}");
    };
    assert_refused(&plain);
    assert_refused(&with_flag);
    // Release 0.4 has recorded nothing about the folder.
    fs::remove_file(folder.with_file_name("passed-over")).unwrap();
    assert_refused(&plain);
}
