//! Request path of a response that is too large: the region is split, and the client retries.

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::api_version::KeyMode;
use kiva_base::{Region, RegionError};
use kiva_raftstore::proposal::ProposalError;
use kiva_raftstore::router::ReadView;

use super::{Executor, deadline_exceeded};
use crate::cancellation::{CancellableSnapshot, CancellationToken};
use crate::command::{CommandContext, ReadCommand, RegionView};
use crate::error::{Error, Refusal};
use crate::split::pieces::split_keys;

impl Executor {
    /// Returns the error for a command whose response is too large. If smaller regions help, the
    /// region is split first, and the error lists the new ones.
    pub(super) async fn on_large_response<C: ReadCommand>(
        &self,
        ctx: &CommandContext,
        view: ReadView,
        command: C,
    ) -> Error {
        let limit = self.shared.response_size_max as u64;
        if ctx.client.asks_for_less {
            return RegionError::ResponseTooLarge { limit }.into();
        }
        // A follower sends the client to the leader, which alone can split.
        if let Err(error) = self.router().replica(&ctx.request_context(false)) {
            return error.into();
        }
        let region = view.region.clone();
        let kind = command.kind().name();
        match self.find_split_keys(ctx, view, command).await {
            Err(error) => error,
            Ok(keys) if keys.is_empty() => {
                if self.shared.slow_log.may_log(self.clock().now()) {
                    tracing::warn!(
                        region_id = %region.id,
                        command = kind,
                        limit_bytes = limit,
                        "refused a read: its response is too large, and a split would not help"
                    );
                }
                match C::MODE {
                    KeyMode::Txn => Refusal::ResponseTooLarge { limit }.into(),
                    // Raw clients ignore every other error of a scan, and see a short answer.
                    KeyMode::Raw => RegionError::ResponseTooLarge { limit }.into(),
                }
            }
            Ok(keys) => self.split_for_response(&region, keys, kind).await.into(),
        }
    }

    /// Measures the pairs of a command on the pool, until its deadline.
    async fn find_split_keys<C: ReadCommand>(
        &self,
        ctx: &CommandContext,
        view: ReadView,
        command: C,
    ) -> Result<Vec<Bytes>, Error> {
        let caller = Arc::new(());
        let token = CancellationToken::new(self.shared.clock.clone(), ctx.deadline, &caller);
        let shared = self.shared.clone();
        let rules = ctx.rules.clone();
        let measuring = self.run_blocking(move || {
            let snapshot =
                CancellableSnapshot { snapshot: view.snapshot.clone(), token: token.clone() };
            let view = RegionView { snapshot: &snapshot, ..shared.region_view(&view, &rules) };
            match split_keys(&command, &view) {
                // Keys from before the deadline are used, or a hurried client would never succeed.
                Ok(keys) if !keys.is_empty() => Ok(keys),
                _ if token.is_cancelled() => Err(deadline_exceeded().into()),
                result => result,
            }
        });
        measuring.await?
    }

    /// Splits a region. Returns the error with which the client retries, also after a failure.
    async fn split_for_response(
        &self,
        region: &Region,
        keys: Vec<Bytes>,
        command: &'static str,
    ) -> RegionError {
        let error = match self.router().split(region.id, region.epoch.version, keys).await {
            Ok(current) => {
                tracing::info!(
                    region_id = %region.id,
                    command,
                    regions = current.len(),
                    "split a region, because a response was too large"
                );
                return RegionError::EpochNotMatch { current };
            }
            Err(ProposalError::Refused(error)) => error,
            // The command itself was not executed, whatever has become of the split.
            Err(_) => RegionError::StaleCommand,
        };
        if self.shared.slow_log.may_log(self.clock().now()) {
            // No warning: mostly another request splits the region at the same time.
            tracing::info!(
                region_id = %region.id,
                command,
                %error,
                "cannot split a region whose response is too large; the client retries"
            );
        }
        error
    }
}
