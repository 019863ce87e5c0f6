//! Transactions of the [official clients](crate::workload::official), and the errors they may get.

use kiva_api::store::PessimisticLock;
use kiva_base::KeyError;

use super::SwarmFeature::*;
use super::program::Call;
use super::steps::Attempt;
use super::{Shared, SwarmClient};
use crate::check::log_replay::{Answer, ObservedTxn, Step};
use crate::workload::official::{
    Dialect, OfficialClient, OfficialError, OfficialOutcome, OfficialTxn,
};

impl SwarmClient {
    /// Returns the model that this client uses instead of Kiva's, if any.
    pub(super) fn official_client(&self) -> Option<OfficialClient> {
        let dialect = match self.client.number {
            1 if self.has(GoClient) => Dialect::Go,
            2 if self.has(RustClient) => Dialect::Rust,
            _ => return None,
        };
        let ports = self.client.kv.official_ports()?;
        let mut client = OfficialClient::new(dialect, ports, self.client.clock.clone());
        // These remove committed locks, whose values then never reach the commit log.
        client.reads_through_locks = !self.has(RangeDeletions) && !self.has(Flashbacks);
        Some(client)
    }

    /// Returns true if the transaction has committed.
    pub(super) async fn run_official(
        &mut self,
        shared: &Shared,
        client: &OfficialClient,
        calls: &[Call],
    ) -> bool {
        let begin = shared.log.event();
        let Ok(mut txn) = OfficialTxn::begin(client).await else { return false };
        let observed = ObservedTxn { start_ts: txn.start_ts, begin, ..Default::default() };
        let attempt = Attempt::begin(shared, observed);
        self.used.insert(if client.dialect == Dialect::Go { GoClient } else { RustClient });
        let is_pessimistic = self.sometimes(LockingGets, 40);
        for call in calls {
            if let Err(error) = self.call_official(attempt, &mut txn, call, is_pessimistic).await {
                txn.release_locks();
                attempt.check_official(&error);
                attempt.add_answer(Answer::Failed);
                return false;
            }
        }
        let modes = self.draw_commit_modes();
        let outcome = self.await_commit(txn.commit(modes)).await;
        match &outcome {
            Some(OfficialOutcome::Committed(ts)) => attempt.add_answer(Answer::Committed(*ts)),
            Some(OfficialOutcome::Failed(error)) => {
                attempt.check_official(error);
                attempt.add_answer(Answer::Failed);
            }
            Some(OfficialOutcome::Unknown(error)) => attempt.check_official(error),
            None => {}
        }
        matches!(outcome, Some(OfficialOutcome::Committed(_)))
    }

    async fn call_official(
        &self,
        attempt: Attempt<'_>,
        txn: &mut OfficialTxn,
        call: &Call,
        is_pessimistic: bool,
    ) -> Result<(), OfficialError> {
        let (key, op, step) = match call.clone() {
            Call::Get(keys) => {
                for key in keys {
                    let value = txn.get(&key).await?;
                    attempt.add_step(key, Step::Read(value));
                }
                return Ok(());
            }
            Call::Pause(time) => {
                self.client.clock.sleep(time).await;
                return Ok(());
            }
            call => call.into_mutation(),
        };
        if is_pessimistic {
            let value = txn.get_for_update(&key).await?;
            attempt.add_step(key.clone(), Step::LockingRead(value));
        }
        if txn.write(&key, op) {
            attempt.add_step(key, step);
        }
        Ok(())
    }
}

impl Attempt<'_> {
    /// Checks that the error is one that a program of TiKV has to expect.
    fn check_official(self, error: &OfficialError) {
        let has = |feature| self.shared.features.has(feature);
        let is_allowed = match error {
            OfficialError::GaveUp => true,
            OfficialError::Key(error) => match error {
                KeyError::Conflict { .. }
                | KeyError::Deadlock(_)
                | KeyError::TxnLockNotFound { .. }
                | KeyError::PessimisticLockLost { .. } => true,
                KeyError::AlreadyExist { key } => return self.add_duplicate(key),
                KeyError::TooOld { .. } => has(Gc),
                KeyError::Abort(reason) => reason.ends_with(PessimisticLock::TXN_ENDED),
                _ => false,
            },
            // The records of the other transaction have been removed.
            OfficialError::Resolve(
                KeyError::TxnLockNotFound { .. } | KeyError::Abort(_) | KeyError::TooOld { .. },
            ) => has(Gc) || has(RangeDeletions) || has(Flashbacks),
            // The last fault begins after the stop.
            OfficialError::Busy(_)
                if !self.shared.lock().is_healthy || self.shared.is_stopped() =>
            {
                true
            }
            OfficialError::Busy(reason) => {
                return self.fail(&format_args!("a healthy cluster is busy: {reason}"));
            }
            OfficialError::Resolve(_) => false,
            OfficialError::Unhandled(reply) => {
                return self.fail(&format_args!("an official client cannot handle: {reply}"));
            }
        };
        if !is_allowed {
            self.fail(&format_args!("an official client gets {error:?}"));
        }
    }
}
