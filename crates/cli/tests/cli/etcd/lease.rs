//! Leases, and the locks and elections that rest on them.

use std::convert::Infallible;
use std::sync::Mutex;

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use kiva_proto::v3electionpb::election_client::ElectionClient;
use kiva_proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use kiva_proto::v3lockpb::LockRequest;
use kiva_proto::v3lockpb::lock_client::LockClient;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::Code;

use super::client::*;
use super::members::Members;

/// Covers ETCD-33.
#[tokio::test]
async fn a_key_ends_with_its_last_lease_only() {
    let (_members, etcd) = Members::one("").await;
    let leased = |name: &str, lease| etcd.try_put(PutRequest { lease, ..pair(name, "") });
    let first = etcd.grant(600).await;
    let second = etcd.grant(600).await;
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
    let ttl = etcd.renew(id).await.unwrap();
    let count = etcd.range(key("k")).await.count;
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
    let first = etcd.grant(600).await;
    let second = etcd.grant(600).await;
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
        let name = "job".into();
        let lease = etcd.grant(600).await;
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

#[tokio::test]
async fn a_follower_sends_renewals_and_puts_on_different_connections() {
    let mut members = Members::start(3, "--election-timeout 5000");
    let [leader, follower, _] = members.roles().await;
    let etcd = members.client(leader).await;
    let lease = etcd.grant(600).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let detour = proxy.local_addr().unwrap().to_string();
    let peer_ur_ls = vec![format!("http://{detour}")];
    let update = MemberUpdateRequest { id: etcd.status().await.leader, peer_ur_ls };
    let target = members.peer_address(leader);
    let command = members.command(follower);
    *command = command.replace(&target, &detour);
    let sent = Mutex::default();

    let requests = async {
        etcd.cluster().member_update(update.clone()).await.unwrap();
        let other = members.client(follower).await;
        let listed = other.cluster().member_list(MemberListRequest { linearizable: true }).await;
        let listed = listed.unwrap().into_inner().members;
        assert!(listed.iter().any(|it| it.peer_ur_ls == update.peer_ur_ls));
        let restart = move || {
            // A running follower keeps its connections to the former address.
            members.take(follower).signal(Signal::TERM);
            members.restart();
            members
        };
        let members = tokio::task::spawn_blocking(restart).await.unwrap();
        let etcd = members.client(follower).await;
        etcd.put("k", "bulk data").await;
        assert_eq!(etcd.renew(lease).await.unwrap(), 600);
        members
    };
    let _members = tokio::select! {
        members = requests => members,
        never = record(proxy, &target, &sent) => match never {},
    };
    let connection_with = |bytes: &[u8]| {
        let has_them = |sent: &Vec<u8>| sent.windows(bytes.len()).any(|it| it == bytes);
        sent.lock().unwrap().iter().position(has_them).unwrap()
    };
    let mut id = Vec::new();
    prost::encoding::encode_varint(lease as u64, &mut id);
    assert_ne!(connection_with(&id), connection_with(b"bulk data"));
}

/// Passes connections on to `target`, and keeps what each has sent.
async fn record(proxy: TcpListener, target: &str, sent: &Mutex<Vec<Vec<u8>>>) -> Infallible {
    let relay = async |mut client: TcpStream, number: usize| {
        let mut server = TcpStream::connect(target).await.unwrap();
        let (mut from_client, mut to_client) = client.split();
        let (mut from_server, mut to_server) = server.split();
        let upstream = async {
            let mut buffer = [0; 4096];
            while let Ok(size @ 1..) = from_client.read(&mut buffer).await {
                sent.lock().unwrap()[number].extend(&buffer[..size]);
                if to_server.write_all(&buffer[..size]).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = upstream => {}
            _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
        }
    };
    let mut relays = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = proxy.accept() => {
                let mut sent = sent.lock().unwrap();
                relays.push(relay(accepted.unwrap().0, sent.len()));
                sent.push(Vec::new());
            }
            Some(()) = relays.next() => {}
        }
    }
}
