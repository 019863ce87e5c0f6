//! All HTTP paths, taken from the sources, because a router cannot list its routes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use kiva_server_rpc::grpc::gateway;
use kiva_status::page;

/// Arguments of `route` that are no literals, with their paths.
const COMPUTED: &[(&str, &str)] = &[
    ("POLICY_PATH", kiva_auth::POLICY_PATH),
    ("DEBUG_PATH", kiva_server_rpc::monitor::DEBUG_PATH),
    ("JSON_PATH", page::JSON_PATH),
    ("EVENTS_PATH", page::EVENTS_PATH),
    ("STYLE_PATH", page::STYLE_PATH),
    ("SCRIPT_PATH", page::SCRIPT_PATH),
    ("TXN_JSON_PREFIX", gateway::TXN_JSON_PREFIX),
    ("path(\"list\")", "/pd/api/v1/scheduler-config/evict-leader-scheduler/list"),
    ("path(\"config\")", "/pd/api/v1/scheduler-config/evict-leader-scheduler/config"),
    ("path(\"delete/{id}\")", "/pd/api/v1/scheduler-config/evict-leader-scheduler/delete/0"),
];

/// Those that stand for gRPC methods or for the gateway's paths, which are walked as such.
const METHODS: [&str; 3] = ["path", "&methods", "&format!(\"{TXN_GRPC_PREFIX}{{*method}}\")"];

fn crates() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Returns the path below which the literal routes of a file are nested.
fn prefix_of(file: &Path) -> &'static str {
    match file.to_str().unwrap() {
        name if name.ends_with("server-scheduler/src/http/keyspaces.rs") => "/pd/api/v2",
        name if name.contains("server-scheduler/src/http") => "/pd/api/v1",
        _ => "",
    }
}

fn path_of(file: &Path, argument: &str) -> Option<String> {
    if let Some(literal) = argument.strip_prefix('"') {
        let parts = literal.trim_end_matches('"').split('/');
        let parts =
            Vec::from_iter(parts.map(|part| if part.starts_with('{') { "0" } else { part }));
        return Some([prefix_of(file), &parts.join("/")].concat());
    }
    let known = COMPUTED.iter().find(|(name, _)| argument.ends_with(name));
    assert!(known.is_some() || METHODS.contains(&argument), "add {argument} of {file:?} here");
    known.map(|(_, path)| (*path).to_owned())
}

/// Returns a path for each route of any server.
pub(super) fn plain() -> BTreeSet<String> {
    let folders = fs::read_dir(crates()).unwrap().map(|entry| entry.unwrap());
    let servers = folders.filter(|it| it.file_name().to_string_lossy().starts_with("server"));
    let mut paths = BTreeSet::new();
    let files = servers.flat_map(|it| files_below(&it.path().join("src")));
    for file in files.filter(|it| !it.ends_with("tests.rs")) {
        let source = fs::read_to_string(&file).unwrap();
        let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let arguments = product.split(".route(").skip(1).map(|it| it.split(',').next().unwrap());
        paths.extend(arguments.filter_map(|argument| path_of(&file, argument.trim())));
    }
    assert!(paths.len() > 90, "only {paths:?}");
    paths
}

/// Returns the paths of the JSON gateways, each with the name of its gRPC method.
pub(super) fn of_gateways() -> Vec<(String, String)> {
    let source = fs::read_to_string(crates().join("server-rpc/src/grpc/gateway.rs")).unwrap();
    let arms = source.lines().filter_map(|line| line.trim().strip_prefix('"')?.split_once("\" =>"));
    let with_method = |(name, _)| {
        let [of_etcd, of_txn] = ["/v3/", gateway::TXN_JSON_PREFIX].map(|it| [it, name].concat());
        let etcd = gateway::method(&of_etcd).map(|it| (of_etcd, super::name_of(&it)));
        let txn = gateway::txn_method(&of_txn).map(|it| (of_txn, format!("kivatxnpb.Txn/{it}")));
        etcd.into_iter().chain(txn)
    };
    let paths = Vec::from_iter(BTreeSet::from_iter(arms.flat_map(with_method)));
    assert!(paths.len() > 50, "only {paths:?}");
    paths
}
