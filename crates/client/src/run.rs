//! Transactions that are repeated after conflicts.

use std::error::Error;

use kiva_base::KeyError;

use crate::backoff::BackoffKind;
use crate::error::{CommitError, RetryCause, SchedulerError};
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
    /// Runs `body` in a transaction and commits it. After a conflict or a deadlock it backs off and
    /// starts again, until the client's timeout, so the body should have no other effects. A commit
    /// with an unknown outcome is never repeated.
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
        let mut retry = self.core.retry_state(self.core.timeout);
        loop {
            let mut txn = self.begin_with(isolation).await?;
            let error = match body.clone()(&mut txn).await {
                Ok(result) => match txn.commit().await {
                    Ok(_) => return Ok(result),
                    Err(error) => error,
                },
                Err(error) => {
                    txn.rollback();
                    *error.downcast().map_err(RunError::Body)?
                }
            };
            let cause = RetryCause::Refused(Box::new(match &error {
                CommitError::Conflict(cause) | CommitError::RolledBack(cause) => cause.clone(),
                CommitError::Deadlock(deadlock) => KeyError::Deadlock(deadlock.clone()),
                _ => return Err(error.into()),
            }));
            self.core.back_off(BackoffKind::Soon, cause, &mut retry).await.map_err(|_| error)?;
        }
    }
}
