//! Limits of the servers under a cap on memory: each with a request just past it, and with the
//! largest honest use below it.
//!
//! Every case has a scheduler and a store of its own. While its client still holds what it has
//! opened, another one writes and scans. `cargo xtask limits` prints all cases as a table.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]
#![expect(clippy::disallowed_methods, reason = "the table has the time of each refusal")]

mod cases;
mod client;
mod honest;

use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use kiva_net::{Dialer, TlsCredentials, TlsFiles};
use tempfile::TempDir;

use crate::process::{Server, kiva};
use client::GreedyClient;

/// Budget of the store, the smallest that there is, and the cap on each process, in MiB.
const BUDGET: u64 = 128;
const CAP: u64 = 768;

/// Highest peak that passes, in MiB. A binary of the profile `dev` takes 60 MiB at rest.
const PEAK_MAX: u64 = 2 * BUDGET;

/// Timeout of a case: longer than any deadline of a server.
const CASE_TIMEOUT: Duration = Duration::from_secs(100);

/// One limit, with a client that exceeds it or stays just below it.
struct LimitCase {
    limit: &'static str,
    request: &'static str,
    setup: CaseSetup,
    /// Returns the refusal, or else what has become of the requests.
    run: for<'a> fn(&'a mut GreedyClient) -> LocalBoxFuture<'a, String>,
    /// Words of the refusal.
    expected: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CaseSetup {
    Plain,
    /// TLS is required, and the client has no certificate.
    Anonymous,
    /// The soft limit of open files is 256, the hard one 1,024.
    FewFiles,
}

/// Scheduler and store, each under the cap.
struct CappedCluster {
    store: Server,
    scheduler: Server,
    member_address: String,
    /// Flags with the certificate of a node; none without TLS.
    tls_flags: Vec<String>,
    dir: TempDir,
}

impl CappedCluster {
    fn start(setup: CaseSetup) -> Self {
        let dir = TempDir::new().unwrap();
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        let mut tls_flags = Vec::new();
        if setup == CaseSetup::Anonymous {
            kiva(&["cert", "--dir", &path(""), "ca"]).done();
            kiva(&["cert", "--dir", &path(""), "node", "127.0.0.1"]).done();
            let files = [("ca", "ca.pem"), ("cert", "node.pem"), ("key", "node-key.pem")];
            tls_flags = files.map(|(flag, file)| format!("--{flag}-path={}", path(file))).into();
        }
        // The cap counts reserved memory too, so the allocator has to reserve in small steps.
        let mut shell = format!("ulimit -d {}; export MIMALLOC_ARENA_RESERVE=32MiB", CAP * 1024);
        if setup == CaseSetup::FewFiles {
            shell += "; ulimit -S -n 256; ulimit -H -n 1024";
        }
        let start = |args: &[&str]| {
            let tls = tls_flags.iter().map(String::as_str);
            let args = args.iter().copied().chain(["--addr=127.0.0.1:0"]).chain(tls);
            Server::start_after(&shell, &args.collect::<Vec<_>>())
        };
        let free = kiva_launcher::free_address();
        let data = path("scheduler");
        let scheduler =
            start(&["scheduler", "--name=one", "--peer-addr", &free, "--data-dir", &data]);
        let config = path("store.toml");
        std::fs::write(&config, format!("[store]\nmemory-bytes = {}", BUDGET << 20)).unwrap();
        let store = ["store", "--status-addr=127.0.0.1:0", "--config", &config];
        let place = ["--schedulers", &scheduler.address, "--data-dir", &path("store")];
        let store = start(&[&store[..], &place].concat());
        Self { store, scheduler, member_address: free, tls_flags, dir }
    }

    /// Returns a dialer without a certificate.
    fn dialer(&self) -> Dialer {
        if self.tls_flags.is_empty() {
            return Dialer::Tcp;
        }
        let files = TlsFiles::default().with_ca(self.dir.path().join("ca.pem"));
        Dialer::tls(TlsCredentials::open(files).unwrap())
    }

    /// Returns true if a new client can write 100 kB and scan them.
    fn serves(&self) -> bool {
        let value = "v".repeat(100_000);
        let ctl = |args: &[&str]| {
            let tls = self.tls_flags.iter().map(String::as_str);
            self.scheduler.ctl(&tls.chain(args.iter().copied()).collect::<Vec<_>>())
        };
        ctl(&["raw", "put", "other", &value]).code == Some(0)
            && ctl(&["raw", "scan", "other"]).stdout.contains(&value[..20])
    }
}

/// Plays a case, and returns its row of the table: as an error if the case has failed.
async fn play(case: &LimitCase, peak_max: u64) -> Result<String, String> {
    let cluster = CappedCluster::start(case.setup);
    let mut client = GreedyClient::new(&cluster).await;
    let refusal = tokio::time::timeout(CASE_TIMEOUT, (case.run)(&mut client)).await;
    let seconds = Instant::now().duration_since(client.started).as_secs_f64();
    let refusal = refusal.unwrap_or_else(|_| "no answer".to_owned());
    let is_served = cluster.serves();
    let peak =
        |server: &Server| server.try_peak_memory().map_or("ended".into(), |it| it.to_string());
    let LimitCase { limit, request, expected, .. } = case;
    let row = format!(
        "| {limit} | {request} | {refusal} | {seconds:.2} | {} | {} | {} |",
        peak(&cluster.store),
        peak(&cluster.scheduler),
        if is_served { "yes" } else { "no" },
    );
    let peaks = [&cluster.store, &cluster.scheduler].map(Server::try_peak_memory);
    let is_small = peaks.iter().all(|peak| peak.is_some_and(|peak| peak <= peak_max));
    if refusal.contains(expected) && is_served && is_small { Ok(row) } else { Err(row) }
}

async fn check(limit: &str) {
    let case = cases::ALL.iter().find(|case| case.limit == limit).expect("a case");
    play(case, PEAK_MAX).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_of_large_puts_waits_for_memory() {
    let case = honest::ALL.iter().find(|case| case.limit == "share of requests, store");
    play(case.expect("a case"), CAP).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_a_certificate_cannot_send_large_requests() {
    check("no certificate: 4 KiB after gzip").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_open_files_is_raised_and_bounds_the_connections() {
    check("384 clients with 1,024 files").await;
}

#[test]
fn a_budget_above_the_memory_of_the_machine_is_named() {
    let dir = TempDir::new().unwrap();
    let store = ["store", "--check-config", "--schedulers=127.0.0.1:1", "--addr=127.0.0.1:0"];
    let place = ["--status-addr=127.0.0.1:0", "--data-dir", dir.path().to_str().unwrap()];
    let warnings =
        |budget| kiva(&[&store[..], &place, &["--memory-bytes", budget]].concat()).stderr;
    let expected = "`store.memory-bytes` is 1000000000000000, but the";
    assert!(warnings("1000000000000000").contains(expected));
    assert!(!warnings("0").contains("memory-bytes"));
}

/// Plays the cases whose limit contains `KIVA_LIMITS_ONLY`, against `KIVA_BIN` if that is set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; `cargo xtask limits` runs it"]
async fn table() {
    let only = std::env::var("KIVA_LIMITS_ONLY").unwrap_or_default();
    let mut failed = Vec::new();
    // Honest clients store their data, so the caches of the scheduler fill: it has no budget.
    for (title, all, peak_max) in
        [("excess", cases::ALL, PEAK_MAX), ("honest use", honest::ALL, CAP)]
    {
        println!(
            "\n| limit | {title} | outcome | s | store, MiB | scheduler, MiB | others served |"
        );
        println!("|---|---|---|---:|---:|---:|---|");
        for case in all.iter().filter(|case| case.limit.contains(&only)) {
            let row = play(case, peak_max).await.inspect_err(|_| failed.push((title, case.limit)));
            println!("{}", row.unwrap_or_else(|row| row));
        }
    }
    assert!(failed.is_empty(), "failed: {failed:?}");
}
