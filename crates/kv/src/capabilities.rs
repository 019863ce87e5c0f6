//! Capabilities of a request's client. The service recognises the client, and commands read only
//! these.

use kiva_txn::flaw::{self, TxnFlaw};

/// Capabilities of a client. The default has none, which is safe for every client: it costs a
/// capable one some speed, or the fallback of an async commit, and no data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientCapabilities {
    /// It goes on with two phases when the store calculates no commit timestamp. Otherwise it would
    /// report the mere locks as a commit, and is refused instead.
    pub accepts_fallback: bool,
    /// Its prewrite notices that a pessimistic lock was lost. Otherwise the lock of a read is
    /// replicated, or the transaction could overwrite a commit that came in between.
    pub detects_lost_locks: bool,
    /// It reads the action of a status check. Otherwise it would roll back the locks of a
    /// transaction that can still commit, so the store makes that rollback final.
    pub reads_status_action: bool,
    /// It repeats a write that is refused as busy. Otherwise the write passes a reservation at the
    /// end of its wait.
    pub retries_when_busy: bool,
    /// It requests fewer keys after a response was too large, and needs no split.
    pub asks_for_less: bool,
    /// It reports a commit only after the scheduler has reached its timestamp, so that the store
    /// need not [wait](crate::future_ts) for that.
    pub awaits_commit_ts: bool,
    /// It is a SQL server, which cannot retry a transaction of its user.
    pub is_sql: bool,
}

impl ClientCapabilities {
    /// Those of a client that follows all of TiKV's protocol, as the one for Go does.
    pub const STANDARD: Self = Self {
        accepts_fallback: true,
        detects_lost_locks: true,
        reads_status_action: true,
        retries_when_busy: true,
        asks_for_less: false,
        awaits_commit_ts: false,
        is_sql: false,
    };

    /// Returns true if a calculated commit of the client may fall back to two phases.
    pub(crate) fn may_fall_back(self) -> bool {
        self.accepts_fallback || flaw::has(TxnFlaw::FallbackForEveryClient)
    }
}
