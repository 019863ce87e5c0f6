//! Resolution of the locks of other transactions.

use kiva_api::store::{
    CheckSecondaries, CheckStatus, KvReply, PessimisticRollback, ResolveLocks, Secondaries,
    StatusAction, TxnStatus,
};
use kiva_base::error::LockKind;
use kiva_base::{KeyError, LockInfo, Timestamp};
use kiva_txn::ReadRules;

use super::requests::Command;
use super::{OfficialClient, OfficialError};

/// Size of a transaction from which Go resolves all its locks in a region.
const LITE_SIZE_MAX: u64 = 16;

/// State of the owner of a lock.
enum Owner {
    Running,
    /// It will commit after the caller's snapshot.
    Pushed,
    Ended(Option<Timestamp>),
}

impl OfficialClient {
    /// Returns true if the lock is out of the caller's way. Go's readers pass their `rules`.
    pub(super) async fn resolve(
        &self,
        lock: &LockInfo,
        caller: Timestamp,
        rules: Option<&mut ReadRules>,
    ) -> Result<bool, OfficialError> {
        let as_foreign = |error| match error {
            OfficialError::Key(error) => OfficialError::Resolve(error),
            error => error,
        };
        let keys = vec![lock.key.clone()];
        match (self.check_owner(lock, caller).await.map_err(as_foreign)?, rules) {
            (Owner::Running, _) | (Owner::Pushed, None) => return Ok(false),
            (Owner::Pushed, Some(rules)) => _ = rules.resolved_locks.insert(lock.start_ts),
            (Owner::Ended(commit_ts), Some(rules)) if self.reads_through_locks => {
                if commit_ts.is_some_and(|ts| ts <= caller) {
                    rules.committed_locks.insert(lock.start_ts);
                } else {
                    rules.resolved_locks.insert(lock.start_ts);
                }
                self.send_later(self.resolution(lock, commit_ts), keys);
            }
            (Owner::Ended(commit_ts), _) => {
                self.send(&self.resolution(lock, commit_ts), keys).await.map_err(as_foreign)?;
            }
        }
        Ok(true)
    }

    /// Returns the command that ends a lock. Rust ends all that its transaction has in the region.
    fn resolution(&self, lock: &LockInfo, commit_ts: Option<Timestamp>) -> Command<'static> {
        let LockInfo { start_ts, for_update_ts, .. } = *lock;
        if self.is_go() && lock.kind == LockKind::Pessimistic {
            return Command::new(start_ts, move |keys| PessimisticRollback {
                keys,
                start_ts,
                for_update_ts,
            });
        }
        let is_lite = self.is_go() && lock.txn_size < LITE_SIZE_MAX;
        Command::new(start_ts, move |keys| {
            ResolveLocks::for_txn(start_ts, commit_ts, if is_lite { keys } else { Vec::new() })
        })
    }

    async fn check_owner(
        &self,
        lock: &LockInfo,
        caller: Timestamp,
    ) -> Result<Owner, OfficialError> {
        let now = self.timestamp().await?;
        let has_expired =
            |it: &LockInfo| it.start_ts.physical_ms() + it.ttl_ms <= now.physical_ms();
        let is_pessimistic = lock.kind == LockKind::Pessimistic;
        let mut check = CheckStatus {
            primary: lock.primary.clone(),
            lock_ts: lock.start_ts,
            caller_start_ts: caller,
            current_ts: if lock.ttl_ms == 0 { Timestamp::MAX } else { now },
            resolving_pessimistic_lock: is_pessimistic,
            verify_is_primary: true,
            ..CheckStatus::default()
        };
        loop {
            match self.check_status(&check).await? {
                Ok(TxnStatus::Committed { commit_ts }) => return Ok(Owner::Ended(Some(commit_ts))),
                Ok(TxnStatus::RolledBack { .. }) => return Ok(Owner::Ended(None)),
                Ok(TxnStatus::Alive { action: StatusAction::MinCommitTsPushed, .. }) => {
                    return Ok(Owner::Pushed);
                }
                Ok(TxnStatus::Alive { lock: primary, .. }) => {
                    let is_async = primary.use_async_commit && !check.force_sync_commit;
                    if !(self.is_go() && is_async && has_expired(&primary)) {
                        return Ok(Owner::Running);
                    }
                    match self.check_secondaries(&primary).await? {
                        Some(owner) => return Ok(owner),
                        None => check.force_sync_commit = true,
                    }
                }
                Err(KeyError::TxnNotFound { .. }) if !has_expired(lock) => {
                    return Ok(Owner::Running);
                }
                Err(KeyError::TxnNotFound { .. }) => check.rollback_if_not_exist = true,
                Err(KeyError::PrimaryMismatch(_)) if is_pessimistic && self.is_go() => {
                    return Ok(Owner::Ended(None));
                }
                // Rust fails here on TiKV too.
                Err(KeyError::PrimaryMismatch(_)) if is_pessimistic => {
                    return Err(OfficialError::GaveUp);
                }
                Err(error) => return Err(OfficialError::Key(error)),
            }
        }
    }

    async fn check_status(
        &self,
        check: &CheckStatus,
    ) -> Result<Result<TxnStatus, KeyError>, OfficialError> {
        let command = Command::new(check.caller_start_ts, |_| check.clone());
        match self.send(&command, vec![check.primary.clone()]).await.map(|mut it| it.pop()) {
            Ok(Some(KvReply::CheckStatus(status))) => Ok(status),
            Ok(reply) => panic!("unexpected reply to a status check: {reply:?}"),
            Err(OfficialError::Key(error)) => Ok(Err(error)),
            Err(error) => Err(error),
        }
    }

    /// Decides an async commit, and resolves all its locks; `None` if it has fallen back.
    async fn check_secondaries(&self, primary: &LockInfo) -> Result<Option<Owner>, OfficialError> {
        let start_ts = primary.start_ts;
        let check = Command::new(start_ts, |keys| CheckSecondaries { keys, start_ts });
        let mut decided = None;
        let mut largest = primary.min_commit_ts;
        for reply in self.send(&check, primary.secondaries.clone()).await? {
            let KvReply::CheckSecondaries(Ok(found)) = reply else {
                panic!("unexpected {reply:?}")
            };
            match found {
                Secondaries::Committed { commit_ts } => decided = Some(Some(commit_ts)),
                Secondaries::RolledBack => decided = decided.or(Some(None)),
                Secondaries::Locked(locks) if locks.iter().all(|it| it.use_async_commit) => {
                    largest = locks.iter().map(|it| it.min_commit_ts).fold(largest, Ord::max);
                }
                Secondaries::Locked(_) => return Ok(None),
            }
        }
        let commit_ts = decided.unwrap_or(Some(largest));
        let keys = primary.secondaries.iter().chain([&primary.primary]).cloned().collect();
        self.send_later(self.resolution(primary, commit_ts), keys);
        Ok(Some(Owner::Ended(commit_ts)))
    }
}
