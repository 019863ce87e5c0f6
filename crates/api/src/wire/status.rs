//! Checks of a transaction that may have ended.

use kiva_base::{Key, Timestamp};
use kiva_proto::kvrpcpb::{
    self, Action, BroadcastTxnStatusRequest, CheckSecondaryLocksRequest,
    CheckSecondaryLocksResponse, CheckTxnStatusRequest, CheckTxnStatusResponse, Context,
};

use super::error::{decode_lock, encode_lock};
use super::response::{ReplyMessage, boxed_error, unless};
use super::{decode_keys, encode_keys};
use crate::store::{
    BroadcastStatus, CheckSecondaries, CheckStatus, KeyResult, LargeTxnStatus, Secondaries,
    StatusAction, TxnStatus,
};

impl CheckStatus {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> CheckTxnStatusRequest {
        CheckTxnStatusRequest {
            context: Some(context),
            primary_key: self.primary.0.clone(),
            lock_ts: self.lock_ts.0,
            caller_start_ts: self.caller_start_ts.0,
            current_ts: self.current_ts.0,
            rollback_if_not_exist: self.rollback_if_not_exist,
            force_sync_commit: self.force_sync_commit,
            resolving_pessimistic_lock: self.resolving_pessimistic_lock,
            verify_is_primary: self.verify_is_primary,
        }
    }

    /// Decodes the request.
    pub fn decode(request: CheckTxnStatusRequest) -> Self {
        Self {
            primary: Key(request.primary_key),
            lock_ts: Timestamp(request.lock_ts),
            caller_start_ts: Timestamp(request.caller_start_ts),
            current_ts: Timestamp(request.current_ts),
            rollback_if_not_exist: request.rollback_if_not_exist,
            force_sync_commit: request.force_sync_commit,
            resolving_pessimistic_lock: request.resolving_pessimistic_lock,
            verify_is_primary: request.verify_is_primary,
        }
    }
}

impl ReplyMessage for CheckTxnStatusResponse {
    type Reply = KeyResult<TxnStatus>;

    fn from_reply(reply: Self::Reply) -> Self {
        let mut response = Self::default();
        match reply {
            Ok(TxnStatus::RolledBack { action }) => response.action = encode_action(action),
            Ok(TxnStatus::Committed { commit_ts }) => response.commit_version = commit_ts.0,
            Ok(TxnStatus::Alive { lock, action }) => {
                response.action = encode_action(action);
                response.lock_ttl = lock.ttl_ms;
                response.lock_info = Some(encode_lock(*lock));
            }
            Err(error) => response.error = boxed_error(error),
        }
        response
    }

    /// Decodes the reply: commit timestamp and TTL tell the states apart. Some stores leave out the
    /// lock, which then has default values.
    fn into_reply(self) -> Self::Reply {
        let action = decode_action(self.action);
        let status = match (self.commit_version, self.lock_ttl) {
            (0, 0) => TxnStatus::RolledBack { action },
            (0, ttl_ms) => {
                let mut lock = decode_lock(self.lock_info.unwrap_or_default());
                lock.ttl_ms = ttl_ms;
                TxnStatus::Alive { lock: Box::new(lock), action }
            }
            (commit_ts, _) => TxnStatus::Committed { commit_ts: Timestamp(commit_ts) },
        };
        unless(self.error, status)
    }
}

fn encode_action(action: StatusAction) -> i32 {
    let action = match action {
        StatusAction::None => Action::NoAction,
        StatusAction::TtlExpireRollback => Action::TtlExpireRollback,
        StatusAction::LockNotExistRollback => Action::LockNotExistRollback,
        StatusAction::MinCommitTsPushed => Action::MinCommitTsPushed,
        StatusAction::TtlExpirePessimisticRollback => Action::TtlExpirePessimisticRollback,
        StatusAction::LockNotExistDoNothing => Action::LockNotExistDoNothing,
    };
    action.into()
}

fn decode_action(action: i32) -> StatusAction {
    match Action::try_from(action) {
        Ok(Action::TtlExpireRollback) => StatusAction::TtlExpireRollback,
        Ok(Action::LockNotExistRollback) => StatusAction::LockNotExistRollback,
        Ok(Action::MinCommitTsPushed) => StatusAction::MinCommitTsPushed,
        Ok(Action::TtlExpirePessimisticRollback) => StatusAction::TtlExpirePessimisticRollback,
        Ok(Action::LockNotExistDoNothing) => StatusAction::LockNotExistDoNothing,
        Ok(Action::NoAction) | Err(_) => StatusAction::None,
    }
}

impl CheckSecondaries {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> CheckSecondaryLocksRequest {
        CheckSecondaryLocksRequest {
            context: Some(context),
            keys: encode_keys(&self.keys),
            start_version: self.start_ts.0,
        }
    }

    /// Decodes the request.
    pub fn decode(request: CheckSecondaryLocksRequest) -> Self {
        Self { keys: decode_keys(request.keys), start_ts: Timestamp(request.start_version) }
    }
}

impl ReplyMessage for CheckSecondaryLocksResponse {
    type Reply = KeyResult<Secondaries>;

    fn from_reply(reply: Self::Reply) -> Self {
        let mut response = Self::default();
        match reply {
            Ok(Secondaries::Locked(locks)) => {
                response.locks = locks.into_iter().map(encode_lock).collect();
            }
            Ok(Secondaries::Committed { commit_ts }) => response.commit_ts = commit_ts.0,
            Ok(Secondaries::RolledBack) => {}
            Err(error) => response.error = boxed_error(error),
        }
        response
    }

    fn into_reply(self) -> Self::Reply {
        let found = match (self.commit_ts, self.locks.is_empty()) {
            (0, true) => Secondaries::RolledBack,
            (0, false) => Secondaries::Locked(self.locks.into_iter().map(decode_lock).collect()),
            (commit_ts, _) => Secondaries::Committed { commit_ts: Timestamp(commit_ts) },
        };
        unless(self.error, found)
    }
}

impl BroadcastStatus {
    /// Encodes the request, which addresses no region.
    pub fn encode(&self) -> BroadcastTxnStatusRequest {
        let status = |(start_ts, status): &(Timestamp, LargeTxnStatus)| {
            let mut encoded = kvrpcpb::TxnStatus { start_ts: start_ts.0, ..Default::default() };
            match status {
                LargeTxnStatus::Running(min_commit_ts) => encoded.min_commit_ts = min_commit_ts.0,
                LargeTxnStatus::Committed(commit_ts) => encoded.commit_ts = commit_ts.0,
                LargeTxnStatus::RolledBack => encoded.rolled_back = true,
                LargeTxnStatus::Resolved => encoded.is_completed = true,
            }
            encoded
        };
        let txn_status = self.txns.iter().map(status).collect();
        BroadcastTxnStatusRequest { txn_status, ..Default::default() }
    }

    /// Decodes the request.
    pub fn decode(request: BroadcastTxnStatusRequest) -> Self {
        let status = |it: kvrpcpb::TxnStatus| {
            let status = match it {
                kvrpcpb::TxnStatus { is_completed: true, .. } => LargeTxnStatus::Resolved,
                kvrpcpb::TxnStatus { rolled_back: true, .. } => LargeTxnStatus::RolledBack,
                kvrpcpb::TxnStatus { commit_ts: 0, .. } => {
                    LargeTxnStatus::Running(Timestamp(it.min_commit_ts))
                }
                _ => LargeTxnStatus::Committed(Timestamp(it.commit_ts)),
            };
            (Timestamp(it.start_ts), status)
        };
        Self { txns: request.txn_status.into_iter().map(status).collect() }
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::LockInfo;

    use super::*;
    use crate::wire::error::tests::reply;
    use crate::wire::tests::{Samples, for_each_seed};

    const ACTIONS: [StatusAction; 6] = [
        StatusAction::None,
        StatusAction::TtlExpireRollback,
        StatusAction::LockNotExistRollback,
        StatusAction::MinCommitTsPushed,
        StatusAction::TtlExpirePessimisticRollback,
        StatusAction::LockNotExistDoNothing,
    ];

    fn status(samples: &mut Samples) -> TxnStatus {
        let action = samples.choice(&ACTIONS);
        match samples.below(3) {
            0 => TxnStatus::RolledBack { action },
            1 => TxnStatus::Committed { commit_ts: Timestamp(samples.positive()) },
            _ => {
                let lock = LockInfo { ttl_ms: samples.positive(), ..samples.lock() };
                TxnStatus::Alive { lock: Box::new(lock), action }
            }
        }
    }

    #[test]
    fn encoded_status_checks_decode_to_themselves() {
        for_each_seed(|samples| {
            let check = CheckStatus {
                primary: samples.key(),
                lock_ts: samples.timestamp(),
                caller_start_ts: samples.timestamp(),
                current_ts: samples.timestamp(),
                rollback_if_not_exist: samples.flag(),
                force_sync_commit: samples.flag(),
                resolving_pessimistic_lock: samples.flag(),
                verify_is_primary: samples.flag(),
            };
            assert_eq!(CheckStatus::decode(check.encode(Context::default())), check);
            let reply = reply(samples, status);
            assert_eq!(CheckTxnStatusResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn a_status_is_told_apart_by_its_two_numbers() {
        let status = |commit_version, lock_ttl| {
            CheckTxnStatusResponse { commit_version, lock_ttl, ..Default::default() }.into_reply()
        };
        assert_eq!(status(0, 0), Ok(TxnStatus::RolledBack { action: StatusAction::None }));
        assert_eq!(status(7, 0), Ok(TxnStatus::Committed { commit_ts: Timestamp(7) }));
        assert!(matches!(status(0, 9), Ok(TxnStatus::Alive { lock, .. }) if lock.ttl_ms == 9));
    }

    #[test]
    fn a_live_transaction_may_come_without_its_lock() {
        let response = CheckTxnStatusResponse { lock_ttl: 9, ..Default::default() };
        let Ok(TxnStatus::Alive { lock, action }) = response.into_reply() else {
            panic!("a TTL belongs to a live lock");
        };
        assert_eq!((lock.ttl_ms, lock.use_async_commit, action), (9, false, StatusAction::None));
    }

    #[test]
    fn encoded_checks_of_secondaries_decode_to_themselves() {
        for_each_seed(|samples| {
            let keys = samples.list(Samples::key);
            let check = CheckSecondaries { keys, start_ts: samples.timestamp() };
            assert_eq!(CheckSecondaries::decode(check.encode(Context::default())), check);
            let reply = reply(samples, |samples| match samples.below(3) {
                0 => Secondaries::RolledBack,
                1 => Secondaries::Committed { commit_ts: Timestamp(samples.positive()) },
                _ => Secondaries::Locked(vec![samples.lock(); samples.below(3) + 1]),
            });
            assert_eq!(CheckSecondaryLocksResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn encoded_statuses_of_large_transactions_decode_to_themselves() {
        for_each_seed(|samples| {
            let status = |samples: &mut Samples| match samples.below(4) {
                0 => LargeTxnStatus::Running(samples.timestamp()),
                1 => LargeTxnStatus::Committed(Timestamp(samples.positive())),
                2 => LargeTxnStatus::RolledBack,
                _ => LargeTxnStatus::Resolved,
            };
            let txns = samples.list(|samples| (samples.timestamp(), status(samples)));
            let broadcast = BroadcastStatus { txns };
            assert_eq!(BroadcastStatus::decode(broadcast.encode()), broadcast);
        });
    }
}
