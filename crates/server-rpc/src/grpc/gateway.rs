//! Paths of etcd's JSON gateway and of the transaction service. Rights and limits of a path are
//! those of its gRPC method.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};
use serde_json::{Value, json};
use tonic::Status;

/// Start of the paths of the transaction service in JSON.
pub const TXN_JSON_PREFIX: &str = "/kiva/v1/txn/";

/// Start of its paths in gRPC.
pub const TXN_GRPC_PREFIX: &str = "/kivatxnpb.Txn/";

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(kiva_proto::FILE_DESCRIPTOR_SET).expect("the build has encoded them")
});

/// Returns the method behind a path of etcd's gateway.
pub fn method(path: &str) -> Option<MethodDescriptor> {
    let (service, method) = match path.strip_prefix("/v3/").or(path.strip_prefix("/v3beta/"))? {
        "kv/range" => ("etcdserverpb.KV", "Range"),
        "kv/put" => ("etcdserverpb.KV", "Put"),
        "kv/deleterange" => ("etcdserverpb.KV", "DeleteRange"),
        "kv/txn" => ("etcdserverpb.KV", "Txn"),
        "kv/compaction" => ("etcdserverpb.KV", "Compact"),
        "watch" => ("etcdserverpb.Watch", "Watch"),
        "lease/grant" => ("etcdserverpb.Lease", "LeaseGrant"),
        "lease/revoke" => ("etcdserverpb.Lease", "LeaseRevoke"),
        "lease/keepalive" => ("etcdserverpb.Lease", "LeaseKeepAlive"),
        "lease/timetolive" => ("etcdserverpb.Lease", "LeaseTimeToLive"),
        "lease/leases" => ("etcdserverpb.Lease", "LeaseLeases"),
        "kv/lease/revoke" => ("etcdserverpb.Lease", "LeaseRevoke"),
        "kv/lease/timetolive" => ("etcdserverpb.Lease", "LeaseTimeToLive"),
        "kv/lease/leases" => ("etcdserverpb.Lease", "LeaseLeases"),
        "cluster/member/add" => ("etcdserverpb.Cluster", "MemberAdd"),
        "cluster/member/remove" => ("etcdserverpb.Cluster", "MemberRemove"),
        "cluster/member/update" => ("etcdserverpb.Cluster", "MemberUpdate"),
        "cluster/member/list" => ("etcdserverpb.Cluster", "MemberList"),
        "cluster/member/promote" => ("etcdserverpb.Cluster", "MemberPromote"),
        "maintenance/alarm" => ("etcdserverpb.Maintenance", "Alarm"),
        "maintenance/status" => ("etcdserverpb.Maintenance", "Status"),
        "maintenance/defragment" => ("etcdserverpb.Maintenance", "Defragment"),
        "maintenance/hash" => ("etcdserverpb.Maintenance", "Hash"),
        "maintenance/hashkv" => ("etcdserverpb.Maintenance", "HashKV"),
        "maintenance/snapshot" => ("etcdserverpb.Maintenance", "Snapshot"),
        "maintenance/transfer-leadership" => ("etcdserverpb.Maintenance", "MoveLeader"),
        "maintenance/downgrade" => ("etcdserverpb.Maintenance", "Downgrade"),
        "auth/enable" => ("etcdserverpb.Auth", "AuthEnable"),
        "auth/disable" => ("etcdserverpb.Auth", "AuthDisable"),
        "auth/status" => ("etcdserverpb.Auth", "AuthStatus"),
        "auth/authenticate" => ("etcdserverpb.Auth", "Authenticate"),
        "auth/user/add" => ("etcdserverpb.Auth", "UserAdd"),
        "auth/user/get" => ("etcdserverpb.Auth", "UserGet"),
        "auth/user/list" => ("etcdserverpb.Auth", "UserList"),
        "auth/user/delete" => ("etcdserverpb.Auth", "UserDelete"),
        "auth/user/changepw" => ("etcdserverpb.Auth", "UserChangePassword"),
        "auth/user/grant" => ("etcdserverpb.Auth", "UserGrantRole"),
        "auth/user/revoke" => ("etcdserverpb.Auth", "UserRevokeRole"),
        "auth/role/add" => ("etcdserverpb.Auth", "RoleAdd"),
        "auth/role/get" => ("etcdserverpb.Auth", "RoleGet"),
        "auth/role/list" => ("etcdserverpb.Auth", "RoleList"),
        "auth/role/delete" => ("etcdserverpb.Auth", "RoleDelete"),
        "auth/role/grant" => ("etcdserverpb.Auth", "RoleGrantPermission"),
        "auth/role/revoke" => ("etcdserverpb.Auth", "RoleRevokePermission"),
        "lock/lock" => ("v3lockpb.Lock", "Lock"),
        "lock/unlock" => ("v3lockpb.Lock", "Unlock"),
        "election/campaign" => ("v3electionpb.Election", "Campaign"),
        "election/proclaim" => ("v3electionpb.Election", "Proclaim"),
        "election/leader" => ("v3electionpb.Election", "Leader"),
        "election/observe" => ("v3electionpb.Election", "Observe"),
        "election/resign" => ("v3electionpb.Election", "Resign"),
        _ => return None,
    };
    DESCRIPTORS.get_service_by_name(service)?.methods().find(|it| it.name() == method)
}

/// Returns the name of the gRPC method behind a JSON path of the transaction service.
pub fn txn_method(path: &str) -> Option<&'static str> {
    Some(match path.strip_prefix(TXN_JSON_PREFIX)? {
        "begin" => "Begin",
        "get" => "Get",
        "scan" => "Scan",
        "commit" => "Commit",
        "settle" => "Settle",
        "watch" => "Watch",
        "hold" => "Hold",
        _ => return None,
    })
}

/// True for a path of the transaction service, in gRPC or JSON.
pub fn is_txn_path(path: &str) -> bool {
    path.starts_with(TXN_GRPC_PREFIX) || path.starts_with(TXN_JSON_PREFIX)
}

/// Returns the path of the gRPC method behind a path.
pub(crate) fn gateway_target(path: &str) -> Option<String> {
    match txn_method(path) {
        Some(name) => Some(format!("{TXN_GRPC_PREFIX}{name}")),
        None => method(path).as_ref().map(grpc_path),
    }
}

/// Returns the path of a method.
pub fn grpc_path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

/// Returns an error with the fields of all versions of etcd.
pub fn error_json(status: &Status) -> Value {
    json!({ "code": status.code() as i32, "message": status.message(), "error": status.message() })
}

/// Returns the last line of a stream that ends with an error.
pub fn error_line(status: &Status) -> Vec<u8> {
    format!("{}\n", json!({ "error": error_json(status) })).into_bytes()
}
