//! Shares a queue of jobs among workers, none of which waits for another.
//!
//! ```sh
//! kiva playground
//! cargo run -p kiva-client --example queue
//! ```
//!
//! A worker locks the first job that nobody else has locked. It deletes the job and adds to the
//! total in one transaction, so each job counts once. Additions never conflict with each other.

#![expect(clippy::print_stdout, reason = "prints the total")]

use futures_util::future::join_all;
use kiva_client::{Client, IsolationLevel, KeyRange, LockWait, Options, Transaction};

const JOBS: i64 = 20;
const WORKERS: usize = 4;

type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[tokio::main]
async fn main() -> Outcome<()> {
    let scheduler = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".to_owned());
    let client = Client::connect([scheduler], Options::default()).await?;
    let outcome = drain(&client).await;
    // Releases the last locks, also after an error. Others would have to wait until they expire.
    client.close().await;
    outcome
}

async fn drain(client: &Client) -> Outcome<()> {
    let fill = client.write(|txn| {
        txn.delete("queue/total");
        for number in 1..=JOBS {
            txn.put(format!("queue/job/{number:02}"), number.to_string());
        }
    });
    fill.await?;

    let workers = (0..WORKERS).map(async |_| {
        let mut done = 0;
        while client.run(IsolationLevel::Snapshot, async |txn| work(txn).await).await? {
            done += 1;
        }
        Outcome::Ok(done)
    });
    let done = join_all(workers).await.into_iter().sum::<Outcome<u32>>()?;

    let total = client.begin().await?.get("queue/total").await?.unwrap_or_default();
    println!("{done} jobs done, with a total of {}", String::from_utf8_lossy(&total));
    Ok(())
}

/// Does one job. Returns false if all are done or taken.
async fn work(txn: &mut Transaction) -> Outcome<bool> {
    let jobs = KeyRange::prefix("queue/job/");
    let Some(job) = txn.scan_for_update(jobs, 1, LockWait::SkipLocked).await?.pop() else {
        return Ok(false);
    };
    txn.add("queue/total", std::str::from_utf8(&job.value)?.parse()?);
    txn.delete(job.key);
    Ok(true)
}
