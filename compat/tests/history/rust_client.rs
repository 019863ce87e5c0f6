//! Execution of plans by the official Rust client.

use std::time::Duration;

use tikv_client::{CheckLevel, Config, Result, Transaction, TransactionClient, TransactionOptions};
use tokio::runtime::Runtime;

use crate::cluster::{connect, is_conflict};
use crate::model::{Lists, Mode, Outcome, Plan, decode_list};

/// Timeout of a request: longer than a store waits for the scheduler, and shorter than a cut.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

pub struct RustClient {
    client: TransactionClient,
    runtime: Runtime,
}

impl RustClient {
    pub fn connect(scheduler: String) -> Self {
        let runtime = Runtime::new().expect("threads start");
        let config = Config::default().with_timeout(REQUEST_TIMEOUT);
        Self { client: runtime.block_on(connect(vec![scheduler], config)), runtime }
    }

    pub fn execute(&self, plan: &Plan) -> (Lists, Outcome) {
        let mut snapshot = Lists::new();
        let outcome = self.runtime.block_on(self.transact(plan, &mut snapshot));
        (snapshot, outcome)
    }

    async fn transact(&self, plan: &Plan, snapshot: &mut Lists) -> Outcome {
        let mut txn = match self.client.begin_with_options(options(plan.mode)).await {
            Ok(txn) => txn,
            Err(error) => return Outcome::Refused(error.to_string()),
        };
        let outcome = match read_and_write(&mut txn, plan, snapshot).await {
            Err(error) => Outcome::Refused(error.to_string()),
            Ok(()) => match txn.commit().await {
                Ok(_) => return Outcome::Committed,
                Err(error) if is_conflict(&error) => Outcome::Refused(error.to_string()),
                Err(error) => Outcome::Unknown(error.to_string()),
            },
        };
        // NB: An optimistic rollback ignores the primary, and would tear a committed transaction
        // apart. A pessimistic one leaves prewritten keys alone. After a failure the locks expire.
        if plan.mode.pessimistic || matches!(outcome, Outcome::Refused(_)) {
            let _ = txn.rollback().await;
        }
        outcome
    }
}

fn options(mode: Mode) -> TransactionOptions {
    let mut options = match mode.pessimistic {
        true => TransactionOptions::new_pessimistic(),
        false => TransactionOptions::new_optimistic(),
    };
    if mode.async_commit {
        options = options.use_async_commit();
    }
    if mode.one_pc {
        options = options.try_one_pc();
    }
    options.drop_check(CheckLevel::None)
}

async fn read_and_write(txn: &mut Transaction, plan: &Plan, snapshot: &mut Lists) -> Result<()> {
    let found = txn.batch_get(plan.reads.clone()).await?;
    snapshot.extend(plan.reads.iter().map(|key| (key.clone(), Vec::new())));
    snapshot.extend(found.map(|pair| (text(pair.0.into()), decode_list(&text(pair.1)))));
    for key in &plan.writes {
        if plan.is_checked(key) {
            txn.insert(key.clone(), plan.id.to_string()).await?;
            txn.delete(key.clone()).await?;
        } else {
            let list = match plan.mode.pessimistic {
                true => txn.get_for_update(key.clone()).await?,
                false => txn.get(key.clone()).await?,
            };
            txn.put(key.clone(), format!("{} {}", text(list.unwrap_or_default()), plan.id)).await?;
        }
    }
    Ok(())
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).expect("keys and lists are text")
}
