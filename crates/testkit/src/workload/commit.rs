//! Commits of transactional workloads: random commit modes, and callers that sometimes disconnect.

use std::ops::Range;
use std::time::Duration;

use kiva_base::Timestamp;
use kiva_base::clock::with_timeout;
use kiva_client::{CommitError, CommitModes, Transaction};

use super::WorkloadClient;
use crate::sim::Probability;

/// Time after which a disconnecting caller drops the commit.
const CANCEL_AFTER: Range<Duration> = Duration::ZERO..Duration::from_millis(40);

impl WorkloadClient {
    /// Draws a commit mode.
    pub(super) fn random_commit_modes(&mut self) -> CommitModes {
        let modes = [
            CommitModes::TWO_PHASES,
            CommitModes { one_phase: false, async_commit: true },
            CommitModes::default(),
        ];
        modes[self.rng.index(modes.len())]
    }

    /// Commits a transaction; returns `None`, for an unknown outcome, when the caller disconnected.
    pub(super) async fn commit(
        &mut self,
        txn: Transaction,
    ) -> Option<Result<Option<Timestamp>, CommitError>> {
        self.wait_or_cancel(txn.commit()).await
    }

    /// Waits for a commit, or drops it as a disconnecting caller does.
    pub(super) async fn wait_or_cancel<T>(&mut self, commit: impl Future<Output = T>) -> Option<T> {
        let limit = if self.rng.happens(Probability::percent(5)) {
            self.rng.duration(&CANCEL_AFTER)
        } else {
            Duration::from_secs(3_600)
        };
        with_timeout(&*self.clock, limit, commit).await
    }
}
