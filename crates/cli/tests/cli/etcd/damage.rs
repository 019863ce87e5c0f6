//! Damaged files of members.

use std::path::PathBuf;

use kiva_proto::etcdserverpb::{DefragmentRequest, PutRequest, RangeRequest};
use rustix::process::Signal;

use super::client::*;
use super::members::Members;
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

#[tokio::test]
async fn a_damaged_leader_heals_and_its_leases_expire() {
    let members = Members::start(3, "");
    let [leader, ..] = members.roles().await;
    let etcd = members.client(leader).await;
    let lease = etcd.grant(8).await;
    let renewals =
        async { eventually(async || etcd.renew(lease).await.ok().and(None::<()>)).await };
    let files = tokio::select! {
        files = fill(&members, 3, lease) => files,
        () = renewals => unreachable!(),
    };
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

/// Takes a round of the scrub, which alone reads the files of a member that has cached them.
#[test]
fn the_records_of_running_scheduler_members_heal() {
    let mut members = Members::schedulers(3);
    let mut files = Vec::new();
    for at in 0..2 {
        // The first table also has the member's own records.
        files.push(monitoring::eventually(|| {
            members.take(at).signal(Signal::TERM);
            let file = files_by_size(&members.path(&at.to_string())).into_iter().next();
            members.restart();
            file
        }));
    }
    // One of the two leads afterwards.
    members.take(2).signal(Signal::TERM);
    members.restart();
    for file in &files {
        flip_bit(file, 3);
    }
    monitoring::eventually(|| files.iter().all(|file| !file.exists()).then_some(()));
    members.kill(2);
    let tso = || kiva(&["ctl", "--schedulers", &members.address(0), "tso"]);
    monitoring::eventually(|| (tso().code == Some(0)).then_some(()));
    for at in 0..2 {
        members.take(at).wait_for_log("found a damaged file");
    }
}
