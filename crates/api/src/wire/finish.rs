//! Commands that keep a transaction alive or end it.

use kiva_base::{Key, KeyError, Timestamp};
use kiva_proto::kvrpcpb::{
    BatchRollbackRequest, BatchRollbackResponse, CleanupRequest, CleanupResponse, CommitRequest,
    CommitResponse, Context, ResolveLockRequest, ResolveLockResponse, TxnHeartBeatRequest,
    TxnHeartBeatResponse, TxnInfo,
};

use super::error::decode_key_error;
use super::response::{ReplyMessage, boxed_error, unless};
use super::{decode_keys, encode_keys};
use crate::store::{Cleanup, Commit, Heartbeat, KeyResult, ResolveLocks, Rollback, TxnDecision};

impl Commit {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> CommitRequest {
        CommitRequest {
            context: Some(context),
            start_version: self.start_ts.0,
            keys: encode_keys(&self.keys),
            commit_version: self.commit_ts.0,
            ..Default::default()
        }
    }

    /// Decodes the request.
    pub fn decode(request: CommitRequest) -> Self {
        Self {
            keys: decode_keys(request.keys),
            start_ts: Timestamp(request.start_version),
            commit_ts: Timestamp(request.commit_version),
        }
    }
}

impl ReplyMessage for CommitResponse {
    type Reply = KeyResult<Timestamp>;

    fn from_reply(reply: Self::Reply) -> Self {
        match reply {
            Ok(commit_ts) => Self { commit_version: commit_ts.0, ..Default::default() },
            Err(error) => Self { error: boxed_error(error), ..Default::default() },
        }
    }

    /// Decodes the reply. Some stores report a missing lock as `retryable`, which has no other
    /// meaning in a commit, and no commit timestamp, which is then zero.
    fn into_reply(self) -> Self::Reply {
        let Some(error) = self.error else { return Ok(Timestamp(self.commit_version)) };
        let is_retryable = !error.retryable.is_empty();
        Err(match decode_key_error(*error) {
            KeyError::Abort(_) if is_retryable => KeyError::TxnLockNotFound { key: Key::default() },
            error => error,
        })
    }
}

impl Rollback {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> BatchRollbackRequest {
        BatchRollbackRequest {
            context: Some(context),
            start_version: self.start_ts.0,
            keys: encode_keys(&self.keys),
        }
    }

    /// Decodes the request.
    pub fn decode(request: BatchRollbackRequest) -> Self {
        Self { keys: decode_keys(request.keys), start_ts: Timestamp(request.start_version) }
    }
}

impl ReplyMessage for BatchRollbackResponse {
    type Reply = KeyResult<()>;

    fn from_reply(reply: Self::Reply) -> Self {
        Self { error: reply.err().and_then(boxed_error), ..Default::default() }
    }

    fn into_reply(self) -> Self::Reply {
        unless(self.error, ())
    }
}

impl Cleanup {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> CleanupRequest {
        CleanupRequest {
            context: Some(context),
            key: self.key.0.clone(),
            start_version: self.start_ts.0,
            current_ts: self.current_ts.0,
        }
    }

    /// Decodes the request.
    pub fn decode(request: CleanupRequest) -> Self {
        Self {
            key: Key(request.key),
            start_ts: Timestamp(request.start_version),
            current_ts: Timestamp(request.current_ts),
        }
    }
}

impl ReplyMessage for CleanupResponse {
    type Reply = KeyResult<Option<Timestamp>>;

    fn from_reply(reply: Self::Reply) -> Self {
        match reply {
            Ok(commit_ts) => {
                Self { commit_version: commit_ts.map_or(0, |ts| ts.0), ..Default::default() }
            }
            Err(error) => Self { error: boxed_error(error), ..Default::default() },
        }
    }

    fn into_reply(self) -> Self::Reply {
        unless(self.error, Some(Timestamp(self.commit_version)).filter(|ts| !ts.is_zero()))
    }
}

impl Heartbeat {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> TxnHeartBeatRequest {
        TxnHeartBeatRequest {
            context: Some(context),
            primary_lock: self.primary.0.clone(),
            start_version: self.start_ts.0,
            advise_lock_ttl: self.advise_ttl_ms,
            min_commit_ts: self.min_commit_ts.0,
        }
    }

    /// Decodes the request.
    pub fn decode(request: TxnHeartBeatRequest) -> Self {
        Self {
            primary: Key(request.primary_lock),
            start_ts: Timestamp(request.start_version),
            advise_ttl_ms: request.advise_lock_ttl,
            min_commit_ts: Timestamp(request.min_commit_ts),
        }
    }
}

impl ReplyMessage for TxnHeartBeatResponse {
    type Reply = KeyResult<u64>;

    fn from_reply(reply: Self::Reply) -> Self {
        match reply {
            Ok(ttl_ms) => Self { lock_ttl: ttl_ms, ..Default::default() },
            Err(error) => Self { error: boxed_error(error), ..Default::default() },
        }
    }

    fn into_reply(self) -> Self::Reply {
        unless(self.error, self.lock_ttl)
    }
}

impl ResolveLocks {
    /// Encodes the request. A single transaction has fields of its own.
    pub fn encode(&self, context: Context) -> ResolveLockRequest {
        let mut request = ResolveLockRequest {
            context: Some(context),
            keys: encode_keys(&self.keys),
            ..Default::default()
        };
        let info = |(start_ts, decision): (&Timestamp, &TxnDecision)| TxnInfo {
            txn: start_ts.0,
            status: decision.commit_version().0,
        };
        let mut txns = self.decisions.iter().map(info);
        match (txns.next(), self.decisions.len()) {
            (Some(txn), 1) => {
                request.start_version = txn.txn;
                request.commit_version = txn.status;
            }
            (first, _) => request.txn_infos = first.into_iter().chain(txns).collect(),
        }
        request
    }

    /// Decodes the request.
    pub fn decode(request: ResolveLockRequest) -> Self {
        let txn = |start_ts, commit_version| {
            (Timestamp(start_ts), TxnDecision::from_commit_version(Timestamp(commit_version)))
        };
        let decisions = if request.keys.is_empty() && !request.txn_infos.is_empty() {
            request.txn_infos.iter().map(|it| txn(it.txn, it.status)).collect()
        } else {
            [txn(request.start_version, request.commit_version)].into()
        };
        Self { decisions, keys: decode_keys(request.keys) }
    }
}

impl ReplyMessage for ResolveLockResponse {
    type Reply = KeyResult<()>;

    fn from_reply(reply: Self::Reply) -> Self {
        Self { error: reply.err().and_then(boxed_error), ..Default::default() }
    }

    fn into_reply(self) -> Self::Reply {
        unless(self.error, ())
    }
}

#[cfg(test)]
mod tests {
    use kiva_proto::kvrpcpb;

    use super::*;
    use crate::wire::error::tests::reply;
    use crate::wire::tests::{Samples, for_each_seed};

    #[test]
    fn encoded_commits_decode_to_themselves() {
        for_each_seed(|samples| {
            let commit = Commit {
                keys: samples.list(Samples::key),
                start_ts: samples.timestamp(),
                commit_ts: samples.timestamp(),
            };
            assert_eq!(Commit::decode(commit.encode(Context::default())), commit);
            let reply = reply(samples, Samples::timestamp);
            assert_eq!(CommitResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn a_retryable_commit_means_that_its_lock_is_missing() {
        let error = kvrpcpb::KeyError { retryable: "lock not found".into(), ..Default::default() };
        let response = CommitResponse { error: Some(error.clone().into()), ..Default::default() };
        assert!(matches!(response.into_reply(), Err(KeyError::TxnLockNotFound { .. })));
        assert_eq!(decode_key_error(error), KeyError::Abort("lock not found".into()));
    }

    #[test]
    fn encoded_rollbacks_decode_to_themselves() {
        for_each_seed(|samples| {
            let keys = samples.list(Samples::key);
            let rollback = Rollback { keys, start_ts: samples.timestamp() };
            assert_eq!(Rollback::decode(rollback.encode(Context::default())), rollback);
            let reply = reply(samples, |_| ());
            assert_eq!(BatchRollbackResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn encoded_cleanups_decode_to_themselves() {
        for_each_seed(|samples| {
            let cleanup = Cleanup {
                key: samples.key(),
                start_ts: samples.timestamp(),
                current_ts: samples.timestamp(),
            };
            assert_eq!(Cleanup::decode(cleanup.encode(Context::default())), cleanup);
            let commit_ts = samples.maybe(|samples| Timestamp(samples.positive()));
            let reply = reply(samples, |_| commit_ts);
            assert_eq!(CleanupResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn encoded_heartbeats_decode_to_themselves() {
        for_each_seed(|samples| {
            let heartbeat = Heartbeat {
                primary: samples.key(),
                start_ts: samples.timestamp(),
                advise_ttl_ms: samples.number(),
                min_commit_ts: samples.timestamp(),
            };
            assert_eq!(Heartbeat::decode(heartbeat.encode(Context::default())), heartbeat);
            let reply = reply(samples, Samples::number);
            assert_eq!(TxnHeartBeatResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn encoded_resolutions_decode_to_themselves() {
        for_each_seed(|samples| {
            let decision = |samples: &mut Samples| {
                if samples.flag() {
                    TxnDecision::RolledBack
                } else {
                    TxnDecision::Committed(Timestamp(samples.positive()))
                }
            };
            let first = (samples.timestamp(), decision(samples));
            let more = samples.list(|samples| (samples.timestamp(), decision(samples)));
            let keys = if more.is_empty() { samples.list(Samples::key) } else { Vec::new() };
            let decisions = more.into_iter().chain([first]).collect();
            let resolve = ResolveLocks { decisions, keys };
            assert_eq!(ResolveLocks::decode(resolve.encode(Context::default())), resolve);
            let reply = reply(samples, |_| ());
            assert_eq!(ResolveLockResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }
}
