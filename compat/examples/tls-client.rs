//! The official client over TLS, on the cluster of `kiva-launcher tls`. The last line has the
//! totals.

use std::env::var;
use std::time::Duration;

use anyhow::{Result, ensure};
use tikv_client::{Config, RawClient, TransactionClient};

#[tokio::main]
async fn main() -> Result<()> {
    let schedulers: Vec<_> = var("PD_ADDRS")?.split(',').map(str::to_owned).collect();
    let plain = Config::default().with_timeout(Duration::from_secs(10));
    let ca = var("KIVA_CA_PATH")?;
    let cert = var("KIVA_CERT_PATH")?;
    let key = var("KIVA_KEY_PATH")?;
    let secure = plain.clone().with_security(ca, cert, key);
    let value = vec![7; 1 << 20];

    let raw = RawClient::new_with_config(schedulers.clone(), secure.clone()).await?;
    raw.put("raw".to_owned(), value.clone()).await?;
    ensure!(raw.get("raw".to_owned()).await?.as_ref() == Some(&value), "the raw value differs");

    let client = TransactionClient::new_with_config(schedulers.clone(), secure).await?;
    let mut writer = client.begin_pessimistic().await?;
    writer.put("txn".to_owned(), value.clone()).await?;
    writer.commit().await?;
    let mut reader = client.begin_optimistic().await?;
    let read = reader.get("txn".to_owned()).await?;
    reader.commit().await?;
    ensure!(read == Some(value), "the committed value differs");

    let refused = RawClient::new_with_config(schedulers, plain).await.is_err();
    ensure!(refused, "a client without TLS has connected");
    println!("rust: 3 passed, 0 failed");
    Ok(())
}
