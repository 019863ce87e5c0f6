//! Requests about the locks of a transaction outside of its commit: heartbeats, and the commit
//! of the secondaries.

use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{Commit, Heartbeat, KvReply, KvRequest};
use kiva_base::{Key, Moment, Timestamp};

use crate::limits::{HEARTBEAT_INTERVAL, LOCK_TTL};
use crate::multi_region::{MultiRegionCommand, ReplyError, to_keys};
use crate::region_request::{ClientCore, ClientRequestError, RetryPolicy, unexpected_reply};

/// Start of a transaction on this client's clock. The TTL of its locks counts from there.
#[derive(Clone, Copy)]
pub(crate) struct Began {
    pub(crate) at: Moment,
    /// Age at that moment of a transaction that has begun in another process.
    pub(crate) age: Duration,
}

impl Began {
    /// Returns the start of a transaction that begins now.
    pub(crate) fn now(core: &ClientCore) -> Self {
        Self { at: core.clock.now(), age: Duration::ZERO }
    }

    /// Returns the age of the transaction.
    pub(crate) fn elapsed(self, core: &ClientCore) -> Duration {
        core.clock.now().since(self.at) + self.age
    }
}

/// Extends the TTL of a primary lock once.
pub(crate) async fn send_heartbeat(
    core: &ClientCore,
    primary: &Bytes,
    start_ts: Timestamp,
    began: Began,
) {
    let command = KvRequest::Heartbeat(Heartbeat {
        primary: Key(primary.clone()),
        start_ts,
        advise_ttl_ms: lock_ttl_ms(core, began, LOCK_TTL),
        min_commit_ts: Timestamp::ZERO,
    });
    let mut retry = core.retry_state(HEARTBEAT_INTERVAL);
    // A lost heartbeat is harmless: the commit finds out if the lock has expired.
    let _ = core.send_by_key(&core.txn, primary, &command, RetryPolicy::Always, &mut retry).await;
}

/// Converts a remaining lifetime to the TTL of a lock, which counts from the start of the
/// transaction.
pub(crate) fn lock_ttl_ms(core: &ClientCore, began: Began, ttl: Duration) -> u64 {
    (began.elapsed(core) + ttl).as_millis() as u64
}

/// Commits the secondaries of a committed transaction.
pub(super) struct CommitSecondaries {
    pub(super) start_ts: Timestamp,
    pub(super) commit_ts: Timestamp,
}

impl MultiRegionCommand for CommitSecondaries {
    type Item = Bytes;
    type Answer = ();
    type Error = ClientRequestError;

    fn command(&self, keys: &[Bytes]) -> KvRequest {
        KvRequest::Commit(Commit {
            start_ts: self.start_ts,
            keys: to_keys(keys),
            commit_ts: self.commit_ts,
        })
    }

    fn accept(&self, reply: KvReply) -> Result<(), ReplyError<ClientRequestError>> {
        match reply {
            KvReply::Commit(Ok(_)) => Ok(()),
            KvReply::Commit(Err(error)) => Err(ReplyError::Failed(ClientRequestError::Key(error))),
            _ => Err(ReplyError::Failed(unexpected_reply())),
        }
    }
}
