//! Every method and route leaves a line in the audit log, or has a reason not to.

use axum::http::Request;
use futures_util::future::join_all;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use rustix::process::Signal;
use tower::ServiceExt;

use super::super::http;
use super::{WithUsers, channel};

/// Services of a store. All others are called on a member.
const OF_STORES: [&str; 3] = ["tikvpb.", "tinykvpb.", "kivapb.Changes"];

/// Starts of the methods that leave no line, whoever calls them, each with its reason.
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

/// Paths that stand for all below them: rights are checked before any routing. Every user may read
/// them, except the last.
const ROUTES: [&str; 10] = [
    "/",
    "/config",
    "/dashboard",
    "/kiva/v1/auth",
    "/log-level",
    "/pd/api/v1/store/0",
    "/pd/api/v2/keyspaces",
    "/status",
    "/version",
    "/kiva/v1/debug",
];

fn name_of(method: &MethodDescriptor) -> String {
    format!("{}/{}", method.parent_service().full_name(), method.name())
}

fn is_of_store(method: &MethodDescriptor) -> bool {
    OF_STORES.iter().any(|start| name_of(method).starts_with(start))
}

/// Makes every call with an empty request, and returns those without a line.
async fn unrecorded_calls(user: &str) -> Vec<String> {
    let it = WithUsers::start(&["--stores", "1"], "");
    it.ctl("root", "user add bob").done();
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
    let mut routes = Vec::new();
    for path in ROUTES {
        let verbs = ["GET", "POST", "PUT", "DELETE"].into_iter();
        for verb in verbs.skip(usize::from(Some(&path) != ROUTES.last())) {
            routes.push(format!("{verb} {path}"));
            http(&dialer, &it.cluster.address, &routes[routes.len() - 1], "").await;
        }
    }
    let log = it.cluster.signal(Signal::TERM).stderr;
    let quoted = [format!("name=\"{user}\""), format!("\\\"{user}\\\"")];
    let is_own =
        |line: &&str| line.contains(" audit: ") && quoted.iter().any(|it| line.contains(it));
    let lines = Vec::from_iter(log.lines().filter(is_own).map(str::to_lowercase));
    let has_line = |call: String| lines.iter().any(|line| line.contains(&call.to_lowercase()));
    let is_recorded = |method: &MethodDescriptor| {
        // A store names its commands by their requests.
        has_line(format!("/{}\"", name_of(method)))
            || is_of_store(method)
                && [method.input().name(), &format!("{}Request", method.name())]
                    .iter()
                    .any(|request| has_line(format!("call=\"{request}\"")))
    };
    routes.retain(|route| !has_line(format!("call=\"{route}\"")));
    methods.iter().filter(|it| !is_recorded(it)).map(name_of).chain(routes).collect()
}

fn assert_reasons(calls: &[String], reasons: &[(&str, &str)]) {
    let starts = Vec::from_iter(reasons.iter().flat_map(|(starts, _)| starts.split_whitespace()));
    let lacks_reason = |call: &&String| !starts.iter().any(|start| call.starts_with(start));
    let missing = Vec::from_iter(calls.iter().filter(lacks_reason));
    assert!(missing.is_empty(), "no line in the audit log, and no reason: {missing:?}");
}

#[tokio::test]
async fn each_call_of_a_user_without_a_role_is_recorded_unless_it_has_a_reason() {
    assert_reasons(&unrecorded_calls("bob").await, UNRECORDED);
}

#[tokio::test]
async fn each_call_of_an_administrator_is_recorded_unless_it_has_a_reason() {
    assert_reasons(&unrecorded_calls("root").await, &[UNRECORDED, UNRECORDED_FOR_ADMINS].concat());
}
