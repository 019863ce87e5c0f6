//! Rights on members and stores that are cut off, join, restart, or outlive their scheduler.

use std::time::Duration;

use kiva_launcher::{Proxy, ProxyLink};
use kiva_net::HttpVersion;
use serde_json::json;

use super::super::{CertDir, free_addresses, http, words};
use super::{SETUP, ctl};
use crate::cluster::{POLLS_MAX, objects};
use crate::process::{CommandResult, Server, kiva};
use crate::txn_service::http::JsonApi;

/// Separate processes with the [users](SETUP) of the other tests.
struct Nodes {
    dir: CertDir,
    /// Addresses of each member for clients, and for other members.
    addresses: [[String; 2]; 3],
}

impl Nodes {
    fn new() -> Self {
        let dir = CertDir::new(&["root", "ann", "bob"]);
        Self { dir, addresses: [(); 3].map(|()| free_addresses()) }
    }

    fn address(&self, member: usize) -> &str {
        &self.addresses[member][0]
    }

    fn args(&self, kind: &str, name: &str, more: &[&str]) -> Vec<String> {
        let own = [kind, "--data-dir", &self.dir.path(name)].map(str::to_owned);
        let more = more.iter().map(|it| (*it).to_owned());
        own.into_iter().chain(more).chain(self.dir.flags("node")).collect()
    }

    fn member_args(&self, member: usize, more: &[&str]) -> Vec<String> {
        let name = format!("m{member}");
        let [address, peers] = &self.addresses[member];
        let own = ["--name", &name, "--addr", address, "--peer-addr", peers];
        let join = if member == 0 { &[][..] } else { &["--join", self.address(0)] };
        self.args("scheduler", &name, &[&own[..], join, more].concat())
    }

    fn member(&self, member: usize, more: &[&str]) -> Server {
        Server::start(&words(&self.member_args(member, more)))
    }

    /// Starts a store, waits until all members vote, and enforces the users.
    fn store(&self, members: usize) -> Server {
        let all = Vec::from_iter((0..members).map(|member| self.address(member))).join(",");
        let any = "127.0.0.1:0";
        let flags = ["--schedulers", &all, "--addr", any, "--status-addr", any];
        let store = Server::start(&words(&self.args("store", "store", &flags)));
        let vote = || {
            let list = objects(&self.root(0, "member list --json").done());
            list.iter().all(|member| member["role"] == "leader" || member["role"] == "follower")
        };
        assert!((0..POLLS_MAX).any(|_| vote()));
        for command in SETUP {
            self.root(0, command).done();
        }
        self.until_confirmed(0);
        store
    }

    fn root(&self, member: usize, command: &str) -> CommandResult {
        ctl(&self.dir, self.address(member), "root", command)
    }

    /// Repeats a change that changes nothing, until all nodes have confirmed it.
    fn until_confirmed(&self, member: usize) {
        let is_confirmed = |it: CommandResult| it.code == Some(0) && it.stderr.is_empty();
        assert!((0..POLLS_MAX).any(|_| is_confirmed(self.root(member, "user add root"))));
    }

    /// Returns the status of a get by `ann` at the transaction service of a node.
    async fn get(&self, address: &str) -> u16 {
        let ann = JsonApi::new(self.dir.dialer("ann"), address);
        ann.call("get", json!({"keys": ["inv/1"]})).await.0
    }
}

#[tokio::test]
async fn a_member_that_is_cut_off_refuses_a_removed_user_or_is_named() {
    let it = Nodes::new();
    let link = Proxy::start(&it.addresses[2][1]).unwrap();
    let behind_link = ["--advertise-peer-addr", link.address()];
    let members = [it.member(0, &[]), it.member(1, &[]), it.member(2, &behind_link)];
    let _store = it.store(3);
    assert_eq!(it.get(it.address(2)).await, 200);

    link.set_link(ProxyLink { round_trip: Duration::from_secs(3_600), ..ProxyLink::default() });
    members[2].wait_for_log("the scheduler has no leader");
    let removal = it.root(0, "user remove ann");
    assert_eq!(removal.code, Some(0), "{removal:?}");
    assert!(removal.stderr.contains("the members [") || it.get(it.address(2)).await == 403);
    assert_eq!(it.get(it.address(1)).await, 403);
    // It still serves the others.
    let debug = http(&it.dir.dialer("root"), it.address(2), "GET /kiva/v1/debug", "").await;
    assert_eq!(debug.0, 200);
}

#[test]
fn a_restore_waits_for_a_stopped_member_and_names_it() {
    let it = Nodes::new();
    let [_first, _second, third] = [0, 1, 2].map(|member| it.member(member, &[]));
    let _store = it.store(3);
    let location = it.dir.path("backups");
    it.root(0, &format!("backup create {location}")).done();
    it.root(0, "auth disable").done();
    third.kill();
    let restore = ["ctl", "--schedulers", it.address(0), "restore", &location].map(str::to_owned);
    let restore = [&restore[..], &it.dir.flags("root")].concat();
    let restore = Server::start_until_log(&words(&restore), "not in force on member");
    let _third = it.member(2, &[]);
    assert!(restore.wait().status.success());
}

#[tokio::test]
async fn a_store_obeys_a_recovered_member_that_had_missed_changes() {
    let it = Nodes::new();
    let [first, second, survivor] = [0, 1, 2].map(|member| it.member(member, &[]));
    let store = it.store(3);
    survivor.kill();
    // The next change after the recovery would get the same version.
    it.root(0, "user add bob").done();
    first.kill();
    second.kill();
    kiva(&["ctl", "recover", "member", "--data-dir", &it.dir.path("m2"), "--yes"]).done();
    let _survivor = it.member(2, &[]);
    it.root(2, "user remove ann").done();
    it.until_confirmed(2);
    assert_eq!(it.get(&store.address).await, 403);
}

#[tokio::test]
async fn a_member_that_restarts_without_a_majority_knows_the_last_revocation() {
    let it = Nodes::new();
    let members = [0, 1].map(|member| it.member(member, &[]));
    let _store = it.store(2);
    it.root(0, "user remove ann").done();
    it.until_confirmed(0);
    for member in members {
        member.kill();
    }
    let _alone = Server::start_until_log(&words(&it.member_args(1, &[])), "has no leader");
    for (user, expected) in [("ann", 403), ("root", 200)] {
        let status = http(&it.dir.dialer(user), it.address(1), "GET /kiva/v1/events", "").await;
        assert_eq!(status.0, expected, "{user}: {status:?}");
    }
}

#[tokio::test]
async fn a_joining_member_admits_no_stranger_at_any_moment() {
    let it = Nodes::new();
    let _first = it.member(0, &[]);
    let _store = it.store(1);
    // Without a wait for its start.
    let _joining = Server::start_until_log(&words(&it.member_args(1, &[])), "");
    let bob = it.dir.dialer("bob");
    while bob.open(it.address(1), HttpVersion::Http1).await.is_err() {}
    // `/kiva/a` in Base64.
    let reserved = r#"{"key": "L2tpdmEvYQ=="}"#;
    loop {
        let (status, text) = http(&bob, it.address(1), "POST /v3/kv/put", reserved).await;
        assert!(status == 403 || text.contains("does not know the users"), "{status}: {text}");
        if status == 403 {
            break;
        }
    }
}
