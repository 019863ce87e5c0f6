//! Bank workload: transfers between a thousand accounts, which span many regions.
//!
//! The first client that commits creates all accounts. Then each transfers money between two of
//! them, with or without locks, in a random commit mode. Some disconnect during a commit and leave
//! their locks. Others sum up all accounts, on any replica.
//!
//! Covers INV-bank: the total is constant at every timestamp. Contention is left to
//! [`swarm`](super::swarm), which checks every single read.

use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::{IgnorePoison, Key, KeyRange};
use kiva_client::{Client, ReadFrom, Transaction};

use super::{ClientTask, RETRY_PAUSE, Workload, WorkloadClient};
use crate::sim::Probability;

/// Number of accounts.
pub(crate) const ACCOUNTS: u64 = 1_000;
const INITIAL_BALANCE: u64 = 20;
const PREFIX: &str = "bank-";
const PAUSE_MAX: Duration = Duration::from_millis(60);

/// Workload of money transfers. Clones share its state.
#[derive(Clone, Default)]
pub struct Bank(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_stopped: bool,
    commits: u64,
    audits: u64,
    failure: Option<String>,
}

/// Client of the bank.
struct BankClient {
    client: WorkloadClient,
    cluster: Client,
    bank: Bank,
}

/// Returns the key of an account.
pub(crate) fn account(number: u64) -> Key {
    Key::from(format!("{PREFIX}{number:03}"))
}

fn balance(value: &[u8]) -> u64 {
    String::from_utf8_lossy(value).parse().expect("only this workload writes these keys")
}

impl Bank {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().ignore_poison()
    }

    fn connect(&self, client: WorkloadClient) -> BankClient {
        let cluster = client.kv.txn_client().expect("the cluster supports transactions");
        BankClient { client, cluster, bank: self.clone() }
    }
}

impl Workload for Bank {
    fn name(&self) -> &'static str {
        "bank"
    }

    fn clients(&self) -> u64 {
        8
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        Box::pin(self.connect(client).run())
    }

    fn stop(&self) {
        self.lock().is_stopped = true;
    }

    fn has_failed(&self) -> bool {
        self.lock().failure.is_some()
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let mut auditor = self.connect(client);
        Box::pin(async move {
            while auditor.audit().await.is_err() {
                auditor.client.clock.sleep(RETRY_PAUSE).await;
            }
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let State { commits, audits, failure, .. } = &*self.lock();
        match failure {
            Some(failure) => Err(failure.clone().into()),
            None => Ok(format!("balanced: {commits} committed, {audits} totals")),
        }
    }
}

impl BankClient {
    async fn run(mut self) {
        while !self.bank.lock().is_stopped {
            let audits = self.client.rng.happens(Probability::percent(15));
            // Under faults any call may fail.
            let _ = if audits { self.audit().await } else { self.transfer().await };
            let pause = self.client.rng.duration(&(Duration::ZERO..PAUSE_MAX));
            self.client.clock.sleep(pause).await;
        }
    }

    async fn begin(&mut self) -> Result<Transaction, Box<dyn Error>> {
        let replicas = [ReadFrom::Leader, ReadFrom::AnyReplica, ReadFrom::StaleReplica];
        let read_from = replicas[self.client.rng.index(replicas.len())];
        let modes = self.client.random_commit_modes();
        Ok(self.cluster.begin().await?.with_read_from(read_from).with_commit_modes(modes))
    }

    /// Checks the total of all accounts.
    async fn audit(&mut self) -> Result<(), Box<dyn Error>> {
        let must_exist = self.bank.lock().commits > 0;
        let txn = self.begin().await?;
        let pairs = if self.client.rng.happens(Probability::percent(50)) {
            txn.scan(KeyRange::prefix(PREFIX), usize::MAX).await?
        } else {
            txn.batch_get((0..ACCOUNTS).map(account).collect()).await?
        };
        let total: u64 = pairs.iter().map(|pair| balance(&pair.value)).sum();
        let mut state = self.bank.lock();
        state.audits += 1;
        if total != ACCOUNTS * INITIAL_BALANCE && (must_exist || !pairs.is_empty()) {
            let failure = format!("at {}, {} accounts have {total}", txn.start_ts(), pairs.len());
            state.failure.get_or_insert(failure);
        }
        Ok(())
    }

    /// Transfers money between two accounts, or creates the accounts if they do not exist.
    async fn transfer(&mut self) -> Result<(), Box<dyn Error>> {
        let mut txn = self.begin().await?;
        let rng = &mut self.client.rng;
        let first = rng.number(0..ACCOUNTS);
        let keys = vec![account(first), account((first + rng.number(1..ACCOUNTS)) % ACCOUNTS)];
        let mut pairs = txn.batch_get(keys.clone()).await?;
        if !pairs.is_empty() && rng.happens(Probability::percent(40)) {
            pairs = txn.batch_get_for_update(keys).await?;
        }
        if let [from, to] = &pairs[..] {
            let amount = rng.number(1..12).min(balance(&from.value));
            txn.put(from.key.clone(), (balance(&from.value) - amount).to_string());
            txn.put(to.key.clone(), (balance(&to.value) + amount).to_string());
        } else {
            for number in 0..ACCOUNTS {
                txn.insert(account(number), INITIAL_BALANCE.to_string())?;
            }
        }
        if let Some(Ok(_)) = self.client.commit(txn).await {
            self.bank.lock().commits += 1;
        }
        Ok(())
    }
}
