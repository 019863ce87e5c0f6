//! Bank transfers while leaders, regions and stores change.
//!
//! Eight clients transfer money, each with its own way to lock and commit. Meanwhile leaders move,
//! regions are split and merged, a store is killed, and another one is replaced. At the end all
//! processes are killed and restarted.
//!
//! An account holds its balance, and the number of transfers that each client made from it. So
//! every snapshot shows that the total is unchanged, and that each acknowledged transfer was
//! applied exactly once.

mod cluster;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cluster::{key, key_errors};
use kiva_compat::Ctl;
use kiva_launcher::LaunchedNode::{Member, Store};
use kiva_launcher::ProcessCluster;
use tikv_client::{
    CheckLevel, Config, Error, RetryOptions, Transaction, TransactionClient, TransactionOptions,
    Value,
};

const ACCOUNTS: usize = 60;
const START: u64 = 100;
/// Clients: a client for each combination of locking and commit mode.
const CLIENTS: usize = 8;
/// Accounts at which regions are split.
const SPLIT_ACCOUNTS: [usize; 2] = [20, 40];
/// Maximum number of attempts of a commit with an unknown outcome.
const COMMIT_ATTEMPTS_MAX: usize = 5;
/// Transfers that each client must complete between two disturbances.
const TRANSFERS: u64 = 4;
/// Timeout of every operation, so that the test fails instead of hanging. The locks of an abandoned
/// transaction block others for twenty seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Transfer counters of one client.
#[derive(Default)]
struct TransferCounts {
    /// Acknowledged transfers.
    acknowledged: AtomicU64,
    /// Acknowledged transfers and those with an unknown outcome.
    maximum: AtomicU64,
}

#[derive(Default)]
struct Bank {
    counts: [TransferCounts; CLIENTS],
    is_closed: AtomicBool,
}

/// State of an account, or the sum of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Account {
    balance: u64,
    transfers: [u64; CLIENTS],
}

impl Account {
    fn read(value: &str) -> Self {
        let mut numbers = value.split(' ').map(|number| number.parse().expect("a number"));
        let mut next = || numbers.next().expect("a balance, and a count for each client");
        Self { balance: next(), transfers: std::array::from_fn(|_| next()) }
    }

    fn write(&self) -> Value {
        let numbers = [self.balance].into_iter().chain(self.transfers);
        numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(" ").into()
    }
}

/// Returns the locking and commit mode of a client.
fn options(client: usize) -> TransactionOptions {
    let (options, retry) = match client & 1 {
        0 => (TransactionOptions::new_optimistic(), RetryOptions::default_optimistic()),
        _ => (TransactionOptions::new_pessimistic(), RetryOptions::default_pessimistic()),
    };
    let options = if client & 2 == 0 { options } else { options.use_async_commit() };
    let options = if client & 4 == 0 { options } else { options.try_one_pc() };
    options.retry_options(retry).drop_check(CheckLevel::None)
}

/// Outcome of a transfer.
enum Outcome {
    Committed,
    Refused,
    Unknown,
}

/// Transfers money between two accounts.
async fn transfer(client: &TransactionClient, number: usize, from: usize, to: usize) -> Outcome {
    let Ok(mut txn) = client.begin_with_options(options(number)).await else {
        return Outcome::Refused;
    };
    if change(&mut txn, number, from, to).await.is_err() {
        // If the rollback fails, the locks are released when they expire.
        let _ = txn.rollback().await;
        return Outcome::Refused;
    }
    for _ in 0..COMMIT_ATTEMPTS_MAX {
        match txn.commit().await {
            Ok(_) => return Outcome::Committed,
            // The inner error may belong to a retry, so it proves nothing.
            Err(Error::UndeterminedError(_)) => {}
            Err(error) if !key_errors(&error).is_empty() => {
                let _ = txn.rollback().await;
                return Outcome::Refused;
            }
            // A store was unavailable. Retrying the commit of the same transaction is safe.
            Err(_) => {}
        }
    }
    Outcome::Unknown
}

async fn change(txn: &mut Transaction, number: usize, from: usize, to: usize) -> Result<(), Error> {
    let is_pessimistic = options(number).is_pessimistic();
    let mut read = async |account| {
        let value = match is_pessimistic {
            true => txn.get_for_update(key(account)).await?,
            false => txn.get(key(account)).await?,
        };
        let value = String::from_utf8(value.expect("an account")).expect("numbers");
        Ok::<_, Error>(Account::read(&value))
    };
    let mut payer = read(from).await?;
    let mut payee = read(to).await?;
    let amount = payer.balance.min(1 + number as u64);
    payer.balance -= amount;
    payer.transfers[number] += 1;
    payee.balance += amount;
    txn.put(key(from), payer.write()).await?;
    txn.put(key(to), payee.write()).await
}

impl Bank {
    /// Makes transfers until the bank is closed.
    async fn serve(self: Arc<Self>, client: TransactionClient, number: usize) {
        // A linear congruential generator is random enough to choose accounts, and reproducible.
        let mut state = number as u64 * 2 + 1;
        let mut draw = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % below
        };
        let counts = &self.counts[number];
        while !self.is_closed.load(Ordering::SeqCst) {
            let from = draw(ACCOUNTS);
            // In half of the transfers the accounts are adjacent, and mostly in one region.
            let to = (from + 1 + draw(2) * draw(ACCOUNTS - 1)) % ACCOUNTS;
            counts.maximum.fetch_add(1, Ordering::SeqCst);
            match transfer(&client, number, from, to).await {
                Outcome::Committed => counts.acknowledged.fetch_add(1, Ordering::SeqCst),
                Outcome::Refused => counts.maximum.fetch_sub(1, Ordering::SeqCst),
                Outcome::Unknown => 0,
            };
        }
    }

    /// Returns the acknowledged transfers per client.
    fn acknowledged(&self) -> [u64; CLIENTS] {
        std::array::from_fn(|client| self.counts[client].acknowledged.load(Ordering::SeqCst))
    }

    /// Checks a snapshot that was taken after the `acknowledged` transfers.
    fn check_snapshot(&self, acknowledged: [u64; CLIENTS], accounts: &[Account]) {
        let mut all = Account::default();
        for account in accounts {
            all.balance += account.balance;
            for client in 0..CLIENTS {
                all.transfers[client] += account.transfers[client];
            }
        }
        assert_eq!(accounts.len(), ACCOUNTS);
        assert_eq!(all.balance, START * ACCOUNTS as u64, "the total has changed: {accounts:?}");
        for (client, found) in all.transfers.into_iter().enumerate() {
            let maximum = self.counts[client].maximum.load(Ordering::SeqCst);
            let right = acknowledged[client]..=maximum;
            assert!(
                right.contains(&found),
                "client {client}: {found} transfers, expected {right:?}"
            );
        }
    }

    /// Reads all accounts with the official client, which fails on a lock while its primary is not
    /// written yet. Then the read is retried.
    async fn audit(&self, client: &TransactionClient) {
        let began = Instant::now();
        loop {
            let acknowledged = self.acknowledged();
            let now = client.current_timestamp().await.expect("the scheduler is there");
            let options = TransactionOptions::new_optimistic();
            let found = client.snapshot(now, options).batch_get((0..ACCOUNTS).map(key)).await;
            let text = |value| String::from_utf8(value).expect("numbers");
            match found {
                Ok(found) => {
                    let accounts = found.map(|pair| Account::read(&text(pair.1)));
                    return self.check_snapshot(acknowledged, &accounts.collect::<Vec<_>>());
                }
                Err(error) => assert!(began.elapsed() < TIMEOUT, "reads keep failing: {error:?}"),
            }
        }
    }

    /// Reads all accounts with Kiva's own client, which also resolves the locks of abandoned
    /// transactions. The official client would wait forever for an abandoned async commit.
    fn audit_by_ctl(&self, ctl: &Ctl) {
        let acknowledged = self.acknowledged();
        let found = ctl.run(&["txn", "scan", "--limit", "1000"]).expect("the scan succeeds");
        let account =
            |pair: &serde_json::Value| Account::read(pair["value"].as_str().expect("text"));
        self.check_snapshot(acknowledged, &found.iter().map(account).collect::<Vec<_>>());
    }

    /// Waits until every client has made progress.
    fn await_progress(&self, ctl: &Ctl) {
        let before = self.acknowledged();
        let began = Instant::now();
        loop {
            self.audit_by_ctl(ctl);
            let now = self.acknowledged();
            if before.iter().zip(now).all(|(before, now)| now >= before + TRANSFERS) {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "a client makes no progress: {before:?}, {now:?}");
        }
    }
}

/// Repeats an operation until it succeeds: the scheduler may be busy with the region, or not know
/// its leader yet.
fn retry<T>(step: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(done) => return done,
            Err(error) => assert!(began.elapsed() < TIMEOUT, "{step}: {error:#}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the region of an account, and its stores, leader first.
fn region_with_stores(ctl: &Ctl, account: usize) -> anyhow::Result<(u64, Vec<u64>)> {
    let name = format!("key-{account:06}");
    let found = ctl.run(&["region", "find", &name, "--mode", "txn"])?;
    let region = found.first().ok_or_else(|| anyhow::anyhow!("no region"))?;
    let number = |value: &serde_json::Value| value.as_u64();
    let leader = number(&region["leader"]["store"]);
    let leader = leader.ok_or_else(|| anyhow::anyhow!("no leader"))?;
    let peers = region["peers"].as_array().into_iter().flatten();
    let others = peers.filter_map(|peer| number(&peer["store"])).filter(|store| *store != leader);
    let id = number(&region["id"]).ok_or_else(|| anyhow::anyhow!("no id"))?;
    Ok((id, [leader].into_iter().chain(others).collect()))
}

fn split_region(ctl: &Ctl, account: usize) {
    let name = format!("key-{account:06}");
    retry("split", || ctl.run(&["region", "split", &name, "--mode", "txn"]));
}

/// Moves the leader of an account's region to another store.
fn move_leader(ctl: &Ctl, account: usize) {
    let (_, stores) = retry("find", || region_with_stores(ctl, account));
    retry("move a leader", || {
        let (region, now) = region_with_stores(ctl, account)?;
        if now[0] == stores[0] {
            let region = region.to_string();
            let store = now[1].to_string();
            ctl.run(&["region", "transfer-leader", &region, &store])?;
        }
        anyhow::ensure!(
            region_with_stores(ctl, account)?.1[0] != stores[0],
            "the leader has not moved"
        );
        Ok(())
    });
}

/// Merges the region of an account with the adjacent region of another one.
fn merge_regions(ctl: &Ctl, account: usize, other: usize) {
    retry("merge", || {
        let region = region_with_stores(ctl, account)?.0;
        let target = region_with_stores(ctl, other)?.0;
        match region == target {
            true => Ok(Vec::new()),
            false => ctl.run(&["region", "merge", &region.to_string(), &target.to_string()]),
        }
    });
}

/// Returns the launcher's index for a store id.
fn store_index(cluster: &ProcessCluster, id: u64) -> anyhow::Result<usize> {
    let stores = Ctl::new(cluster).run(&["store", "list"])?;
    let is_at = |address| stores.iter().any(|it| it["id"] == id && it["address"] == address);
    let index =
        (0..cluster.store_count()).find(|at| cluster.address(Store(*at)).is_some_and(is_at));
    index.ok_or_else(|| anyhow::anyhow!("unknown store {id}"))
}

async fn connect(cluster: &ProcessCluster) -> TransactionClient {
    let config = Config::default().with_timeout(Duration::from_secs(10));
    TransactionClient::new_with_config(vec![cluster.schedulers()], config)
        .await
        .expect("it connects")
}

/// The client's `put` locks the key again, which would hide the loss of the first lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_between_a_locking_read_and_its_write_loses_no_update() {
    let mut cluster = ProcessCluster::from_env().expect("a binary");
    cluster.start(Member(0)).expect("the scheduler starts");
    cluster.start_store(0).expect("a store starts");
    let client = connect(&cluster).await;
    cluster.ctl(&["txn", "put", "balance", "1"]).expect("it commits");
    let mut reader = client.begin_with_options(options(1)).await.expect("it begins");
    reader.get_for_update("balance".to_owned()).await.expect("the key is free");

    cluster.kill(Store(0)).expect("the store was running");
    cluster.start_store(0).expect("the store restarts");
    cluster.ctl(&["txn", "get", "balance"]).expect("the store serves");
    let mut rival = client.begin_with_options(options(0)).await.expect("it begins");
    rival.put("balance".to_owned(), "100").await.expect("it is only buffered");
    let of_rival = rival.commit().await;
    let written = reader.put("balance".to_owned(), "2").await;
    let of_reader = written.and(reader.commit().await);
    assert!(of_rival.is_ok() != of_reader.is_ok(), "{of_rival:?}, {of_reader:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_total_is_constant_while_stores_fail() {
    let mut cluster = ProcessCluster::from_env().expect("a binary");
    cluster.start(Member(0)).expect("the scheduler starts");
    for index in 0..3 {
        cluster.start_store(index).expect("a store starts");
    }
    let ctl = Ctl::new(&cluster);
    let account = Account { balance: START, ..Account::default() };
    cluster::commit(&connect(&cluster).await, (0..ACCOUNTS).map(|n| (key(n), account.write())))
        .await;
    for account in SPLIT_ACCOUNTS {
        split_region(&ctl, account);
    }

    let bank = Arc::new(Bank::default());
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        clients.push(tokio::spawn(bank.clone().serve(connect(&cluster).await, number)));
    }
    let auditor = bank.clone();
    let reader = connect(&cluster).await;
    let audits = tokio::spawn(async move {
        let mut audits = 0;
        while !auditor.is_closed.load(Ordering::SeqCst) {
            auditor.audit(&reader).await;
            audits += 1;
        }
        audits
    });
    let began = Instant::now();
    let await_step = |step: &str| {
        bank.await_progress(&ctl);
        println!(
            "{:5.1} s: {step}, {} transfers",
            began.elapsed().as_secs_f64(),
            bank.acknowledged().iter().sum::<u64>()
        );
    };
    await_step("started");

    for account in [0, SPLIT_ACCOUNTS[0], SPLIT_ACCOUNTS[1]] {
        move_leader(&ctl, account);
    }
    await_step("leaders moved");
    split_region(&ctl, SPLIT_ACCOUNTS[0] / 2);
    split_region(&ctl, SPLIT_ACCOUNTS[1] + 5);
    await_step("regions split");
    merge_regions(&ctl, SPLIT_ACCOUNTS[0] / 2, 0);
    merge_regions(&ctl, SPLIT_ACCOUNTS[1], SPLIT_ACCOUNTS[1] + 5);
    await_step("regions merged");

    let (_, stores) = retry("find", || region_with_stores(&ctl, 0));
    let store = retry("find", || store_index(&cluster, stores[0]));
    cluster.kill(Store(store)).expect("the store was running");
    await_step("a leader killed");
    cluster.start_store(store).expect("the store restarts");
    await_step("the store restarted");

    let (_, stores) = retry("find", || region_with_stores(&ctl, SPLIT_ACCOUNTS[1]));
    let store = retry("find", || store_index(&cluster, stores[0]));
    cluster.kill(Store(store)).expect("the store was running");
    cluster.erase(Store(store)).expect("a writable directory");
    cluster.start_store(3).expect("a new store starts");
    let lost = stores[0].to_string();
    retry("remove", || ctl.run(&["store", "remove", &lost]));
    retry("replace", || {
        bank.audit_by_ctl(&ctl);
        let left = ctl.run(&["store", "list"])?;
        anyhow::ensure!(
            left.iter().all(|store| store["id"] != stores[0]),
            "the store still has peers"
        );
        Ok(())
    });
    await_step("a store replaced");

    bank.is_closed.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.expect("the client finishes");
    }
    bank.audit_by_ctl(&ctl);
    assert!(audits.await.expect("every audit succeeds") > 0);
    cluster.kill_and_restart().expect("all processes restart");
    bank.audit_by_ctl(&Ctl::new(&cluster));
    bank.audit(&connect(&cluster).await).await;
    println!(
        "{:5.1} s: restarted, acknowledged {:?}",
        began.elapsed().as_secs_f64(),
        bank.acknowledged()
    );
}
