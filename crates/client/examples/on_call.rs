//! Shows write skew, and its cure: at least one doctor has to stay on call.
//!
//! ```sh
//! kiva playground
//! cargo run -p kiva-client --example on_call
//! ```
//!
//! Each doctor leaves only if another one is on call. They write different keys, so snapshot
//! isolation sees no conflict. A serializable transaction also checks what it has read.

#![expect(clippy::print_stdout, reason = "prints the outcomes")]

use kiva_client::{Client, IsolationLevel, KeyRange, Options, Transaction, TxnReadError};

const DOCTORS: [&str; 2] = ["on-call/ann", "on-call/bob"];

type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[tokio::main]
async fn main() -> Outcome<()> {
    let scheduler = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".to_owned());
    let client = Client::connect([scheduler], Options::default()).await?;
    let outcome = compare(&client).await;
    // Releases the last locks, also after an error. Others would have to wait until they expire.
    client.close().await;
    outcome
}

async fn compare(client: &Client) -> Outcome<()> {
    for isolation in [IsolationLevel::Snapshot, IsolationLevel::Serializable] {
        begin_shift(client).await?;
        let mut ann = client.begin_with(isolation).await?;
        let mut bob = client.begin_with(isolation).await?;
        leave(&mut ann, DOCTORS[0]).await?;
        leave(&mut bob, DOCTORS[1]).await?;
        ann.commit().await?;
        let second = if bob.commit().await.is_ok() { "succeeds" } else { "fails" };
        let left = on_call(&client.begin().await?).await?;
        println!("{isolation:?}: the second commit {second}, {left} on call");
    }

    // `run` repeats the transaction that has failed, which then finds that it has to stay.
    begin_shift(client).await?;
    let mut requests = tokio::task::JoinSet::new();
    for doctor in DOCTORS {
        let client = client.clone();
        requests.spawn(async move {
            client.run(IsolationLevel::Serializable, async |txn| leave(txn, doctor).await).await
        });
    }
    requests.join_all().await.into_iter().collect::<Result<(), _>>()?;
    println!("with retries: {} on call", on_call(&client.begin().await?).await?);
    Ok(())
}

async fn begin_shift(client: &Client) -> Outcome<()> {
    let shift = client.run(IsolationLevel::Snapshot, async |txn| {
        for doctor in DOCTORS {
            txn.put(doctor, "yes");
        }
        Ok(())
    });
    Ok(shift.await?)
}

async fn leave(txn: &mut Transaction, doctor: &'static str) -> Outcome<()> {
    if on_call(txn).await? > 1 {
        txn.delete(doctor);
    }
    Ok(())
}

async fn on_call(txn: &Transaction) -> Result<usize, TxnReadError> {
    Ok(txn.scan(KeyRange::prefix("on-call/"), usize::MAX).await?.len())
}
