//! Snapshots, alarms and disk space.

use std::fs;
use std::path::Path;

use tonic::Code;

use super::auth;
use super::client::*;
use super::members::Members;
use crate::process::kiva;

#[tokio::test]
async fn a_snapshot_restores_history_leases_and_users() {
    let (members, etcd) = Members::one("--bcrypt-cost 4").await;
    let lease = etcd.grant(600).await;
    etcd.fill(pair("k", [1; 3_000]), 300, 100).await;
    etcd.delete(prefix("k00000")).await;
    etcd.compact(4).await;
    etcd.fill(PutRequest { lease, ..pair("k", "new") }, 120, 60).await;
    let [root, _] = auth::enable(&etcd).await;
    let mut bytes = root.snapshot().await;
    let file = members.directory.path().join("snapshot.db");
    fs::write(&file, &bytes).unwrap();

    let restored = Members::start(3, &format!("--restore-from {}", file.display()));
    let content = async |etcd: &Etcd| {
        let events = etcd.watch(watch(prefix("k"), 4)).await.events_until(7).await;
        let hash = etcd.maintenance().hash_kv(etcd.request(HashKvRequest { revision: 7 })).await;
        let old = etcd.range(RangeRequest { revision: 4, ..prefix("k") }).await.kvs;
        (events, old, hash.unwrap().into_inner().hash)
    };
    for at in 0..3 {
        let copy = auth::log_in(&restored.client(at).await, "root").await;
        assert!(content(&copy).await == content(&root).await);
    }
    let copy = auth::log_in(&restored.client(0).await, "root").await;
    assert_eq!(copy.revoke(lease).await.unwrap(), 8);
    assert_eq!(copy.range(prefix("k")).await.count, 180);

    let size = bytes.len();
    fs::write(&file, &bytes[..size - 32]).unwrap();
    let unchecked = format!("--restore-from {} --skip-hash-check", file.display());
    let (_unchecked, copy) = Members::one(&unchecked).await;
    assert!(content(&auth::log_in(&copy, "root").await).await == content(&root).await);

    bytes[20_000] ^= 1;
    bytes.push(0);
    let line = format!(
        "etcd --data-dir {0}.dir --restore-from {0} --listen-client-urls http://127.0.0.1:0 \
         --listen-peer-urls http://127.0.0.1:0",
        file.display()
    );
    let missing = "does not end with a checksum";
    for (size, reason) in
        [(size, "wrong checksum"), (size - 1, missing), (size + 1, missing), (size - 32, missing)]
    {
        fs::write(&file, &bytes[..size]).unwrap();
        let refused = kiva(&Vec::from_iter(line.split(' ')));
        assert!(refused.code == Some(1) && refused.stderr.contains(reason), "{refused:?}");
    }
}

#[tokio::test]
async fn a_quota_refuses_puts_and_nothing_else() {
    let (_members, etcd) = Members::one("--quota-backend-bytes 100000").await;
    etcd.put("k", [0; 60_000]).await;
    let full = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_owned());
    assert_eq!(error(etcd.try_put(pair("l", [0; 60_000])).await), full);
    assert_eq!(etcd.range(key("k")).await.count, 1);
    etcd.delete(key("k")).await;
    assert_eq!(error(etcd.try_put(pair("l", "")).await), full);
    etcd.compact(3).await;

    let alarms =
        etcd.maintenance().alarm(AlarmRequest::default()).await.unwrap().into_inner().alarms;
    let [AlarmMember { member_id, alarm }] = alarms[..] else { panic!("{alarms:?}") };
    let action = alarm_request::AlarmAction::Deactivate.into();
    etcd.maintenance().alarm(AlarmRequest { action, member_id, alarm }).await.unwrap();
    assert_eq!(etcd.put("l", [0; 60_000]).await, 4);
}

#[tokio::test]
async fn disk_space_comes_back_after_a_compaction() {
    fn size(path: &Path) -> u64 {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        entries.map(|it| it.metadata().map_or(0, |it| it.len()) + size(&it.path())).sum()
    }
    let (members, etcd) = Members::one("--auto-compaction-retention 1s").await;
    let data = members.directory.path().join("0/etcd/data");
    let noise = (0..1_u32 << 18).scan(1_u32, |state, _| {
        *state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        Some(state.to_be_bytes())
    });
    etcd.fill(pair("k", Vec::from_iter(noise.flatten())), 100, 1).await;
    etcd.put("kept", "").await;
    eventually(async || (size(&data) > 60 << 20).then_some(())).await;
    etcd.delete(prefix("k0")).await;
    eventually(async || (size(&data) < 10 << 20).then_some(())).await;
    assert_eq!(keys(&etcd.range(prefix("k")).await.kvs), ["kept"]);
}
