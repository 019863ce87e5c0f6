//! Three members, with lost leaders and lost majorities.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::timeout;
use tonic::Code;

use super::client::*;
use super::members::Members;

/// Covers ETCD-8 and ETCD-17.
#[tokio::test]
async fn the_revision_never_falls() {
    let mut members = Members::start(3, "");
    let mut last = 0;
    for writer in (0..3).cycle().take(30) {
        last = members.client(writer).await.insist("k").await;
        for reader in 0..3 {
            let request = RangeRequest { serializable: reader == writer, ..key("k") };
            assert_eq!(members.client(reader).await.range(request).await.kvs[0].mod_revision, last);
        }
    }
    let [leader, follower, _] = members.roles().await;
    members.kill(leader);
    let etcd = members.client(follower).await;
    let found = eventually(async || etcd.try_range(key("k")).await.ok()).await;
    assert_eq!(found.header.unwrap().revision, last);
    for other in 1..3 {
        members.kill((leader + other) % 3);
    }
    members.restart();
    for at in 0..3 {
        let found =
            members.client(at).await.range(RangeRequest { serializable: true, ..key("k") }).await;
        assert_eq!(found.header.unwrap().revision, last);
    }
}

/// Covers ETCD-29.
#[tokio::test]
async fn a_watch_crosses_an_election_a_snapshot_and_a_restart() {
    let mut members = Members::start(3, "--snapshot-catchup-entries 5");
    let [leader, watched, other] = members.roles().await;
    let mut watches = members.client(watched).await.watch(watch(prefix("k"), 0)).await;
    let writer = members.client(other).await;
    writer.insist("k").await;
    members.kill(leader);
    writer.insist("k").await;
    members.restart();

    // More than is in flight to a follower. An entry beside the puts truncates the log.
    members.send(&[watched], Signal::STOP);
    for _ in 0..60 {
        eventually(async || writer.try_put(pair("k", [0; 400_000])).await.ok()).await;
    }
    let entries = async || writer.status().await.raft_applied_index;
    let before = entries().await;
    writer.fill(pair("k", ""), 10, 1).await;
    eventually(async || (entries().await > before + 10).then_some(())).await;
    members.send(&[watched], Signal::CONT);
    let last = writer.insist("k").await;
    assert_eq!(revisions(&watches.events_until(last).await), Vec::from_iter(2..=last));

    members.kill(watched);
    writer.insist("k").await;
    members.restart();
    let mut resumed = members.client(watched).await.watch(watch(prefix("k"), last + 1)).await;
    let end = writer.insist("k").await;
    assert_eq!(revisions(&resumed.events_until(end).await), Vec::from_iter(last + 1..=end));

    // Neither of these processes has sent the snapshots with which the cluster was founded.
    let id = members.client(watched).await.status().await.header.unwrap().member_id;
    let logs = [leader, other].map(|at| members.take(at).signal(Signal::KILL).stderr).concat();
    assert!(logs.contains(&format!("sent a snapshot region_id=1 member={id}")), "{logs}");
}

/// Covers ETCD-31 and ETCD-32.
#[tokio::test]
async fn a_member_without_a_majority_serves_only_serializable_reads() {
    let members = Members::start(3, "");
    let [leader, followers @ ..] = members.roles().await;
    let etcd = members.client(leader).await;
    let before = etcd.insist("before").await;
    members.send(&followers, Signal::STOP);
    let (code, text) = error(etcd.try_put(pair("unknown", "")).await);
    assert!(
        code == Code::Unavailable && text.starts_with("etcdserver: request timed out"),
        "{text}"
    );
    eventually(async || (etcd.status().await.leader == 0).then_some(())).await;

    let local = etcd.range(RangeRequest { serializable: true, ..key("before") }).await;
    assert_eq!((local.count, local.header.unwrap().revision), (1, before));
    let linearizable = timeout(Duration::from_millis(500), etcd.try_range(key("before"))).await;
    assert!(!matches!(linearizable, Ok(Ok(_))));
    let (_open, requests) = sender::<WatchRequest>();
    let mut request = tonic::Request::new(requests);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let mut client = watch_client::WatchClient::new(etcd.channel.clone());
    let ended = async { client.watch(request).await?.into_inner().message().await };
    assert_eq!(error(ended.await), (Code::Unavailable, "etcdserver: no leader".into()));

    members.send(&followers, Signal::CONT);
    etcd.insist("after").await;
    let outcome = etcd.range(key("unknown")).await.kvs;
    assert!(
        outcome.iter().all(|it| (it.version, it.mod_revision) == (1, before + 1)),
        "{outcome:?}"
    );
}

/// Covers ETCD-33.
#[tokio::test]
async fn a_lease_expires_under_the_next_leader() {
    let mut members = Members::start(3, "");
    let [leader, follower, _] = members.roles().await;
    let etcd = members.client(follower).await;
    let short = etcd.grant(5).await;
    let long = etcd.grant(600).await;
    let mut watches = etcd.watch(watch(prefix("k"), 0)).await;
    let leased = |name, lease| put(PutRequest { lease, ..pair(name, "") });
    etcd.txn(all_of([leased("k1", short), leased("k2", short), leased("k3", long)])).await;
    members.kill(leader);
    let events = watches.events_until(3).await;
    assert_eq!(revisions(&events), [2, 2, 2, 3, 3]);
    assert_eq!(keys(&etcd.range(prefix("k")).await.kvs), ["k3"]);
    assert_eq!((etcd.renew(short).await.unwrap(), etcd.renew(long).await.unwrap()), (0, 600));
}

/// Covers ETCD-30 and ETCD-39.
#[tokio::test]
async fn every_member_of_the_scheduler_serves_streams() {
    let members = Members::schedulers(3);
    for at in 0..3 {
        let etcd = members.client(at).await;
        let revision = etcd.insist("ready").await;
        let mut watches = etcd.watch(watch(key("k"), revision)).await;
        let lease = etcd.grant(60).await;
        assert_eq!(etcd.renew(lease).await.unwrap(), 60);
        let revision = etcd.insist("k").await;
        assert_eq!(revisions(&watches.events_until(revision).await).last(), Some(&revision));

        let status = etcd.status().await;
        assert!(status.version.starts_with("3.6.") && status.db_size > 0, "{status:?}");
        let listed = etcd.cluster().member_list(MemberListRequest { linearizable: true }).await;
        let listed = listed.unwrap().into_inner().members;
        let own = listed.iter().find(|it| it.id == status.header.unwrap().member_id).unwrap();
        let urls =
            [members.address(at), members.peer_address(at)].map(|it| vec![format!("http://{it}")]);
        assert_eq!((listed.len(), &own.name), (3, &format!("m{at}")));
        assert_eq!([own.client_ur_ls.clone(), own.peer_ur_ls.clone()], urls);
    }
}

#[tokio::test]
async fn a_learner_joins_is_promoted_and_replaces_the_founder() {
    let (mut members, etcd) = Members::one("").await;
    etcd.put("k", "v").await;
    let peer_ur_ls = vec![format!("http://{}", members.peer_address(1))];
    let added = etcd.cluster().member_add(MemberAddRequest { peer_ur_ls, is_learner: true }).await;
    let id = added.unwrap().into_inner().member.unwrap().id;
    let early = error(etcd.cluster().member_promote(MemberPromoteRequest { id }).await);
    assert!(early.1.ends_with("which is in sync with leader"), "{early:?}");
    members.join();
    let second = members.client(1).await;
    assert!(second.status().await.is_learner);
    etcd.cluster().member_promote(MemberPromoteRequest { id }).await.unwrap();
    let request = MoveLeaderRequest { target_id: id };
    eventually(async || etcd.maintenance().move_leader(request).await.ok()).await;

    let founder = MemberRemoveRequest { id: etcd.status().await.header.unwrap().member_id };
    eventually(async || second.cluster().member_remove(founder).await.ok()).await;
    members.take(0).wait();
    assert!(second.insist("k").await > 2);
    assert_eq!(second.range(RangeRequest { revision: 2, ..key("k") }).await.kvs[0].value, "v");
}

#[tokio::test]
async fn learners_neither_replace_the_only_voter_nor_block_it() {
    let (mut members, etcd) = Members::one("").await;
    let mut ids = Vec::new();
    // The second one never starts.
    for (at, is_learner) in [(1, true), (2, false)] {
        let peer_ur_ls = vec![format!("http://{}", members.peer_address(at))];
        let added = etcd.cluster().member_add(MemberAddRequest { peer_ur_ls, is_learner }).await;
        ids.push(added.unwrap().into_inner().member.unwrap().id);
    }
    members.join();
    let voter = MemberRemoveRequest { id: etcd.status().await.header.unwrap().member_id };
    let refused = error(etcd.cluster().member_remove(voter).await);
    assert!(refused.1.ends_with("not enough started members"), "{refused:?}");
    members.kill(1);
    etcd.put("k", "v").await;
    for id in ids {
        etcd.cluster().member_remove(MemberRemoveRequest { id }).await.unwrap();
    }
    let listed = etcd.cluster().member_list(MemberListRequest { linearizable: true }).await;
    assert_eq!(listed.unwrap().into_inner().members.len(), 1);
}

#[tokio::test]
async fn an_added_member_waits_for_a_leader_and_keeps_its_id() {
    let mut members = Members::start(3, "");
    let peer_ur_ls = vec![format!("http://{}", members.peer_address(3))];
    let mut cluster = members.client(0).await.cluster();
    let added = cluster.member_add(MemberAddRequest { peer_ur_ls, is_learner: false }).await;
    for at in 0..3 {
        members.kill(at);
    }
    members.join();
    let status = members.client(3).await.status().await;
    assert_eq!(status.header.unwrap().member_id, added.unwrap().into_inner().member.unwrap().id);
}
