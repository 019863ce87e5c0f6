//! Reads the same keys at two timestamps, from any replica.
//!
//! ```sh
//! kiva playground
//! cargo run -p kiva-client --example moments
//! ```
//!
//! A snapshot shows the data as of its timestamp, regardless of later writes and of the replica
//! that answers. Old versions are kept for ten minutes by default.

#![expect(clippy::print_stdout, reason = "prints the pairs")]

use std::error::Error;

use kiva_client::{Client, KeyRange, Options, ReadFrom};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let scheduler = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".to_owned());
    let client = Client::connect([scheduler], Options::default()).await?;
    let outcome = compare(&client).await;
    // Releases the last locks, also after an error. Others would have to wait until they expire.
    client.close().await;
    outcome
}

async fn compare(client: &Client) -> Result<(), Box<dyn Error>> {
    let mut harvest = client.begin().await?;
    for (fruit, count) in [("apples", "3"), ("pears", "5"), ("plums", "2")] {
        harvest.put(format!("fruit/{fruit}"), count);
    }
    harvest.commit().await?;
    let morning = client.timestamp().await?;

    let mut lunch = client.begin().await?;
    lunch.put("fruit/apples", "1");
    lunch.delete("fruit/pears");
    lunch.commit().await?;
    let evening = client.timestamp().await?;

    for (name, moment) in [("morning", morning), ("evening", evening)] {
        // Spares the leader the load. `ReadFrom::StaleReplica` needs no request to the leader at
        // all, and suits timestamps that are some seconds old.
        let snapshot = client.snapshot(moment).with_read_from(ReadFrom::AnyReplica);
        println!("in the {name}:");
        for pair in snapshot.scan(KeyRange::prefix("fruit/"), 10).await? {
            println!("  {} = {}", pair.key.escaped(), String::from_utf8_lossy(&pair.value));
        }
    }
    Ok(())
}
