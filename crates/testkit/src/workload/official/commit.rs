//! Commit of a transaction, and the cleanup after a failure.

use kiva_api::store::{
    Commit, CommitMode, KvReply, Mutation, MutationOp, PessimisticAction, Prewrite, PrewriteReply,
    Rollback,
};
use kiva_base::{Key, KeyError, Timestamp};
use kiva_client::CommitModes;

use super::requests::Command;
use super::{OfficialError, OfficialTxn};

/// Time from the start of Go's commit to its `max_commit_ts`, in milliseconds.
const SAFE_WINDOW_MS: u64 = 2_000;

/// Outcome of a commit, as far as a program can trust its client.
pub(crate) enum OfficialOutcome {
    /// After a lost answer the client may report a wrong timestamp, which is left out.
    Committed(Option<Timestamp>),
    Failed(OfficialError),
    /// Error after a lost answer. Both clients report some of these as ordinary failures.
    Unknown(OfficialError),
}

/// Missing answers to the requests that may have committed a transaction.
#[derive(Default)]
struct Doubt {
    is_lost: bool,
    /// Only this kind keeps Go from rolling back.
    has_transport_error: bool,
}

impl Doubt {
    fn add(&mut self, command: &Command<'_>) {
        self.is_lost |= command.is_lost();
        self.has_transport_error |= command.has_transport_error();
    }
}

impl OfficialTxn {
    pub(crate) async fn commit(self, modes: CommitModes) -> OfficialOutcome {
        let written = self.writes.iter().filter(|(_, op)| **op != MutationOp::CheckNotExists);
        let mut keys = self.locked.iter().map(|(key, _)| key).chain(written.map(|(key, _)| key));
        let Some(primary) = keys.next() else { return OfficialOutcome::Committed(None) };
        let mut doubt = Doubt::default();
        let error = match self.run_phases(primary, modes, &mut doubt).await {
            Ok(commit_ts) => {
                return OfficialOutcome::Committed(Some(commit_ts).filter(|_| !doubt.is_lost));
            }
            Err(error) => error,
        };
        // A program of the Rust client follows `docs/replies.md`.
        if !doubt.is_lost || self.client.is_go() && !doubt.has_transport_error {
            self.roll_back(primary).await;
        }
        if doubt.is_lost { OfficialOutcome::Unknown(error) } else { OfficialOutcome::Failed(error) }
    }

    async fn run_phases(
        &self,
        primary: &Key,
        modes: CommitModes,
        doubt: &mut Doubt,
    ) -> Result<Timestamp, OfficialError> {
        let is_go = self.client.is_go();
        let replies = self.prewrite(primary, modes, doubt).await?;
        match replies[..] {
            [only] if !only.one_pc_commit_ts.is_zero() => return Ok(only.one_pc_commit_ts),
            [only] if modes.one_phase && (!is_go || !only.min_commit_ts.is_zero()) => {
                return Err(OfficialError::Unhandled(format!("{only:?} for a one-phase commit")));
            }
            _ => {}
        }
        let calculated = || replies.iter().map(|reply| reply.min_commit_ts);
        let falls_back = is_go && calculated().any(Timestamp::is_zero);
        let mut remaining = self.keys();
        let commit_ts = if modes.async_commit && !falls_back {
            calculated().max().unwrap_or_default()
        } else {
            remaining.retain(|key| key != primary);
            self.commit_primary(primary, doubt).await?
        };
        self.client.send_later(self.commit_at(commit_ts), remaining);
        Ok(commit_ts)
    }

    async fn prewrite(
        &self,
        primary: &Key,
        modes: CommitModes,
        doubt: &mut Doubt,
    ) -> Result<Vec<PrewriteReply>, OfficialError> {
        let is_calculated = modes != CommitModes::TWO_PHASES;
        let mut common = Prewrite {
            primary: primary.clone(),
            start_ts: self.start_ts,
            lock_ttl_ms: self.ttl_ms(),
            for_update_ts: self.for_update_ts,
            min_commit_ts: self.pushable_from(),
            txn_size: if self.client.is_go() { self.writes.len() as u64 } else { u64::MAX },
            ..Prewrite::default()
        };
        if self.client.is_go() && is_calculated {
            common.min_commit_ts = self.client.timestamp().await?.next();
            let window = (self.age_ms() + SAFE_WINDOW_MS) * Timestamp::PER_MS;
            common.max_commit_ts = Timestamp(self.start_ts.0 + window);
        }
        let command = Command::new(self.start_ts, |keys| self.prewrite_of(keys, modes, &common));
        let replies = self.client.send(&command, self.keys()).await;
        if is_calculated {
            doubt.add(&command);
        }
        let accept = |reply| match reply {
            KvReply::Prewrite(Ok(reply)) => reply,
            reply => panic!("unexpected reply to a prewrite: {reply:?}"),
        };
        Ok(replies?.into_iter().map(accept).collect())
    }

    fn prewrite_of(&self, keys: Vec<Key>, modes: CommitModes, common: &Prewrite) -> Prewrite {
        let mode = if modes.one_phase && keys.len() == self.writes.len() {
            CommitMode::OnePhase
        } else if modes.async_commit {
            let mut secondaries = self.keys();
            secondaries.retain(|key| *key != common.primary && keys.contains(&common.primary));
            CommitMode::Async { secondaries }
        } else {
            CommitMode::TwoPhases
        };
        let checked = if self.for_update_ts.is_zero() { 0 } else { keys.len() };
        let mutation =
            |key| Mutation { op: self.writes[&key].clone(), key, assertion: Default::default() };
        Prewrite {
            mutations: keys.into_iter().map(mutation).collect(),
            pessimistic_actions: vec![PessimisticAction::PessimisticCheck; checked],
            mode,
            ..common.clone()
        }
    }

    async fn commit_primary(
        &self,
        primary: &Key,
        doubt: &mut Doubt,
    ) -> Result<Timestamp, OfficialError> {
        loop {
            let commit_ts = self.client.timestamp().await?;
            let command = self.commit_at(commit_ts);
            let committed = self.client.send(&command, vec![primary.clone()]).await;
            doubt.add(&command);
            if !matches!(committed, Err(OfficialError::Key(KeyError::CommitTsExpired { .. }))) {
                return committed.map(|_| commit_ts);
            }
        }
    }

    fn commit_at(&self, commit_ts: Timestamp) -> Command<'static> {
        let start_ts = self.start_ts;
        Command::new(start_ts, move |keys| Commit { keys, start_ts, commit_ts })
    }

    async fn roll_back(&self, primary: &Key) {
        let start_ts = self.start_ts;
        let command = Command::new(start_ts, move |keys| Rollback { keys, start_ts });
        if self.client.is_go() {
            if self.client.send(&command, vec![primary.clone()]).await.is_ok() {
                self.client.send_later(command, self.keys());
            }
        } else if self.for_update_ts.is_zero() {
            self.client.send_later(command, self.keys());
        } else {
            self.release_locks();
        }
    }
}
