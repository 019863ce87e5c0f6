//! Damaged files of members.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use kiva_engine::tree::TreeEngine;
use kiva_proto::etcdserverpb::{DefragmentRequest, PutRequest, RangeRequest};
use rustix::process::Signal;

use super::client::*;
use super::members::Members;
use crate::aging::logs::{flip, has_copied_directories, position_of, record_of};
use crate::aging::{KEYS, files_by_size, flip_bit, value};
use crate::monitoring::{self, scrape};
use crate::process::kiva;

/// Writes large values, and returns the blob file in which each member has them.
async fn fill(members: &Members, count: usize, lease: i64) -> Vec<PathBuf> {
    let pairs =
        (0..KEYS).map(|it| put(PutRequest { lease, ..pair(format!("k{it:02}"), value(it)) }));
    members.client(0).await.txn(all_of(pairs)).await;
    let mut files = Vec::new();
    for at in 0..count {
        let etcd = members.client(at).await;
        etcd.revision().await;
        etcd.maintenance().defragment(DefragmentRequest {}).await.unwrap();
        let all = std::fs::read_dir(members.path(&format!("{at}/etcd/data/tree/tables"))).unwrap();
        let size = |file: &PathBuf| file.metadata().map_or(0, |it| it.len());
        files.extend(all.map(|it| it.unwrap().path()).max_by_key(size));
    }
    files
}

/// Does the same with a lease, which then runs out.
async fn fill_leased(members: &Members, count: usize, etcd: &Etcd) -> Vec<PathBuf> {
    let lease = etcd.grant(8).await;
    let renewals = eventually(async || etcd.renew(lease).await.ok().and(None::<()>));
    tokio::select! {
        files = fill(members, count, lease) => files,
        () = renewals => unreachable!(),
    }
}

#[tokio::test]
async fn a_damaged_leader_heals_and_its_leases_expire() {
    let members = Members::start(3, "");
    let [leader, ..] = members.roles().await;
    let etcd = members.client(leader).await;
    let files = fill_leased(&members, 3, &etcd).await;
    flip_bit(&files[leader], 20);

    // Nothing reads the value before the expiry does.
    let count = RangeRequest { count_only: true, ..key("k00") };
    eventually(async || etcd.try_range(count.clone()).await.ok().filter(|it| it.count == 0)).await;
    let address = members.address(leader);
    assert!(scrape(&address)["kiva_engine_damaged_files_total"] > 0.0);
    eventually(async || (monitoring::get(&address, "/health").0 == 200).then_some(())).await;
    let before = etcd.range(RangeRequest { revision: 2, ..key("k20") }).await;
    assert!(before.kvs[0].value == value(20));
    etcd.snapshot().await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_leader_with_a_bad_sector_heals_and_its_leases_expire() {
    let mut members = Members::start(3, "");
    let switch = members.path("failing");
    let preload = crate::process::preload("read_errors", members.directory.path());
    let script = format!("{preload}; export FAIL_READS_IF={switch:?} FAIL_READS_AT=100000");
    for at in 0..3 {
        members.take(at).signal(Signal::TERM);
        members.start_after(at, &script);
    }
    let [leader, ..] = members.roles().await;
    let etcd = members.client(leader).await;
    let file = fill_leased(&members, 3, &etcd).await.remove(leader).canonicalize().unwrap();
    std::fs::write(&switch, file.as_os_str().as_encoded_bytes()).unwrap();
    // Reads of the page cache do not fail.
    kiva_durable::DeviceFile::open(&file).unwrap().evict();

    let count = RangeRequest { count_only: true, ..prefix("k") };
    eventually(async || etcd.try_range(count.clone()).await.ok().filter(|it| it.count == 0)).await;
    let address = members.address(leader);
    eventually(async || (monitoring::get(&address, "/health").0 == 200).then_some(())).await;
    let before = etcd.range(RangeRequest { revision: 2, ..prefix("k") }).await;
    assert!(before.kvs.iter().map(|it| it.value.clone()).eq((0..KEYS).map(value)));
    assert!(scrape(&address)["kiva_engine_damaged_files_total"] > 0.0);
}

#[tokio::test]
async fn a_member_starts_with_damage_in_all_its_files_and_heals() {
    let mut members = Members::start(3, "");
    fill(&members, 3, 0).await;
    members.take(1).signal(Signal::TERM);
    let files = files_by_size(&members.path("1/etcd"));
    for file in &files {
        flip_bit(file, 3);
    }
    members.restart();
    let etcd = members.client(1).await;
    let listed = eventually(async || etcd.try_range(prefix("k")).await.ok()).await;
    assert!(listed.kvs.iter().map(|it| it.value.clone()).eq((0..KEYS).map(value)));
    let mut watches = etcd.watch(watch(prefix("k"), 0)).await;
    let revision = etcd.insist("k").await;
    assert!(revisions(&watches.events_until(revision).await).iter().all(|it| *it > 2));
}

#[tokio::test]
async fn a_member_without_a_good_copy_fails_its_probes_and_serves_the_other_keys() {
    let (members, etcd) = Members::one("").await;
    flip_bit(&fill(&members, 1, 0).await[0], 20);
    assert!(etcd.try_range(key("k20")).await.is_err());
    let address = members.address(0);
    eventually(async || (scrape(&address)["kiva_replicas_damaged"] > 0.0).then_some(())).await;
    let probes = ["/health", "/readyz", "/livez"].map(|path| monitoring::get(&address, path).0);
    assert_eq!(probes, [503, 503, 200]);
    assert!(etcd.range(key("k21")).await.kvs[0].value == value(21));
}

#[tokio::test]
async fn a_key_without_a_good_copy_keeps_no_other_key_of_its_lease() {
    let (members, etcd) = Members::one("").await;
    flip_bit(&fill_leased(&members, 1, &etcd).await[0], 20);
    eventually(async || {
        etcd.txn(all_of([put(pair("other", "1"))])).await;
        etcd.range(key("k21")).await.kvs.is_empty().then_some(())
    })
    .await;
    assert!(etcd.try_range(key("k20")).await.is_err());
}

#[tokio::test]
async fn a_member_starts_without_its_settings_and_its_list_of_members() {
    let mut members = Members::start(3, "");
    // Each restart adds a table. The first one also has the member's own records.
    let files = loop {
        members.client(1).await.insist("k").await;
        members.take(1).signal(Signal::TERM);
        TreeEngine::open(members.path("1/data"), Default::default()).unwrap().compact().unwrap();
        let files = files_by_size(&members.path("1"));
        if !files.is_empty() {
            break files;
        }
        members.restart();
    };
    for file in &files {
        File::options().write(true).open(file).unwrap().write_all_at(b"damage", 0).unwrap();
    }
    members.restart();
    let address = members.address(1);
    eventually(async || files.iter().all(|file| !file.exists()).then_some(())).await;
    eventually(async || (monitoring::get(&address, "/readyz").0 == 200).then_some(())).await;
    members.kill(0);
    members.client(1).await.insist("k").await;
}

#[tokio::test]
async fn the_only_member_continues_without_the_damaged_part_of_its_log() {
    for lost in ["entry", "directory", "segment"] {
        let (mut members, etcd) = Members::one("").await;
        let needles = ["first-needle", "second-needle", "third-needle"];
        for needle in needles {
            etcd.insist(needle).await;
        }
        let segment = members.path("0/etcd/log/0000000001.log");
        monitoring::eventually(|| has_copied_directories(&segment, needles[2]).then_some(()));
        members.kill(0);
        if lost == "segment" {
            fs::remove_file(&segment).unwrap();
        } else if lost == "directory" {
            flip(&segment, |bytes| record_of(bytes, needles[1]) + 20);
            flip(&segment, |bytes| bytes.len() - 30);
            members.assert_refused(0, "kiva ctl recover member");
        } else {
            flip(&segment, |bytes| position_of(bytes, needles[1]).unwrap());
        }

        let directory = members.path("0").display().to_string();
        let salvage = kiva(&["ctl", "data", "salvage", "--data-dir", &directory, "--yes"]);
        assert!(
            salvage.code == Some(1) && salvage.stderr.contains("recover member"),
            "{salvage:?}"
        );
        let forced = format!("{} --force-new-cluster", members.command(0));
        let forced = kiva(&Vec::from_iter(forced.split_whitespace()));
        assert!(forced.stderr.contains("the log is damaged"), "{forced:?}");
        let plan = kiva(&["ctl", "recover", "member", "--data-dir", &directory, "--yes"]).done();
        assert!(plan.contains("LATER WRITES ARE LOST") && plan.contains("date: unknown"), "{plan}");

        members.start_one(0);
        let etcd = members.client(0).await;
        etcd.insist("later").await;
        for (needle, count) in needles.into_iter().zip([i64::from(lost != "segment"), 0, 0]) {
            assert_eq!(etcd.range(key(needle)).await.count, count, "{needle}");
        }
    }
}

/// Damages the tables with the scheduler's records of a running member, unless they are changing.
fn damage_records(directory: &Path) -> Option<Vec<PathBuf>> {
    let copy = tempfile::tempdir().unwrap();
    Command::new("cp").arg("-r").arg(directory.join("data/.")).arg(copy.path()).output().unwrap();
    let engine = TreeEngine::open(copy.path(), Default::default()).ok()?;
    let damage = |copied: PathBuf| {
        let path = directory.join("data").join(copied.strip_prefix(copy.path()).unwrap());
        File::options().write(true).open(&path).ok()?.write_all_at(b"damage", 0).unwrap();
        Some(path)
    };
    engine.client_files().into_iter().map(damage).collect()
}

/// Takes a round of the scrub, which alone reads the files of a member that has cached them.
#[test]
fn the_records_of_a_running_scheduler_member_heal() {
    let mut members = Members::schedulers(3);
    for at in 0..3 {
        monitoring::eventually(|| {
            (monitoring::get(&members.address(at), "/readyz").0 == 200).then_some(())
        });
    }
    let address = members.address(0);
    let tso = || (kiva(&["ctl", "--schedulers", &address, "tso"]).code == Some(0)).then_some(());
    // Each restart adds a table. The first one also has the member's own records.
    let member = monitoring::eventually(|| {
        members.take(0).signal(Signal::TERM);
        let has_table = !files_by_size(&members.path("0")).is_empty();
        members.restart();
        monitoring::eventually(tso);
        has_table.then(|| members.take(0))
    });
    let mut files = Vec::<PathBuf>::new();
    monitoring::within_minutes(5, || {
        let is_gone = files.iter().all(|file| !file.exists());
        let is_healed = member.log().contains("this replica is whole again");
        if is_gone && !is_healed {
            files = damage_records(&members.path("0")).unwrap_or_default();
        }
        is_healed.then_some(())
    });
    monitoring::within_minutes(5, || files.iter().all(|file| !file.exists()).then_some(()));
    members.kill(1);
    monitoring::eventually(tso);
}
