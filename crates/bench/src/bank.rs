//! Bank workload: transfers between accounts, with a constant total.
//!
//! An account is a key. Its balance is stored as the sequence number of the value, so the value
//! identifies its account as well. Balances wrap around, so no transfer is refused, and the total
//! stays correct.

use bytes::Bytes;
use kiva_client::KvPair;
use kiva_console::exit::{CliError, ExitStatus};

use super::BenchPlan;
use super::target::BenchTarget;
use super::value::{self, KeyFamily, Random};
use super::workload::ClientReport;

/// Initial balance.
pub(super) const OPENING_BALANCE: u64 = 1_000;
/// Maximum amount of a transfer.
const AMOUNT_MAX: u64 = 100;
/// Maximum number of attempts for a transfer. Of conflicting transfers one always succeeds, so that
/// many conflicts in a row have another cause.
const ATTEMPTS_MAX: u64 = 100_000;

/// Transfer between two accounts.
pub(super) struct BankTransfer {
    /// Accounts with the change of their balance.
    accounts: [(u64, u64); 2],
}

impl BankTransfer {
    /// Chooses a random transfer between two of at least two accounts.
    pub(super) fn draw(accounts: u64, random: &mut Random) -> Self {
        let from = random.below(accounts);
        let to = (from + 1 + random.below(accounts - 1)) % accounts;
        let amount = 1 + random.below(AMOUNT_MAX);
        Self { accounts: [(from, amount.wrapping_neg()), (to, amount)] }
    }

    /// Executes the transfer. Returns the number of conflicts.
    pub(super) async fn run(
        &self,
        plan: &BenchPlan,
        target: &BenchTarget,
        findings: &mut ClientReport,
    ) -> Result<u64, CliError> {
        let keys = self.accounts.map(|(index, _)| value::key(KeyFamily::Account, plan.seed, index));
        for conflicts in 0..ATTEMPTS_MAX {
            let change = |found| self.change(plan, found, findings);
            if target.update(&keys, plan.locking, change).await? {
                return Ok(conflicts);
            }
        }
        let message = format!("{ATTEMPTS_MAX} conflicts in a row");
        Err(CliError::new(ExitStatus::Unreachable, message))
    }

    /// Returns the new values of the accounts.
    fn change(
        &self,
        plan: &BenchPlan,
        found: Vec<Option<Bytes>>,
        findings: &mut ClientReport,
    ) -> Vec<Bytes> {
        let change = |(&(index, change), found): (&(u64, u64), Option<Bytes>)| {
            let balance = found.and_then(|found| value::sequence_of(plan.seed, index, &found));
            findings.compare(balance.is_some(), || format!("account {index} has an invalid value"));
            let new_balance = balance.unwrap_or(0).wrapping_add(change);
            value::value(plan.seed, index, new_balance, plan.value_size)
        };
        self.accounts.iter().zip(found).map(change).collect()
    }
}

/// Compares the total in a snapshot with the initial one.
pub(super) async fn audit(
    plan: &BenchPlan,
    target: &BenchTarget,
    findings: &mut ClientReport,
) -> Result<(), CliError> {
    let range = value::range_from(KeyFamily::Account, plan.seed, 0);
    // An earlier run may have left more accounts.
    let limit = usize::try_from(plan.keys).unwrap_or(usize::MAX);
    let pairs = target.scan(KeyFamily::Account, range, limit).await?;
    let balance = |(pair, index): (&KvPair, u64)| value::sequence_of(plan.seed, index, &pair.value);
    let balances: Option<Vec<u64>> = pairs.iter().zip(0..).map(balance).collect();
    let total = balances
        .filter(|balances| balances.len() == limit)
        .map(|balances| balances.into_iter().fold(0, u64::wrapping_add));
    let right = OPENING_BALANCE * plan.keys;
    findings.compare(total == Some(right), || match total {
        Some(total) => format!("the total of all accounts is {}, not {right}", total as i64),
        None => format!("some of {limit} accounts are missing or have an invalid value"),
    });
    Ok(())
}
