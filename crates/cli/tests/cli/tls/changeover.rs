//! Changes of mode and of certificates while clients write.

use std::time::Duration;
use std::{fs, thread};

use kiva_client::{Client, Options};
use kiva_net::{Dialer, HttpVersion};
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::task::{JoinSet, block_in_place};

use super::{CertDir, free_addresses, http, words};
use crate::cluster::replicated;
use crate::process::Server;

/// Clients that count up, one in a raw key and one in transactions. Any error fails the test.
struct CountingLoad {
    writers: JoinSet<()>,
    counts: Vec<watch::Receiver<u64>>,
}

impl CountingLoad {
    async fn start(dialer: Dialer, schedulers: &str, name: &str) -> Self {
        let options = Options { timeout: Duration::from_secs(60), ..Options::default() };
        let client = Client::connect_over(dialer, [schedulers], options).await.unwrap();
        let mut load = Self { writers: JoinSet::new(), counts: Vec::new() };
        for is_raw in [true, false] {
            let client = client.clone();
            let key = format!("{name}-{is_raw}");
            let (count, counted) = watch::channel(0);
            load.counts.push(counted);
            load.writers.spawn(async move {
                for number in (1..).take_while(|_| !count.is_closed()) {
                    count_up(&client, &key, number, is_raw).await;
                    count.send_replace(number);
                }
            });
        }
        load
    }

    /// Waits until each client has begun and completed another write.
    async fn progress(&mut self) {
        for count in &mut self.counts {
            let before = *count.borrow();
            count.wait_for(|count| *count > before + 1).await.expect("no client has an error");
        }
    }

    async fn stop(self) {
        drop(self.counts);
        self.writers.join_all().await;
    }
}

async fn count_up(client: &Client, key: &str, number: u64, is_raw: bool) {
    let key = key.to_owned();
    let value = number.to_string();
    let before = if is_raw {
        let before = client.raw().get(key.clone()).await.unwrap();
        client.raw().put(key, value).await.unwrap();
        before
    } else {
        let mut transaction = client.begin().await.unwrap();
        let before = transaction.get(key.clone()).await.unwrap();
        transaction.put(key, value);
        transaction.commit().await.unwrap();
        before
    };
    assert_eq!(before, (number > 1).then(|| (number - 1).to_string().into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_changes_from_off_to_required_without_an_error_at_a_client() {
    let dir = CertDir::new(&["app"]);
    let addresses = free_addresses::<9>();
    let clients = &addresses[..3];
    let peers = &addresses[3..6];
    let stores = &addresses[6..];
    let schedulers = clients.join(",");
    let start = |position: usize, mode: &str| {
        let mut args = match position {
            0..3 => vec![
                "scheduler".to_owned(),
                format!("--name={position}"),
                format!("--addr={}", clients[position]),
                format!("--peer-addr={}", peers[position]),
                format!("--initial-cluster=0={},1={},2={}", peers[0], peers[1], peers[2]),
            ],
            _ => vec![
                "store".to_owned(),
                format!("--schedulers={schedulers}"),
                format!("--addr={}", stores[position - 3]),
                "--status-addr=127.0.0.1:0".to_owned(),
            ],
        };
        args.extend([
            format!("--data-dir={}", dir.path(&position.to_string())),
            format!("--tls={mode}"),
        ]);
        Server::start(&words(&[args, dir.flags("node")].concat()))
    };
    let mut servers = thread::scope(|scope| {
        let all = Vec::from_iter((0..6).map(|at| scope.spawn(move || start(at, "off"))));
        Vec::from_iter(all.into_iter().map(|starting| starting.join().unwrap()))
    });
    replicated(&servers[0], 3);

    let listed = servers[0].ctl(&["store", "list", "--json"]).done();
    let store_id = |address: &str| {
        let mut all = listed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        all.find(|store| store["address"] == address).unwrap()["id"].to_string()
    };

    for (mode, dialer, flags) in
        [("accept", Dialer::Tcp, vec![]), ("required", dir.dialer("app"), dir.flags("app"))]
    {
        let mut load = CountingLoad::start(dialer, &schedulers, mode).await;
        // Schedulers and stores in turns, so that each kind meets both modes of the other.
        for position in [3_usize, 0, 4, 1, 2, 5] {
            load.progress().await;
            block_in_place(|| {
                // A write that meets the end of its leader has an unknown outcome.
                if let Some(store) = position.checked_sub(3) {
                    let drain = ["store", "drain", &store_id(&stores[store]), "--timeout=120"];
                    servers[0].ctl(&[&drain[..], &words(&flags)].concat()).done();
                }
                let stopped = servers.remove(position).signal(Signal::TERM);
                assert!(stopped.status.success(), "{}", stopped.stderr);
                assert!(!stopped.stderr.contains("refused a"), "{}", stopped.stderr);
                servers.insert(position, start(position, mode));
            });
        }
        load.progress().await;
        load.stop().await;
    }
    for address in &addresses {
        let (_, answer) = http(&Dialer::Tcp, address, "GET /health", "").await;
        assert!(answer.contains("this port speaks TLS"), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn certificates_and_their_ca_are_replaced_under_load() {
    let old = CertDir::new(&["app", "eve"]);
    let new = CertDir::new(&["app"]);
    let server = old.playground(&[], &format!("crl-path = {:?}", old.path("crl.pem")));
    // On a busy machine a leader would step down, and leave a write with an unknown outcome.
    let patient = ["config", "set", "election-timeout-ms", "5000"];
    server.ctl(&[&words(&old.flags("app"))[..], &patient].concat()).done();
    let mut load = CountingLoad::start(old.dialer("app"), &server.address, "key").await;
    let ctl = |dir: &CertDir| {
        block_in_place(|| {
            server.ctl(&[&words(&dir.flags("app"))[..], &["raw", "get", "key-true"]].concat())
        })
    };
    let replace = |name: &str| fs::copy(new.path(name), old.path(name)).unwrap();

    let mut eve = old.dialer("eve").open(&server.address, HttpVersion::Http2).await.unwrap();
    old.cert(&["revoke", &old.path("eve.pem")]).done();
    server.send(Signal::HUP);
    assert!(eve.read_u8().await.is_err(), "the connection of a revoked client is closed");

    let both = [&old, &new].map(|dir| fs::read_to_string(dir.path("ca.pem")).unwrap()).concat();
    fs::write(old.path("ca.pem"), both).unwrap();
    load.progress().await;
    ctl(&old).done();
    // Without its key the new certificate is not used.
    replace("node.pem");
    ctl(&old).done();
    let (_, metrics) = http(&old.anonymous(), &server.address, "GET /metrics", "").await;
    for line in [
        "kiva_certificate_reload_failed 1\n".to_owned(),
        format!("kiva_certificate_expiry_timestamp_seconds{{file={:?}}} ", old.path("node.pem")),
        "kiva_connections{port=\"client\",tls=\"no\"} 0\n".to_owned(),
    ] {
        assert!(metrics.contains(&line), "{line} in {metrics}");
    }
    assert!(!metrics.contains("port=\"client\",tls=\"yes\"} 0"), "{metrics}");
    assert!(ctl(&new).stderr.contains("another CA"));
    replace("node-key.pem");
    load.progress().await;
    ctl(&new).done();
    replace("ca.pem");
    assert!(ctl(&old).stderr.contains("a CA that it does not trust"));
    replace("app.pem");
    replace("app-key.pem");
    ctl(&old).done();
    load.progress().await;
    load.stop().await;
    let log = server.signal(Signal::TERM).stderr;
    assert!(
        log.contains("keeping the previous ones") && log.contains("is not the key of"),
        "{log}"
    );
}
