//! Start timestamps, and reads of single keys.

use kiva_base::{Key, Timestamp};
use kiva_client::{Client, IsolationLevel, KvPair, Priority, Snapshot};

use crate::error::TxnError;
use crate::limits::GET_SIZE_MAX;

/// Valid get.
pub struct ValidGet {
    /// Timestamp to read at; `None` for a new one.
    pub start_ts: Option<Timestamp>,
    /// Keys to read.
    pub keys: Vec<Key>,
}

/// Result of a get or a scan.
pub struct ReadPairs {
    /// Timestamp of the read.
    pub start_ts: Timestamp,
    /// Pairs that exist.
    pub pairs: Vec<KvPair>,
    /// True if a scan may have more after the last one.
    pub more: bool,
}

/// Returns a start timestamp. With the priority of a lost attempt it waits for its turn.
pub async fn begin(client: &Client, priority: Option<Priority>) -> Result<Timestamp, TxnError> {
    Ok(match priority {
        Some(it) => client.begin_with_priority(IsolationLevel::Snapshot, &it).await?.start_ts(),
        None => client.timestamp().await?,
    })
}

impl ValidGet {
    /// Reads the keys.
    pub async fn execute(self, client: &Client) -> Result<ReadPairs, TxnError> {
        let snapshot = snapshot(client, self.start_ts).await?;
        let pairs = snapshot.batch_get_within(self.keys, GET_SIZE_MAX).await?;
        // A repeated key is read once, but sent each time.
        if pairs.iter().map(pair_size).sum::<usize>() > GET_SIZE_MAX {
            return Err(TxnError::TooLarge(format!(
                "the response exceeds the limit of {GET_SIZE_MAX} bytes: request fewer keys"
            )));
        }
        Ok(ReadPairs { start_ts: snapshot.version(), pairs, more: false })
    }
}

/// Returns the snapshot at `start_ts`, or at a new timestamp.
pub(crate) async fn snapshot(
    client: &Client,
    start_ts: Option<Timestamp>,
) -> Result<Snapshot, TxnError> {
    Ok(client.snapshot(match start_ts {
        Some(start_ts) => start_ts,
        None => client.timestamp().await?,
    }))
}

/// Returns the bytes with which a pair counts against the limit of a response.
pub fn pair_size(pair: &KvPair) -> usize {
    pair.key.0.len() + pair.value.len()
}
