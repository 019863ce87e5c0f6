//! Every method and route leaves a line in the audit log, or has a reason not to.

mod routes;

use axum::http::Request;
use futures_util::future::join_all;
use kiva_net::{Dialer, HttpVersion};
use kiva_server_rpc::limits::THROTTLED_LINES_MAX;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tower::ServiceExt;

use super::{WithUsers, channel};

/// Services of a store. All others are called on a member.
const OF_STORES: [&str; 3] = ["tikvpb.", "tinykvpb.", "kivapb.Changes"];

/// Starts of the methods and routes that leave no line, whoever calls them, each with its reason.
const UNRECORDED: &[(&str, &str)] = &[
    (
        "pdpb.PD/Get pdpb.PD/Is pdpb.PD/QueryRegion pdpb.PD/ScanRegions pdpb.PD/BatchScanRegions \
         pdpb.PD/Tso schedulerpb.Scheduler/Get schedulerpb.Scheduler/ScanRegions \
         schedulerpb.Scheduler/Tso kivapb.Cluster/Get kivapb.Cluster/List kivapb.Cluster/Describe \
         kivapb.Cluster/Explain keyspacepb.Keyspace/Load keyspacepb.Keyspace/Watch \
         keyspacepb.Keyspace/Get resource_manager.ResourceManager/List \
         resource_manager.ResourceManager/Get resource_manager.ResourceManager/Acquire \
         tikvpb.Tikv/GetStoreSafeTS tikvpb.Tikv/GetHealthFeedback echopb.",
        "every user may read the cluster's state, and get timestamps and quotas",
    ),
    (
        "pdpb.PD/UpdateService pdpb.PD/SetGCBarrier pdpb.PD/DeleteGCBarrier \
         pdpb.PD/SetGlobalGCBarrier pdpb.PD/DeleteGlobalGCBarrier kivatxnpb.Txn/Hold",
        "every user moves its own GC barriers, all the time",
    ),
    (
        "etcdserverpb.KV/ etcdserverpb.Watch/ etcdserverpb.Lease/ v3electionpb. v3lockpb. \
         etcdserverpb.Auth/Authenticate etcdserverpb.Auth/AuthStatus etcdserverpb.Auth/UserGet \
         etcdserverpb.Auth/UserList etcdserverpb.Auth/RoleGet etcdserverpb.Auth/RoleList \
         etcdserverpb.Cluster/MemberList etcdserverpb.Maintenance/Status",
        "every user may use etcd's API, which has users of its own",
    ),
    (
        "tikvpb.Tikv/KvBatch tikvpb.Tikv/KvBufferBatchGet tikvpb.Tikv/KvCommit \
         tikvpb.Tikv/KvAtomicCommit tikvpb.Tikv/KvStampLocks tikvpb.Tikv/RawBatch \
         tikvpb.Tikv/RawChecksum tikvpb.Tikv/BatchCommands kivatxnpb.Txn/ tinykvpb.TinyKv/KvBatch \
         tinykvpb.TinyKv/KvCommit",
        "an empty request names no key that could be refused",
    ),
    (
        "tikvpb.Tikv/KvImport tikvpb.Tikv/CoprocessorStream tikvpb.Tikv/ReadIndex \
         tikvpb.Tikv/GetLockWaitHistory tinykvpb.TinyKv/Coprocessor",
        "it is not implemented",
    ),
    (
        "GET:/health GET:/livez GET:/ready GET:/metrics GET:/pd/ping",
        "probes and metrics need no certificate",
    ),
    (
        "GET:/pd/api/ GET:/config GET:/dashboard GET:/kiva/v1/auth GET:/kiva/v1/events \
         GET:/kiva/v1/status GET:/log-level GET:/status GET:/version GET:index",
        "every user may read the cluster's state",
    ),
    (
        "GET:/kiva/v1/txn/ POST:/kiva/v1/txn/ PUT:/kiva/v1/txn/ PATCH:/kiva/v1/txn/ \
         DELETE:/kiva/v1/txn/",
        "without the name of a method it only lists the methods",
    ),
];

/// The same for administrators only.
const UNRECORDED_FOR_ADMINS: &[(&str, &str)] = &[
    (
        "tikvpb.Tikv/KvGet tikvpb.Tikv/KvScan tikvpb.Tikv/KvPrewrite tikvpb.Tikv/KvFlush \
         tikvpb.Tikv/KvPessimisticLock tikvpb.Tikv/KvLockScan tikvpb.Tikv/KvReserve \
         tikvpb.Tikv/KvDeleteRange tikvpb.Tikv/Raw tikvpb.Tikv/Coprocessor tikvpb.Tikv/MvccGet \
         kivapb.Changes/ tinykvpb.",
        "reads and writes of keys are not recorded",
    ),
    (
        "tikvpb.Tikv/KVPessimisticRollback tikvpb.Tikv/KvTxnHeartBeat tikvpb.Tikv/KvCheck \
         tikvpb.Tikv/KvResolveLock tikvpb.Tikv/KvCleanup tikvpb.Tikv/BroadcastTxnStatus \
         tikvpb.Tikv/GetLockWaitInfo",
        "nor are the other steps of transactions",
    ),
];

/// Paths that answer only after an event, or when another session has ended.
const BLOCKING: [&str; 4] =
    ["/v3/election/campaign", "/v3/election/observe", "/v3/lock/lock", "/v3/watch"];

fn name_of(method: &MethodDescriptor) -> String {
    format!("{}/{}", method.parent_service().full_name(), method.name())
}

fn is_of_store(method: &MethodDescriptor) -> bool {
    OF_STORES.iter().any(|start| name_of(method).starts_with(start))
}

fn start() -> WithUsers {
    let it = WithUsers::start(&["--stores", "1"], "");
    it.ctl("root", "user add bob").done();
    it
}

/// Stops the cluster, and returns the test whether an audit line about the user has some words.
fn audit_log(it: WithUsers, user: &str) -> impl Fn(String) -> bool {
    let log = it.cluster.signal(Signal::TERM).stderr;
    let quoted = [format!("name=\"{user}\""), format!("\\\"{user}\\\"")];
    let is_own =
        |line: &&str| line.contains(" audit: ") && quoted.iter().any(|it| line.contains(it));
    let lines = Vec::from_iter(log.lines().filter(is_own).map(str::to_lowercase));
    move |words| lines.iter().any(|line| line.contains(&words.to_lowercase()))
}

/// Calls every method with an empty request, also in JSON. Returns those without a line.
async fn unrecorded_methods(user: &str) -> Vec<String> {
    let it = start();
    let dialer = it.dir.dialer(user);
    let store = channel(&dialer, &it.api(user).await.address);
    let member = channel(&dialer, &it.cluster.address);
    let pool = DescriptorPool::decode(kiva_proto::FILE_DESCRIPTOR_SET).unwrap();
    let methods = Vec::from_iter(pool.services().flat_map(|it| Vec::from_iter(it.methods())));
    let calls = methods.iter().map(|method| {
        let name = name_of(method);
        let port = if is_of_store(method) { &store } else { &member };
        let request = Request::post(format!("/{name}")).header("content-type", "application/grpc");
        let empty = tonic::body::Body::new(axum::body::Body::from(vec![0; 5]));
        port.clone().oneshot(request.header("grpc-timeout", "20S").body(empty).unwrap())
    });
    for response in join_all(calls).await {
        drop(response);
    }
    let gateways = routes::of_gateways();
    for (path, _) in &gateways {
        send(&dialer, &it.cluster.address, &format!("POST {path}")).await;
    }
    let has_line = audit_log(it, user);
    let is_recorded = |method: &MethodDescriptor| {
        // A store names its commands by their requests.
        has_line(format!("/{}\"", name_of(method)))
            || is_of_store(method)
                && [method.input().name(), &format!("{}Request", method.name())]
                    .iter()
                    .any(|request| has_line(format!("call=\"{request}\"")))
    };
    let gateways = gateways.into_iter().filter(|(path, _)| !has_line(format!("{path}\"")));
    let methods = methods.iter().filter(|it| !is_recorded(it)).map(name_of);
    methods.chain(gateways.map(|(_, method)| method)).collect()
}

/// Sends every verb to every other path, up to `per_cluster` to one cluster. Returns the routes
/// without a line, as `VERB:PATH`.
async fn unrecorded_routes(user: &str, per_cluster: usize) -> Vec<String> {
    let verbs = ["GET", "POST", "PUT", "PATCH", "DELETE"];
    let with_verbs = |path: String| verbs.map(|verb| format!("{verb} {path}"));
    let all = Vec::from_iter(routes::plain().into_iter().flat_map(with_verbs));
    let mut unrecorded = Vec::new();
    for routes in all.chunks(per_cluster) {
        let it = start();
        let dialer = it.dir.dialer(user);
        for route in routes {
            send(&dialer, &it.cluster.address, route).await;
        }
        let has_line = audit_log(it, user);
        // The log leaves a key out.
        let is_recorded = |route: &str| match route.strip_suffix("/key/0") {
            Some(start) => has_line(format!("call=\"{start}/key")),
            None => has_line(format!("call=\"{route}\"")),
        };
        unrecorded.extend(routes.iter().filter(|route| !is_recorded(route)));
    }
    let name = |it: &String| if it == "GET /" { "GET:index".into() } else { it.replace(' ', ":") };
    unrecorded.into_iter().map(name).collect()
}

/// Sends an empty object, and waits for the start of the response: streams have no end.
async fn send(dialer: &Dialer, address: &str, route: &str) {
    let request = format!("{route} HTTP/1.0\r\nhost: {address}\r\ncontent-length: 2\r\n\r\n{{}}");
    let mut stream = dialer.open(address, HttpVersion::Http1).await.unwrap();
    stream.write_all(request.as_bytes()).await.and(stream.flush().await).unwrap();
    if !BLOCKING.iter().any(|path| route.ends_with(path)) {
        stream.read_u8().await.expect(route);
    }
}

fn assert_reasons(calls: &[String], reasons: &[(&str, &str)]) {
    let starts = Vec::from_iter(reasons.iter().flat_map(|(starts, _)| starts.split_whitespace()));
    let lacks_reason = |call: &&String| !starts.iter().any(|start| call.starts_with(start));
    let missing = Vec::from_iter(calls.iter().filter(lacks_reason));
    assert!(missing.is_empty(), "no line in the audit log, and no reason: {missing:?}");
}

#[tokio::test]
async fn each_call_of_a_user_without_a_role_is_recorded_unless_it_has_a_reason() {
    assert_reasons(&unrecorded_methods("bob").await, UNRECORDED);
}

#[tokio::test]
async fn each_call_of_an_administrator_is_recorded_unless_it_has_a_reason() {
    assert_reasons(
        &unrecorded_methods("root").await,
        &[UNRECORDED, UNRECORDED_FOR_ADMINS].concat(),
    );
}

#[tokio::test]
async fn each_route_of_a_user_without_a_role_is_recorded_unless_it_has_a_reason() {
    // The log has a limit for refusals, and hardly any `GET` is one.
    assert_reasons(&unrecorded_routes("bob", THROTTLED_LINES_MAX).await, UNRECORDED);
}

#[tokio::test]
async fn each_route_of_an_administrator_is_recorded_unless_it_has_a_reason() {
    assert_reasons(&unrecorded_routes("root", usize::MAX).await, UNRECORDED);
}

#[tokio::test]
async fn the_log_says_once_that_it_leaves_refusals_out() {
    let it = start();
    let dialer = it.dir.dialer("bob");
    for id in 0..THROTTLED_LINES_MAX + 10 {
        send(&dialer, &it.cluster.address, &format!("DELETE /pd/api/v1/store/{id}")).await;
    }
    let log = it.cluster.signal(Signal::TERM).stderr;
    assert_eq!(log.matches("audit: too many different refusals").count(), 1, "{log}");
}
