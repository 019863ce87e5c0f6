//! Transfers money between two accounts by concurrent transactions.
//!
//! ```sh
//! kiva playground
//! cargo run -p kiva-client --example transfer
//! ```
//!
//! A transaction fails to commit if another one has changed an account that it has read and
//! written. It has no effect then, and is restarted, including its reads.

#![expect(clippy::print_stdout, reason = "prints the balances")]

use std::error::Error;

use futures_util::future::try_join_all;
use kiva_client::{Client, Options, Transaction};

const CLIENTS: u64 = 4;
const TRANSFERS: u64 = 5;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let scheduler = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".to_owned());
    let client = Client::connect([scheduler], Options::default()).await?;
    let outcome = transfer_all(&client).await;
    // Releases the last locks, also after an error. Others would have to wait until they expire.
    client.close().await;
    outcome
}

async fn transfer_all(client: &Client) -> Result<(), Box<dyn Error>> {
    let mut opening = client.begin().await?;
    opening.put("account/ann", "100");
    opening.put("account/bob", "100");
    opening.commit().await?;

    let work = (0..CLIENTS).map(async |_| {
        for _ in 0..TRANSFERS {
            transfer(client, "account/ann", "account/bob", 1).await?;
        }
        Ok::<_, Box<dyn Error>>(())
    });
    try_join_all(work).await?;

    let end = client.begin().await?;
    let ann = balance(&end, "account/ann").await?;
    let bob = balance(&end, "account/bob").await?;
    println!("ann has {ann}, bob has {bob}");
    Ok(())
}

/// Transfers money in one transaction, which is repeated after a write conflict.
async fn transfer(
    client: &Client,
    from: &'static str,
    to: &'static str,
    amount: u64,
) -> Result<(), Box<dyn Error>> {
    loop {
        let mut txn = client.begin().await?;
        let left = balance(&txn, from).await?.checked_sub(amount).ok_or("not enough money")?;
        let more = balance(&txn, to).await? + amount;
        txn.put(from, left.to_string());
        txn.put(to, more.to_string());
        match txn.commit().await {
            Ok(_) => return Ok(()),
            // Write conflict: nothing has been written.
            Err(error) if error.is_retryable() => {}
            // Permanent error, or unknown outcome (`is_unknown`): repeating the transfer could
            // execute it twice.
            Err(error) => return Err(error.into()),
        }
    }
}

async fn balance(txn: &Transaction, account: &'static str) -> Result<u64, Box<dyn Error>> {
    let found = txn.get(account).await?.ok_or("an existing account")?;
    Ok(std::str::from_utf8(&found)?.parse()?)
}
