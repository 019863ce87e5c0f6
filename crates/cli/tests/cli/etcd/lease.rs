//! Leases, and the locks and elections that rest on them.

use futures_util::future::{join, join_all};
use kiva_proto::v3electionpb::election_client::ElectionClient;
use kiva_proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use kiva_proto::v3lockpb::LockRequest;
use kiva_proto::v3lockpb::lock_client::LockClient;
use tonic::Code;

use super::client::*;
use super::members::Members;

/// Covers ETCD-33.
#[tokio::test]
async fn a_key_ends_with_its_last_lease_only() {
    let (_members, etcd) = Members::one("").await;
    let leased = |name: &str, lease| etcd.try_put(PutRequest { lease, ..pair(name, "") });
    let (first, second) = (etcd.grant(600).await, etcd.grant(600).await);
    for (name, lease) in [("k1", first), ("k2", first), ("k3", first), ("k2", second), ("k3", 0)] {
        leased(name, lease).await.unwrap();
    }
    assert_eq!(etcd.revoke(first).await.unwrap(), 7);
    assert_eq!(keys(&etcd.range(prefix("k")).await.kvs), ["k2", "k3"]);

    // Each put is either refused, or deleted by the revocation.
    let puts = |from| join_all((from..from + 20).map(|it| leased(&format!("k4/{it}"), second)));
    let (early, (revoked, late)) = join(puts(0), join(etcd.revoke(second), puts(20))).await;
    for put in early.into_iter().chain(late) {
        assert!(
            put.map_or_else(|it| it.code() == Code::NotFound, |it| it < *revoked.as_ref().unwrap())
        );
    }
    assert_eq!(keys(&etcd.range(prefix("k")).await.kvs), ["k3"]);
}

/// Covers ETCD-33.
#[tokio::test]
async fn a_renewal_at_the_last_moment_either_keeps_the_keys_or_reports_their_end() {
    let (_members, etcd) = Members::one("").await;
    let id = etcd.grant(3).await;
    etcd.try_put(PutRequest { lease: id, ..pair("k", "") }).await.unwrap();
    let request = LeaseTimeToLiveRequest { id, keys: false };
    let left = async || etcd.leases().lease_time_to_live(request).await.unwrap().into_inner().ttl;
    eventually(async || (left().await <= 0).then_some(())).await;
    let (ttl, count) = (etcd.renew(id).await.unwrap(), etcd.range(key("k")).await.count);
    assert!([(3, 1), (0, 0)].contains(&(ttl, count)), "{ttl}, {count}");
    eventually(async || (left().await == -1).then_some(())).await;
    assert_eq!(etcd.range(key("k")).await.count, 0);
}

#[tokio::test]
async fn a_lock_passes_on_when_the_lease_of_its_holder_ends() {
    let (_members, etcd) = Members::one("").await;
    let lock = async |lease| {
        let mut client = LockClient::new(etcd.channel.clone());
        client.lock(LockRequest { name: "door".into(), lease }).await.unwrap().into_inner()
    };
    let (first, second) = (etcd.grant(600).await, etcd.grant(600).await);
    assert_eq!(lock(first).await.key, format!("door/{first:x}"));
    let revoke = async {
        eventually(async || (etcd.range(prefix("door/")).await.count == 2).then_some(())).await;
        etcd.revoke(first).await.unwrap()
    };
    let (locked, revoked) = join(lock(second), revoke).await;
    assert_eq!(locked.header.unwrap().revision, revoked);
}

#[tokio::test]
async fn an_observer_sees_each_value_of_each_leader() {
    let (_members, etcd) = Members::one("").await;
    let client = || ElectionClient::new(etcd.channel.clone());
    let campaign = async |value: &'static str| {
        let (name, lease) = ("job".into(), etcd.grant(600).await);
        let won = client().campaign(CampaignRequest { name, lease, value: value.into() }).await;
        won.unwrap().into_inner().leader
    };
    let mut observer =
        client().observe(LeaderRequest { name: "job".into() }).await.unwrap().into_inner();
    let mut next = async || observer.message().await.unwrap().unwrap().kv.unwrap().value;
    let leader = campaign("first").await;
    assert_eq!(next().await, "first");
    let proclaim = ProclaimRequest { leader: leader.clone(), value: "changed".into() };
    client().proclaim(proclaim.clone()).await.unwrap();
    assert_eq!(next().await, "changed");
    join(campaign("second"), client().resign(ResignRequest { leader })).await.1.unwrap();
    assert_eq!(next().await, "second");
    assert_eq!(error(client().proclaim(proclaim).await).1, "election: not leader");
}
