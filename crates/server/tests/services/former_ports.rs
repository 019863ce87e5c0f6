//! Store ports that are written against the former requests and replies.

#![allow(clippy::unwrap_used, reason = "tests may panic")]
#![allow(deprecated, reason = "the subject of the test")]

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kiva_base::clock::BoxFuture;
use kiva_client::rpc::{CallError, Command, Context, Reply, Store, StorePort};
use kiva_client::{
    ApiVersion, Client, CommitModes, KeyRange, KvPair, Options, Ports, RawError, Ttl,
};
use kiva_net::Dialer;
use kiva_node::{ClusterListeners, ClusterOptions, Servers};
use kiva_testkit::client_world::World;

/// Port that records the names of commands, and passes them on.
struct Recorder {
    inner: Arc<dyn StorePort>,
    names: Mutex<BTreeSet<&'static str>>,
}

impl StorePort for Recorder {
    fn call(
        &self,
        store: &Arc<Store>,
        context: &Context,
        command: &Command,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Reply, CallError>> {
        self.names.lock().unwrap().insert(command.name());
        self.inner.call(store, context, command, timeout)
    }
}

fn pair(key: &'static str, value: &'static str) -> KvPair {
    KvPair { key: key.into(), value: value.into() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_pass_through_a_former_port() {
    let dir = tempfile::tempdir().unwrap();
    let api_version = ApiVersion::V2;
    let cluster = ClusterOptions { api_version: Some(api_version), ..Default::default() };
    let servers =
        Servers::start(dir.path(), &cluster, ClusterListeners::loopback(1, 1).unwrap()).unwrap();
    let options =
        Options { api_version, commit_modes: CommitModes::TWO_PHASES, ..Default::default() };
    let ports =
        Ports::over(Dialer::Tcp, vec![servers.addresses()[0].to_string()], &options).unwrap();
    let recorder = Arc::new(Recorder { inner: ports.stores.clone(), names: Mutex::default() });
    let client = Client::over(Ports { stores: recorder.clone(), ..ports }, options).await.unwrap();
    let hour = Duration::from_secs(3_600);
    let range = KeyRange::new("a", "c").unwrap();

    let raw = client.raw();
    raw.put("a", "1").await.unwrap();
    raw.batch_put(vec![pair("b", "2"), pair("c", "3")], hour).await.unwrap();
    assert!(matches!(raw.get_ttl("b").await, Ok(Some(Ttl::Left(_)))));
    assert_eq!(raw.scan_reverse(range.clone(), 9).await.unwrap(), [pair("b", "2"), pair("a", "1")]);
    assert!(raw.compare_and_swap("c", Some("3".into()), "4", hour).await.unwrap().swapped);
    assert_eq!(raw.checksum(range.clone()).await.unwrap().pairs, 2);
    raw.delete_range(range.clone()).await.unwrap();
    assert_eq!(raw.batch_get(vec!["a".into(), "c".into()]).await.unwrap(), [pair("c", "4")]);

    let mut txn = client.begin().await.unwrap();
    assert_eq!(txn.get_for_update("a").await.unwrap(), None);
    txn.put("a", "5");
    txn.put("b", "6");
    txn.commit().await.unwrap();
    let mut large = client.begin_large().await.unwrap().with_flush_size(1);
    for key in ["a", "x", "y", "z"] {
        large.put(key, "7").await.unwrap();
    }
    assert_eq!(large.get("a").await.unwrap().unwrap(), "7");
    // The reader passes the lock of the running transaction.
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    assert_eq!(snapshot.scan_reverse(range, 9).await.unwrap(), [pair("b", "6"), pair("a", "5")]);

    let names = recorder.names.lock().unwrap().clone();
    for name in ["RawScan", "KvPessimisticLock", "KvCommit", "KvFlush", "KvBufferBatchGet"] {
        assert!(names.contains(name), "{name} is not in {names:?}");
    }
}

/// Returns the result of a read through a port around that of the world.
fn get_through(
    wrap: impl FnOnce(Arc<dyn StorePort>) -> Arc<dyn StorePort>,
) -> Result<Option<bytes::Bytes>, RawError> {
    let world = World::raw(&[]);
    let ports = world.ports(u64::MAX);
    let ports = Ports { stores: wrap(ports.stores), ..ports };
    let client = world.run(Client::with_ports(ports, Options::default())).unwrap();
    world.run(client.raw().get("a"))
}

fn recorder(inner: Arc<dyn StorePort>) -> Arc<dyn StorePort> {
    Arc::new(Recorder { inner, names: Mutex::default() })
}

#[test]
fn a_port_with_neither_send_nor_call_fails_its_commands() {
    struct Empty;
    impl StorePort for Empty {}

    let sent = get_through(|_| Arc::new(Empty));
    assert!(matches!(sent, Err(RawError::Unserved(_))), "{sent:?}");
    let called = get_through(|_| recorder(Arc::new(Empty)));
    assert!(matches!(called, Err(RawError::Unserved(_))), "{called:?}");
    // Here both defaults run as well, but each for another port.
    assert_eq!(get_through(|inner| recorder(recorder(inner))), Ok(None));
}
