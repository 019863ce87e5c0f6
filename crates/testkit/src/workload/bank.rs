//! Bank workload: transfers between a thousand accounts, which span many regions.
//!
//! The first client that commits creates all accounts. Then each transfers money between two of
//! them, with or without locks, in a random commit mode. Some disconnect during a commit and leave
//! their locks. Others sum up all accounts, on any replica.
//!
//! Covers INV-bank: the total is constant at every timestamp. Every single read and outcome is
//! checked too, by [`log_replay`].

use std::collections::BTreeMap;
use std::error::Error;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::{IgnorePoison, Key, KeyRange};
use kiva_client::{Client, KvPair, ReadFrom, Transaction};

use super::{ClientTask, RETRY_PAUSE, Workload, WorkloadClient};
use crate::check::Value;
use crate::check::commit_log::CommitLog;
use crate::check::log_replay::{self, Answer, Observations, ObservedTxn, Step, WriteOp};
use crate::sim::Probability;

/// Number of accounts.
pub(crate) const ACCOUNTS: u64 = 1_000;
const INITIAL_BALANCE: u64 = 20;
const PREFIX: &str = "bank-";
const PAUSE_MAX: Duration = Duration::from_millis(60);

/// Workload of money transfers. Clones share its state.
#[derive(Clone)]
pub struct Bank {
    log: CommitLog,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_stopped: bool,
    commits: u64,
    audits: u64,
    observed: Observations,
    failure: Option<String>,
}

/// Client of the bank.
struct BankClient {
    client: WorkloadClient,
    cluster: Client,
    bank: Bank,
    /// Its current transaction.
    observed: ObservedTxn,
}

/// Returns the key of an account.
pub(crate) fn account(number: u64) -> Key {
    Key::from(format!("{PREFIX}{number:03}"))
}

fn balance(value: &[u8]) -> u64 {
    String::from_utf8_lossy(value).parse().expect("only this workload writes these keys")
}

impl Default for Bank {
    fn default() -> Self {
        Self { log: CommitLog::new((0..ACCOUNTS).map(account)), state: Arc::default() }
    }
}

impl Bank {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    fn connect(&self, client: WorkloadClient) -> BankClient {
        let cluster = client.kv.txn_client().expect("the cluster supports transactions");
        BankClient { client, cluster, bank: self.clone(), observed: ObservedTxn::default() }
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

    fn commit_log(&self) -> Option<CommitLog> {
        Some(self.log.clone())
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
        let State { commits, audits, observed, failure, .. } = &*self.lock();
        if let Some(failure) = failure {
            return Err(failure.clone().into());
        }
        log_replay::check(&self.log.keys(), observed)?;
        Ok(format!("balanced: {commits} committed, {audits} totals"))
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
        let begin = self.bank.log.event();
        let txn = self.cluster.begin().await?;
        self.observed = ObservedTxn { start_ts: txn.start_ts(), begin, ..Default::default() };
        Ok(txn.with_read_from(read_from).with_commit_modes(modes))
    }

    fn add_step(&mut self, key: Key, step: Step) {
        self.observed.steps.push((key, step, self.bank.log.event()));
    }

    fn add_reads(&mut self, keys: &[Key], pairs: &[KvPair], step: fn(Option<Value>) -> Step) {
        let found = BTreeMap::from_iter(pairs.iter().map(|pair| (&pair.key, &pair.value)));
        for key in keys {
            self.add_step(key.clone(), step(found.get(key).copied().cloned()));
        }
    }

    /// Checks the total of all accounts.
    async fn audit(&mut self) -> Result<(), Box<dyn Error>> {
        let must_exist = self.bank.lock().commits > 0;
        let txn = self.begin().await?;
        let keys = Vec::from_iter((0..ACCOUNTS).map(account));
        let pairs = if self.client.rng.happens(Probability::percent(50)) {
            txn.scan(KeyRange::prefix(PREFIX), usize::MAX).await?
        } else {
            txn.batch_get(keys.clone()).await?
        };
        self.add_reads(&keys, &pairs, Step::Read);
        let total: u64 = pairs.iter().map(|pair| balance(&pair.value)).sum();
        let mut state = self.bank.lock();
        state.audits += 1;
        state.observed.txns.push(take(&mut self.observed));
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
        self.add_reads(&keys, &pairs, Step::Read);
        if !pairs.is_empty() && self.client.rng.happens(Probability::percent(40)) {
            pairs = txn.batch_get_for_update(keys.clone()).await?;
            self.add_reads(&keys, &pairs, Step::LockingRead);
        }
        if let [from, to] = &pairs[..] {
            let amount = self.client.rng.number(1..12).min(balance(&from.value));
            let balances = [balance(&from.value) - amount, balance(&to.value) + amount];
            for (pair, balance) in pairs.into_iter().zip(balances) {
                txn.put(pair.key.clone(), balance.to_string());
                self.add_step(pair.key, Step::Write(WriteOp::Put(balance.to_string().into())));
            }
        } else {
            for key in (0..ACCOUNTS).map(account) {
                txn.insert(key.clone(), INITIAL_BALANCE.to_string())?;
                self.add_step(key, Step::Insert(INITIAL_BALANCE.to_string().into()));
            }
        }
        match self.client.commit(txn).await {
            Some(Ok(commit_ts)) => {
                self.bank.lock().commits += 1;
                self.observed.answers.push(Answer::Committed(commit_ts));
                self.observed.acknowledged = Some(self.bank.log.event());
            }
            Some(Err(error)) if !error.is_unknown() => self.observed.answers.push(Answer::Failed),
            _ => {}
        }
        self.bank.lock().observed.txns.push(take(&mut self.observed));
        Ok(())
    }
}
