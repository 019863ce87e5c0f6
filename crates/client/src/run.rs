//! Transactions that are repeated after conflicts.

use std::error::Error;

use kiva_base::{KeyError, Timestamp};

use crate::error::{CommitError, RetryCause, SchedulerError};
use crate::priority::{Priority, Turn, prepare_retry};
use crate::region_request::RetryState;
use crate::{Client, IsolationLevel, Transaction};

/// Error of [`Client::run`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// Failure to begin. Not committed.
    #[error(transparent)]
    Begin(#[from] SchedulerError),
    /// Error of the body. Not committed.
    #[error(transparent)]
    Body(Box<dyn Error + Send + Sync>),
    /// Failure of a lock or of the commit; a conflict only after the client's timeout.
    #[error(transparent)]
    Commit(#[from] CommitError),
}

impl RunError {
    /// True if the transaction may be committed.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Commit(error) if error.is_unknown())
    }
}

impl Client {
    /// Runs `body` in a transaction and commits it, exactly once.
    ///
    /// After a conflict or a deadlock it starts again, until the client's timeout, so the body
    /// should have no other effects. It then has [priority](Priority) over younger rivals. A commit
    /// with an unknown outcome is [settled](Client::settle), and repeated only if it has failed;
    /// the outcome stays unknown if the cluster does not answer for another timeout.
    ///
    /// ```no_run
    /// # use kiva_client::{Client, IsolationLevel, KeyRange, RunError};
    /// # async fn example(client: Client) -> Result<(), RunError> {
    /// let booking = client.run(IsolationLevel::Serializable, async |txn| {
    ///     let is_free = txn.scan(KeyRange::prefix("room/7/"), 1).await?.is_empty();
    ///     if is_free {
    ///         txn.put("room/7/ann", "booked");
    ///     }
    ///     Ok(is_free)
    /// });
    /// println!("booked: {}", booking.await?);
    /// # Ok(()) }
    /// ```
    pub async fn run<T>(
        &self,
        isolation: IsolationLevel,
        // With `AsyncFnMut`, a body that borrows anything could not be spawned.
        body: impl Clone + AsyncFnOnce(&mut Transaction) -> Result<T, Box<dyn Error + Send + Sync>>,
    ) -> Result<T, RunError> {
        let mut attempts = Attempts::new(self, isolation);
        loop {
            let mut txn = attempts.begin().await?;
            let error = match body.clone()(&mut txn).await {
                Ok(result) => match txn.commit_and_settle().await {
                    Ok(_) => return Ok(result),
                    Err(error) => error,
                },
                Err(error) => Box::pin(restart_cause(&mut txn, error)).await?,
            };
            Box::pin(attempts.prepare_next(txn, error, |_| true)).await?;
        }
    }

    /// Commits a transaction that only writes, exactly once like [`Client::run`]. Returns the
    /// commit timestamp, or `None` if there were no writes.
    ///
    /// It takes one timestamp and one request if its keys are in one region. `body` cannot read, so
    /// a conflict does not concern it: it is simply called again.
    ///
    /// ```no_run
    /// # async fn example(client: kiva_client::Client) -> Result<(), kiva_client::CommitError> {
    /// client.write(|txn| txn.add("visits", 1)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn write(
        &self,
        body: impl Fn(&mut Transaction),
    ) -> Result<Option<Timestamp>, CommitError> {
        self.write_reserving(body, |_| true).await
    }

    /// Like [`Self::write`], for a server that acts for a user. An attempt after a conflict
    /// reserves its ranges only if `may_reserve` allows that: they may be wider than its keys.
    pub async fn write_reserving(
        &self,
        body: impl Fn(&mut Transaction),
        may_reserve: impl Fn(&Priority) -> bool,
    ) -> Result<Option<Timestamp>, CommitError> {
        let mut attempts = Attempts::new(self, IsolationLevel::Snapshot);
        loop {
            let mut txn = attempts.begin().await.map_err(|error| match error {
                SchedulerError::GaveUp(error) => CommitError::GaveUp(error),
                error => CommitError::Scheduler(error),
            })?;
            txn.commit_after(txn.start_ts());
            body(&mut txn);
            match txn.commit_and_settle().await {
                Ok(commit_ts) => return Ok(commit_ts),
                Err(error) => Box::pin(attempts.prepare_next(txn, error, &may_reserve)).await?,
            }
        }
    }
}

/// Attempts of one transaction. Dropping it releases their reservation.
struct Attempts<'c> {
    client: &'c Client,
    isolation: IsolationLevel,
    retry: RetryState,
    /// `None` before the first conflict.
    priority: Option<Priority>,
    turn: Option<Turn>,
    was_rolled_back: bool,
}

impl<'c> Attempts<'c> {
    fn new(client: &'c Client, isolation: IsolationLevel) -> Self {
        let retry = client.core.retry_state(client.core.timeout);
        Self { client, isolation, retry, priority: None, turn: None, was_rolled_back: false }
    }

    async fn begin(&mut self) -> Result<Transaction, SchedulerError> {
        let Some(priority) = &self.priority else {
            return self.client.begin_with(self.isolation).await;
        };
        Box::pin(self.client.begin_in_turn(self.isolation, priority, self.turn.take())).await
    }

    /// Waits until the next attempt may begin. Returns `error` if it is no conflict, or if the time
    /// is over.
    async fn prepare_next(
        &mut self,
        txn: Transaction,
        error: CommitError,
        may_reserve: impl Fn(&Priority) -> bool,
    ) -> Result<(), CommitError> {
        let cause = RetryCause::Refused(Box::new(match &error {
            CommitError::Conflict(cause) | CommitError::RolledBack(cause) => cause.clone(),
            CommitError::Deadlock(deadlock) => KeyError::Deadlock(deadlock.clone()),
            _ => return Err(error),
        }));
        // An outcome is mostly unknown only after a whole timeout, which would leave no time to
        // repeat a commit that is settled as failed. Once is enough, and keeps the total bounded.
        if matches!(error, CommitError::RolledBack(_)) && !self.was_rolled_back {
            self.was_rolled_back = true;
            self.retry.backoff.renew(self.client.core.clock.now());
        }
        let mut priority = txn.priority(self.priority.as_ref());
        if !may_reserve(&priority) {
            if let Some(earlier) = &self.priority {
                self.client.release(earlier);
            }
            priority =
                Priority { age: priority.age, losses: priority.losses, ..Priority::default() };
        }
        let priority = self.priority.insert(priority);
        // Older rivals may be waiting for its locks.
        txn.rollback();
        let turn = prepare_retry(&self.client.core, priority, cause, &mut self.retry).await;
        self.turn = turn.map_err(|_| error)?;
        Ok(())
    }
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        if let Some(priority) = &self.priority {
            self.client.release(priority);
        }
    }
}

/// Returns the conflict behind an error of the body, or fails with that error if it has none.
async fn restart_cause(
    txn: &mut Transaction,
    error: Box<dyn Error + Send + Sync>,
) -> Result<CommitError, RunError> {
    // The body may have wrapped it in an error of its own.
    if let Some(deadlock) = txn.deadlock() {
        return Ok(deadlock.clone());
    }
    let error = match error.downcast::<CommitError>() {
        Ok(error) => return Ok(*error),
        Err(error) => error,
    };
    // The body may have failed because of a state that never existed.
    match txn.check_one_moment().await {
        Ok(()) => Err(RunError::Body(error)),
        Err(failure) => Ok(failure),
    }
}
