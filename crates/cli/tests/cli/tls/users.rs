//! Users and roles.

mod audit;
mod backups;
mod nodes;
mod streams;
mod txn_service;

use crate::cluster::objects;
use kiva_client::{Client, KeyRange, Options, Timestamp};
use kiva_net::{TlsCredentials, TlsFiles};
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::*;
use kiva_proto::tikvpb::tikv_client::TikvClient;
use kiva_proto::{kvrpcpb, metapb};
use rustix::process::Signal;
use tonic::Code;
use tonic::transport::Channel;

use super::rights::channel;
use super::{CertDir, http, words};
use crate::process::{CommandResult, Server};

/// Commands that create the users of [`WithUsers`].
const SETUP: [&str; 8] = [
    "user add root",
    "user grant root admin",
    "user add ann",
    "role add billing",
    "user grant ann billing",
    "role grant billing readwrite --prefix inv/",
    "role grant billing read --txn --prefix pub/",
    "auth enable",
];

/// Cluster in which `root` is the administrator, and `ann` may read and write the keys below
/// `inv/`, and read the transactional ones below `pub/`. `bob` has a certificate, but no account.
struct WithUsers {
    dir: CertDir,
    cluster: Server,
}

fn ctl(dir: &CertDir, member: &str, user: &str, command: &str) -> CommandResult {
    let flags = dir.flags(user);
    let start = [&["ctl", "--schedulers", member], &words(&flags)[..]].concat();
    crate::process::kiva(&[start, command.split_whitespace().collect()].concat())
}

impl WithUsers {
    fn start(more: &[&str], ctl_flags: &str) -> Self {
        let dir = CertDir::new(&["root", "ann", "bob"]);
        let it = Self { cluster: dir.playground(more, ""), dir };
        it.refused("root", "auth enable", "a user must have the role \"admin\"");
        for command in SETUP {
            let terms = || it.cluster.log().matches("became leader of the scheduler").count();
            let mut before = terms();
            let mut result = it.ctl("root", &format!("{command} {ctl_flags}"));
            // The nodes confirm a change to the new leader, while the old one waits for them. A
            // change that changes nothing asks them again.
            while result.stderr.contains("have not confirmed") && terms() > before {
                before = terms();
                result = it.ctl("root", "auth enable");
            }
            assert_eq!((result.code, &result.stderr[..]), (Some(0), ""), "{command}");
        }
        it
    }

    fn ctl(&self, user: &str, command: &str) -> CommandResult {
        ctl(&self.dir, self.cluster.address.rsplit(',').next().unwrap(), user, command)
    }

    /// Returns a client of the only store, and the context of the region of all tested keys.
    fn store(&self, user: &str) -> (TikvClient<Channel>, kvrpcpb::Context) {
        let first = |command| objects(&self.ctl("root", command).done()).remove(0);
        let store = first("store list --json");
        let region = first("region find --mode txn inv/1 --json");
        let number = |value: &serde_json::Value| value.as_u64().unwrap();
        let epoch = &region["epoch"];
        let context = kvrpcpb::Context {
            region_id: number(&region["id"]),
            region_epoch: Some(metapb::RegionEpoch {
                conf_ver: number(&epoch["conf_ver"]),
                version: number(&epoch["version"]),
            }),
            peer: Some(metapb::Peer {
                id: number(&region["leader"]["id"]),
                store_id: number(&store["id"]),
                ..Default::default()
            }),
            ..Default::default()
        };
        let channel = channel(&self.dir.dialer(user), store["address"].as_str().unwrap());
        (TikvClient::new(channel), context)
    }

    /// Leaves a lock of `ann` with a TTL of 31 years. Returns false if it is refused.
    async fn try_lock(&self, key: &str, start_version: u64) -> bool {
        let (mut store, context) = self.store("ann");
        let key = bytes::Bytes::from(key.to_owned());
        let prewrite = kvrpcpb::PrewriteRequest {
            context: Some(context),
            primary_lock: key.clone(),
            mutations: vec![kvrpcpb::Mutation { key, value: "a".into(), ..Default::default() }],
            start_version,
            lock_ttl: 1_000_000_000_000,
            ..Default::default()
        };
        let locked = store.kv_prewrite(prewrite).await.unwrap().into_inner();
        locked.errors.is_empty() && locked.region_error.is_none()
    }

    #[track_caller]
    fn refused(&self, user: &str, command: &str, reason: &str) {
        let result = self.ctl(user, command);
        assert!(result.code != Some(0) && result.stderr.contains(reason), "{command}: {result:?}");
    }
}

#[test]
fn a_user_reaches_only_the_keys_and_calls_of_its_roles() {
    let it = WithUsers::start(&["--stores", "1"], "");
    it.ctl("root", "txn put pub/1 news secret/1 hidden").done();
    it.ctl("ann", "txn put inv/1 a inv/2 b").done();
    it.ctl("ann", "raw put inv/1 c").done();
    assert_eq!(it.ctl("ann", "txn scan --prefix inv/").done(), "inv/1\ta\ninv/2\tb\n");
    assert_eq!(it.ctl("ann", "txn scan --reverse --prefix pub/").done(), "pub/1\tnews\n");
    for (command, reason) in [
        ("txn get secret/1", "\"ann\" may not read this"),
        ("txn scan inv/", "may not read all"),
        ("watch --snapshot --until now --prefix secret/", "may not read all"),
        ("txn put inv/1 changed pub/1 forged", "may not write this"),
        ("raw get pub/1", "may not read this raw key"),
        ("user grant ann admin", "needs the role \"admin\""),
        ("region split m", "needs the role \"admin\""),
    ] {
        it.refused("ann", command, reason);
    }
    assert_eq!(it.ctl("ann", "txn get inv/1").done().trim_end(), "a");
    assert_eq!(it.ctl("ann", "user list").done(), "user  roles\nann   billing\n");
    assert_eq!(it.ctl("root", "auth can ann read pub/1").stdout, "raw: no\ntransactional: yes\n");
    it.refused("bob", "status", "unknown user \"bob\"");

    let log = it.cluster.signal(Signal::TERM).stderr;
    let audit = Vec::from_iter(log.lines().filter(|line| line.contains(" audit: ")));
    for parts in [["\"root\"", "GrantRole"], ["ann", "GetRequest"], ["bob", "unknown user"]] {
        assert!(
            audit.iter().any(|line| parts.iter().all(|it| line.contains(it))),
            "{parts:?}: {log}"
        );
    }
    assert!(!log.contains("secret/") && !log.contains("inv/"), "{log}");
}

#[tokio::test]
async fn a_revoked_permission_ends_on_open_streams_of_all_stores() {
    let it = WithUsers::start(&["--schedulers", "3"], "");
    let [ca, cert, key] = it.dir.files("ann");
    let credentials = TlsCredentials::open(TlsFiles::new(ca, cert, key)).unwrap();
    let members = it.cluster.address.split(',');
    let ann = Client::connect_tls(members.clone(), credentials, Options::default()).await.unwrap();
    ann.raw().put("inv/1", "a").await.unwrap();

    it.ctl("root", "role revoke billing readwrite --raw --prefix inv/").done();
    let error = ann.raw().get("inv/1").await.unwrap_err().to_string();
    assert!(error.contains("may not read"), "{error}");
    it.ctl("root", "auth disable").done();
    assert_eq!(ann.raw().get("inv/1").await.unwrap().unwrap(), "a");

    it.ctl("root", "auth enable").done();
    for member in members {
        let change = r#"{"change": "disable"}"#;
        assert_eq!(http(&it.dir.dialer("ann"), member, "POST /kiva/v1/auth", change).await.0, 403);
        assert_eq!(http(&it.dir.dialer("bob"), member, "GET /livez", "").await.0, 200);
    }
}

#[tokio::test]
async fn a_large_transaction_of_a_user_reads_its_flushed_deletions() {
    let it = WithUsers::start(&["--stores", "1"], "");
    it.ctl("ann", "txn put inv/1 a").done();
    let ann = Client::connect_over(it.dir.dialer("ann"), [&it.cluster.address], Options::default());
    let mut txn = ann.await.unwrap().begin_large().await.unwrap().with_flush_size(1);
    txn.delete("inv/1").await.unwrap();
    // These push the deletion out of the client's memory.
    for key in ["inv/2", "inv/3", "inv/4"] {
        txn.put(key, "b").await.unwrap();
    }
    assert_eq!(txn.get("inv/1").await.unwrap(), None);
    txn.commit().await.unwrap();
}

#[tokio::test]
async fn a_user_can_only_hold_the_safe_point_back_with_barriers_of_its_own() {
    let it = WithUsers::start(&["--schedulers", "3", "--stores", "1"], "");
    for member in it.cluster.address.split(',') {
        let [mut root, mut ann] =
            ["root", "ann"].map(|name| PdClient::new(channel(&it.dir.dialer(name), member)));
        let members = root.get_members(GetMembersRequest::default());
        let cluster_id = members.await.unwrap().into_inner().header.unwrap().cluster_id;
        let header = Some(RequestHeader { cluster_id, ..Default::default() });
        let service = |name: &'static str, ttl, safe_point| UpdateServiceGcSafePointRequest {
            header: header.clone(),
            service_id: name.into(),
            ttl,
            safe_point,
        };
        let state = async |root: &mut PdClient<_>| {
            let request = GetGcStateRequest { header: header.clone(), ..Default::default() };
            let state = root.get_gc_state(request).await.unwrap().into_inner().gc_state.unwrap();
            let barriers = state.gc_barriers.iter();
            let barriers = barriers.map(|it| format!("{}@{}", it.barrier_id, it.barrier_ts));
            format!("{} {}", state.txn_safe_point, Vec::from_iter(barriers).join(" "))
        };
        root.update_service_gc_safe_point(service("gc_worker", i64::MAX, 5)).await.unwrap();
        root.update_service_gc_safe_point(service("backup", 600, 50)).await.unwrap();

        let refused = ann.update_service_gc_safe_point(service("gc_worker", i64::MAX, 40)).await;
        assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);
        let for_all = UpdateServiceSafePointV2Request {
            header: header.clone(),
            keyspace_id: u32::MAX,
            service_id: "gc_worker".into(),
            ttl: i64::MAX,
            safe_point: 40,
        };
        let refused = ann.update_service_safe_point_v2(for_all).await;
        assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);

        ann.update_service_gc_safe_point(service("backup", 600, 90)).await.unwrap();
        assert_eq!(state(&mut root).await, "5 \"ann\"/backup@90 backup@50");
        let barrier_id = "backup".to_owned();
        let delete =
            DeleteGcBarrierRequest { header: header.clone(), barrier_id, ..Default::default() };
        ann.delete_gc_barrier(delete).await.unwrap();
        assert_eq!(state(&mut root).await, "5 backup@50");
    }
    let log = it.cluster.signal(Signal::TERM).stderr;
    for parts in [["root", "admitted", "gc_worker"], ["ann", "refused", "gc_worker"]] {
        let has_all = |line: &str| parts.iter().all(|it| line.contains(it));
        assert!(log.lines().any(has_all), "{parts:?}: {log}");
    }
}

#[tokio::test]
async fn the_keys_of_kiva_and_tidb_in_etcds_api_are_for_administrators() {
    let it = WithUsers::start(&["--schedulers", "3", "--stores", "1"], "");
    let [root, ann] = ["root", "ann"].map(|name| it.dir.dialer(name));
    // `/kiva/a` and `/app/a` in Base64.
    let reserved = r#"{"key": "L2tpdmEvYQ=="}"#;
    let other = r#"{"key": "L2FwcC9h"}"#;
    for member in it.cluster.address.split(',') {
        for (dialer, key, expected) in
            [(&root, reserved, 200), (&ann, reserved, 403), (&ann, other, 200)]
        {
            for request in ["POST /v3/kv/put", "POST /v3/kv/range"] {
                let (status, text) = http(dialer, member, request, key).await;
                assert_eq!(status, expected, "{request} {key}: {text}");
            }
        }
        let mut scheduler = PdClient::new(channel(&ann, member));
        let load = LoadGlobalConfigRequest { config_path: "/kiva".into(), names: Vec::new() };
        let refused = scheduler.load_global_config(load).await;
        assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);
    }
}

#[test]
fn grants_are_per_keyspace_and_survive_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let flags =
        ["--stores", "1", "--api-version", "2", "--data-dir", data.path().to_str().unwrap()];
    let mut it = WithUsers::start(&flags, "--api-version 2");
    it.ctl("root", "keyspace add other --api-version 2").done();
    it.cluster.kill();
    it.cluster = it.dir.playground(&flags, "");
    it.ctl("ann", "raw put inv/1 a --api-version 2").done();
    it.ctl("ann", "txn put inv/1 a --api-version 2").done();
    it.refused("ann", "raw get inv/1 --api-version 2 --keyspace other", "may not read");
}

#[test]
fn users_cannot_be_enabled_without_tls() {
    let cluster = Server::playground(&["--stores", "1"]);
    cluster.ctl(&["user", "add", "root"]).done();
    cluster.ctl(&["user", "grant", "root", "admin"]).done();
    let result = cluster.ctl(&["auth", "enable"]);
    assert!(result.code == Some(1) && result.stderr.contains("set up TLS first"), "{result:?}");
}

#[tokio::test]
async fn the_range_journal_shows_a_user_only_bounds_within_its_grants() {
    let it = WithUsers::start(&["--stores", "1"], "");
    let (mut store, context) = it.store("root");
    for (start, end) in [("secret/1", "secret/2"), ("hidden", "inv/5")] {
        let request = kvrpcpb::DeleteRangeRequest {
            context: Some(context.clone()),
            start_key: start.into(),
            end_key: end.into(),
            ..Default::default()
        };
        let deleted = store.kv_delete_range(request).await.unwrap().into_inner();
        assert!(deleted.error.is_empty() && deleted.region_error.is_none(), "{deleted:?}");
    }
    let ranges = async |user| {
        let members = [&it.cluster.address];
        let client = Client::connect_over(it.dir.dialer(user), members, Options::default());
        let changes = client.await.unwrap().range_changes(&KeyRange::ALL, Timestamp::ZERO).await;
        let changes = changes.unwrap().unwrap().into_iter().filter(|change| !change.is_gap());
        Vec::from_iter(changes.map(|change| change.range))
    };
    assert_eq!(ranges("root").await.len(), 2);
    assert_eq!(ranges("ann").await, [KeyRange::new("inv/", "inv/5").unwrap()]);
}
