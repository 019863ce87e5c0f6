//! Raft logs on a disk of their own.

use std::fs;

use super::client::*;
use super::members::Members;
use crate::process::kiva;

/// Name of a file of etcd's log.
const OF_ETCD: &str = "0000000000000000-0000000000000000.wal";

/// Gives the stopped member another `--wal-dir`, or none.
fn set_wal_dir(members: &mut Members, name: Option<&str>) {
    let flag = name.map(|name| format!(" --wal-dir {}", members.path(name).display()));
    let command = members.command(0);
    command.truncate(command.find(" --wal-dir").unwrap_or(command.len()));
    command.extend(flag);
}

/// Starts the member, counts the writes that it has kept, adds one, and kills it.
async fn count_and_write(members: &mut Members) -> i64 {
    members.restart();
    let etcd = members.client(0).await;
    let count = etcd.range(prefix("key")).await.count;
    etcd.put(format!("key{count}"), "").await;
    members.kill(0);
    count
}

#[tokio::test]
async fn the_logs_are_in_the_wal_dir_and_no_start_does_without_them() {
    let mut members = Members::start(1, "");
    members.kill(0);
    fs::remove_dir_all(members.path("0")).unwrap();
    set_wal_dir(&mut members, Some("wal"));
    assert_eq!(count_and_write(&mut members).await, 0);
    for log in ["0/log", "0/etcd/log"] {
        let folder = members.path(log).canonicalize().unwrap();
        assert_eq!(folder.parent(), members.path("wal").canonicalize().ok().as_deref());
    }
    // The log of an imported etcd stays beside them.
    fs::write(members.path(&format!("wal/{OF_ETCD}")), "etcd").unwrap();

    set_wal_dir(&mut members, None);
    members.assert_refused(0, "start with --wal-dir");
    set_wal_dir(&mut members, Some("wal"));
    fs::rename(members.path("0"), members.path("data-disk")).unwrap();
    members.assert_refused(0, "member/snap/db is missing");
    let [of_etcd, aside] = [&format!("wal/{OF_ETCD}"), "aside"].map(|it| members.path(it));
    fs::rename(&of_etcd, &aside).unwrap();
    members.assert_refused(0, "of another data directory");
    fs::rename(&aside, &of_etcd).unwrap();
    fs::remove_dir_all(members.path("0")).unwrap();
    fs::rename(members.path("data-disk"), members.path("0")).unwrap();

    fs::rename(members.path("wal"), members.path("moved")).unwrap();
    fs::create_dir(members.path("wal")).unwrap();
    members.assert_refused(0, "is missing: mount its disk");
    let directory = members.path("0").display().to_string();
    let recover = ["ctl", "recover", "member", "--data-dir", &directory, "--yes"];
    let unmounted = kiva(&recover);
    assert!(unmounted.stderr.contains("is missing: mount its disk"), "{unmounted:?}");
    assert_eq!(fs::read_dir(members.path("wal")).unwrap().count(), 0);

    set_wal_dir(&mut members, Some("moved"));
    assert_eq!(count_and_write(&mut members).await, 1);
    kiva(&recover).done();
    assert_eq!(count_and_write(&mut members).await, 2);
    assert_eq!(fs::read(members.path(&format!("moved/{OF_ETCD}"))).unwrap(), b"etcd");
}

#[tokio::test]
async fn logs_in_the_data_directory_stay_there() {
    let mut members = Members::start(1, "");
    assert_eq!(count_and_write(&mut members).await, 0);
    set_wal_dir(&mut members, Some("wal"));
    members.start_until_log(0, "this log stays where it is").kill();
    assert_eq!(count_and_write(&mut members).await, 1);

    // Nor do they go into etcd's folder, which may be removed.
    fs::remove_dir_all(members.path("0")).unwrap();
    set_wal_dir(&mut members, Some("0/member/wal"));
    assert_eq!(count_and_write(&mut members).await, 0);
    assert!(!members.path("0/member").exists());
}
