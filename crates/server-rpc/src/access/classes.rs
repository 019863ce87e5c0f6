//! Class of every gRPC method and HTTP route.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::http::Method;
use kiva_api::commands::{COMMANDS, CallClass};

use crate::grpc::gateway::{TXN_JSON_PREFIX, gateway_target};
use crate::grpc::unsupported::BR_BACKUP;
use CallClass::{Client, Node, Open, Operate};

/// Methods by service and class, besides a store's [`COMMANDS`]. A new method is unreachable with
/// TLS until it is listed.
const METHODS: &[(&str, CallClass, &str)] = &[
    ("grpc.health.v1.Health", Open, "Check List Watch"),
    (
        "tikvpb.Tikv",
        Client,
        "BatchCommands KvImport CoprocessorStream ReadIndex GetStoreSafeTS GetLockWaitHistory",
    ),
    (
        "tikvpb.Tikv",
        Operate,
        "RegisterLockObserver CheckLockObserver RemoveLockObserver PhysicalScanLock",
    ),
    ("tikvpb.Tikv", Node, "CheckLeader"),
    ("import_sstpb.ImportSST", Client, "Write Ingest MultiIngest DuplicateDetect"),
    ("import_sstpb.ImportSST", Operate, "SwitchMode"),
    (
        "pdpb.PD",
        Client,
        "GetMembers GetClusterInfo Tso GetMinTS GetExternalTimestamp IsBootstrapped \
         IsSnapshotRecovering GetStore GetAllStores GetRegion GetPrevRegion GetRegionByID \
         QueryRegion ScanRegions BatchScanRegions SplitRegions SplitAndScatterRegions \
         ScatterRegion GetOperator GetGCSafePoint UpdateServiceGCSafePoint GetGCState \
         SetGCBarrier DeleteGCBarrier SetGlobalGCBarrier DeleteGlobalGCBarrier \
         GetAllKeyspacesGCStates GetGCSafePointV2 UpdateServiceSafePointV2 GetClusterConfig \
         LoadGlobalConfig WatchGlobalConfig",
    ),
    (
        "pdpb.PD",
        Operate,
        "AllocID SetExternalTimestamp UpdateGCSafePoint UpdateGCSafePointV2 AdvanceTxnSafePoint \
         AdvanceGCSafePoint PutClusterConfig StoreGlobalConfig",
    ),
    (
        "pdpb.PD",
        Node,
        "Bootstrap PutStore StoreHeartbeat RegionHeartbeat ReportMinResolvedTS AskBatchSplit \
         ReportBatchSplit",
    ),
    ("keyspacepb.Keyspace", Client, "LoadKeyspace WatchKeyspaces GetAllKeyspaces"),
    ("keyspacepb.Keyspace", Operate, "UpdateKeyspaceState"),
    ("meta_storagepb.MetaStorage", Client, "Watch Get Put Delete"),
    (
        "resource_manager.ResourceManager",
        Client,
        "ListResourceGroups GetResourceGroup AcquireTokenBuckets",
    ),
    (
        "resource_manager.ResourceManager",
        Operate,
        "AddResourceGroup ModifyResourceGroup DeleteResourceGroup",
    ),
    (
        "kivapb.Cluster",
        Client,
        "GetSettings DescribeRegion ListRegions DescribeStore ListMembers ListOperators \
         ListOutcomes ExplainRegion GetUpgrade ListRangeChanges ExportMetadata PlanMetadata",
    ),
    (
        "kivapb.Cluster",
        Operate,
        "RemoveStore ChangeStore RemoveMember AddOperator CancelOperator ChangeWays AddKeyspace \
         AdvanceTimestamp ChangeUpgrade DrainStore FenceStore FenceLog ImportMetadata \
         RecordJournalGap ChangePermits",
    ),
    (
        "kivapb.Cluster",
        Node,
        "Enrol ReportLog ReportWaits ReportActivity ReportVersion IsRangeServed RecordRangeChange",
    ),
    ("kivapb.Changes", Client, "ScanChanges FindQuietRanges"),
    ("kivapb.RawSnapshots", Client, "Step"),
    ("kivapb.Backups", Operate, "RunTask"),
    ("kivapb.Replicas", Operate, "Digest Compact Salvage"),
    ("kivapb.Recovery", Operate, "ListReplicas Rebuild"),
    ("kivapb.Peers", Node, "Frames SendSnapshot"),
    ("kivapb.Meeting", Node, "Introduce CheckMember"),
    ("kivatxnpb.Txn", Client, "Begin Get Scan Commit Settle Watch Hold"),
    ("kivaetcdpb.Forwarding", Node, "Forward"),
    (
        "tinykvpb.TinyKv",
        Client,
        "KvGet KvScan KvPrewrite KvCommit KvCheckTxnStatus KvBatchRollback KvResolveLock RawGet \
         RawPut RawDelete RawScan Coprocessor",
    ),
    (
        "schedulerpb.Scheduler",
        Client,
        "GetMembers Tso GetStore GetAllStores GetRegion GetPrevRegion GetRegionByID ScanRegions \
         ScatterRegion GetOperator",
    ),
    ("schedulerpb.Scheduler", Operate, "UpdateGCSafePoint"),
    ("etcdserverpb.KV", Client, "Range RangeStream Put DeleteRange Txn Compact"),
    ("etcdserverpb.Watch", Client, "Watch"),
    (
        "etcdserverpb.Lease",
        Client,
        "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases",
    ),
    ("etcdserverpb.Cluster", Client, "MemberList"),
    ("etcdserverpb.Cluster", Operate, "MemberAdd MemberRemove MemberUpdate MemberPromote"),
    ("etcdserverpb.Maintenance", Client, "Status"),
    (
        "etcdserverpb.Maintenance",
        Operate,
        "Alarm Defragment Hash HashKV Snapshot MoveLeader Downgrade",
    ),
    ("etcdserverpb.Auth", Client, "Authenticate AuthStatus UserGet UserList RoleGet RoleList"),
    (
        "etcdserverpb.Auth",
        Operate,
        "AuthEnable AuthDisable UserAdd UserDelete UserChangePassword UserGrantRole \
         UserRevokeRole RoleAdd RoleDelete RoleGrantPermission RoleRevokePermission",
    ),
    ("kivaetcdpb.Migration", Operate, "TakeOver"),
    ("v3lockpb.Lock", Client, "Lock Unlock"),
    ("v3electionpb.Election", Client, "Campaign Proclaim Leader Observe Resign"),
    ("echopb.Echo", Client, "Get"),
];

/// Paths, each with those below it, and the class of `GET` and `HEAD` there. The first match
/// counts. Other HTTP methods are of class [`Operate`].
const ROUTES: &[(&str, CallClass)] = &[
    ("/health", Open),
    ("/livez", Open),
    ("/metrics", Open),
    ("/pd/api/v2/ready", Open),
    ("/pd/ping", Open),
    ("/ready", Open),
    ("/readyz", Open),
    ("/", Client),
    ("/config", Client),
    ("/dashboard", Client),
    ("/kiva/v1/debug", Operate),
    ("/kiva/v1", Client),
    ("/log-level", Client),
    ("/pd/api", Client),
    ("/status", Client),
    ("/version", Client),
];

/// Starts of the paths of class [`Client`] that change what all users share, or whose keys are not
/// checked. Once users are enabled, they are for administrators.
const FOR_ADMINS: &[&str] = &[
    "/import_sstpb.ImportSST/",
    "/kivapb.Cluster/ExportMetadata",
    "/kivapb.Cluster/PlanMetadata",
    "/kivapb.RawSnapshots/",
    "/meta_storagepb.MetaStorage/",
    "/pdpb.PD/LoadGlobalConfig",
    "/pdpb.PD/WatchGlobalConfig",
    "/pdpb.PD/Split",
    "/pdpb.PD/ScatterRegion",
    "/schedulerpb.Scheduler/ScatterRegion",
];

/// Returns true if a user without the role `admin` may make a call.
pub(super) fn is_for_all_users(class: CallClass, path: &str) -> bool {
    class == Client && !FOR_ADMINS.iter().any(|start| path.starts_with(start))
}

/// Returns true for a call of etcd's API, in gRPC or through its gateway.
pub(super) fn is_etcd(path: &str) -> bool {
    path.starts_with("/etcdserverpb.") || path.starts_with("/v3")
}

/// Returns the class of a request; `None` if its path is not listed.
pub(crate) fn class_of(method: &Method, path: &str) -> Option<CallClass> {
    if let Some(class) = class_of_method(path) {
        return Some(class);
    }
    // It only gets a refusal, but in the one form on which its client gives up.
    if path == BR_BACKUP {
        return Some(Client);
    }
    if let Some(target) = gateway_target(path) {
        return class_of_method(&target);
    }
    // The service answers a misspelt method with the names of the others.
    if path.starts_with(TXN_JSON_PREFIX) {
        return Some(Client);
    }
    let is_within = |route: &str| {
        path.strip_prefix(route)
            .is_some_and(|rest| rest.is_empty() || (route != "/" && rest.starts_with('/')))
    };
    let (_, class) = ROUTES.iter().find(|(route, _)| is_within(route))?;
    Some(if is_read(method) { *class } else { Operate })
}

/// True for a gRPC method that only nodes call.
pub(crate) fn is_node_method(path: &str) -> bool {
    class_of_method(path) == Some(Node)
}

/// True for the HTTP methods that change nothing.
pub(super) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

fn class_of_method(path: &str) -> Option<CallClass> {
    static BY_PATH: LazyLock<BTreeMap<String, CallClass>> = LazyLock::new(|| paths().collect());
    BY_PATH.get(path).copied()
}

fn paths() -> impl Iterator<Item = (String, CallClass)> {
    let commands = COMMANDS.iter().map(|it| ("tikvpb.Tikv", it.access, it.method));
    METHODS.iter().copied().chain(commands).flat_map(|(service, class, names)| {
        names.split_whitespace().map(move |name| (format!("/{service}/{name}"), class))
    })
}

#[cfg(test)]
mod tests {
    use prost_reflect::DescriptorPool;

    use super::*;

    #[test]
    fn every_method_of_every_service_has_one_class() {
        let pool = DescriptorPool::decode(kiva_proto::FILE_DESCRIPTOR_SET).unwrap();
        let mut defined = Vec::new();
        for service in pool.services() {
            let name = service.full_name();
            defined.extend(service.methods().map(|method| format!("/{name}/{}", method.name())));
        }
        let listed: Vec<_> = paths().filter(|(_, class)| *class != Open).map(|it| it.0).collect();
        let times = |path: &String| listed.iter().filter(|other| *other == path).count();
        let wrong: Vec<_> = defined.iter().filter(|path| times(path) != 1).collect();
        assert!(wrong.is_empty(), "list each of these once in METHODS: {wrong:?}");
        let unknown: Vec<_> = listed.iter().filter(|path| !defined.contains(path)).collect();
        assert!(unknown.is_empty(), "no service has these methods: {unknown:?}");
    }

    #[test]
    fn the_commands_of_a_batch_are_of_class_client() {
        let pool = DescriptorPool::decode(kiva_proto::FILE_DESCRIPTOR_SET).unwrap();
        let batch = pool.get_message_by_name("tikvpb.BatchCommandsRequest.Request").unwrap();
        let commands: Vec<_> =
            batch.fields().filter_map(|it| it.kind().as_message().cloned()).collect();
        let store = pool.get_service_by_name("tikvpb.Tikv").unwrap();
        let batched: Vec<_> = store.methods().filter(|it| commands.contains(&it.input())).collect();
        assert!(batched.len() > 20);
        for method in batched {
            let path = format!("/tikvpb.Tikv/{}", method.name());
            assert_eq!(class_of_method(&path), Some(Client), "{path}");
        }
    }

    #[test]
    fn routes_have_a_class_by_path_and_method() {
        for (method, path, class) in [
            (Method::GET, "/metrics", Some(Open)),
            (Method::HEAD, "/readyz/leader", Some(Open)),
            (Method::POST, "/metrics", Some(Operate)),
            (Method::GET, "/pd/ping", Some(Open)),
            (Method::GET, "/pd/api/v2/ready", Some(Open)),
            (Method::GET, "/pd/api/v2/keyspaces", Some(Client)),
            (Method::GET, "/", Some(Client)),
            (Method::GET, "/kiva/v1/debug", Some(Operate)),
            (Method::GET, "/pd/api/v1/stores", Some(Client)),
            (Method::DELETE, "/pd/api/v1/store/1", Some(Operate)),
            (Method::POST, "/v3/kv/put", Some(Client)),
            (Method::POST, "/kiva/v1/txn/commit", Some(Client)),
            (Method::POST, "/kiva/v1/txnx", Some(Operate)),
            (Method::POST, "/v3beta/cluster/member/remove", Some(Operate)),
            (Method::GET, "/kivapb.Peers/Frames", Some(Node)),
            (Method::POST, "/backup.Backup/backup", Some(Client)),
            (Method::GET, "/metricsx", None),
            (Method::GET, "//pd/api/v1/stores", None),
            (Method::POST, "/v3/kv/new", None),
            (Method::POST, "/pdpb.PD/New", None),
        ] {
            assert_eq!(class_of(&method, path), class, "{method} {path}");
        }
    }
}
