//! Deadlines of requests. They measure silence: queues are served in order, so a request behind a
//! burst of writes gets its turn as long as the group applies entries.

use std::pin::pin;

use futures_util::future::{Either, select};
use kiva_base::Moment;

use super::EtcdMember;
use crate::error::{EtcdError, EtcdResult};
use crate::limits::{PROGRESS_CHECK_INTERVAL, REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::validate::refuse_if;

impl EtcdMember {
    /// Waits for `work` until this member has applied nothing for [`REQUEST_TIMEOUT`]. Work that is
    /// ready at once starts no timer.
    pub(crate) async fn with_timeout<T>(
        &self,
        work: impl Future<Output = T> + Unpin,
    ) -> EtcdResult<T> {
        match select(work, pin!(self.silence())).await {
            Either::Left((output, _)) => Ok(output),
            Either::Right(_) => Err(EtcdError::TIMEOUT),
        }
    }

    /// Pauses before another attempt. Fails once attempts have failed for [`REQUEST_TIMEOUT`]: the
    /// progress of the group does not help a request that cannot reach its leader.
    pub(super) async fn before_retry(&self, first_failure: &mut Option<Moment>) -> EtcdResult<()> {
        let now = self.clock.now();
        let failing = now.since(*first_failure.get_or_insert(now));
        refuse_if(failing >= REQUEST_TIMEOUT, EtcdError::TIMEOUT)?;
        self.clock.sleep(RETRY_INTERVAL).await;
        Ok(())
    }

    async fn silence(&self) {
        let mut applied = self.hub.applied_entries();
        let mut silent_checks = 0;
        while silent_checks * PROGRESS_CHECK_INTERVAL < REQUEST_TIMEOUT {
            self.clock.sleep(PROGRESS_CHECK_INTERVAL).await;
            let before = std::mem::replace(&mut applied, self.hub.applied_entries());
            silent_checks = if applied == before { silent_checks + 1 } else { 0 };
        }
    }
}
