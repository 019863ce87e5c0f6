//! Rollback of locks, by their own transaction or by one that has met them.

use std::sync::Arc;

use bytes::Bytes;
use kiva_api::store::{KvReply, KvRequest, PessimisticRollback, Rollback};
use kiva_base::Timestamp;
use kiva_base::clock::BoxFuture;

use crate::multi_region::{MultiRegionCommand, ReplyError, send_to_regions, to_keys};
use crate::region_request::{ClientCore, ClientRequestError, unexpected_reply};

/// Rolls back locks.
pub(crate) struct RollbackKeys {
    pub(crate) start_ts: Timestamp,
    /// Removes pessimistic locks only; the transaction continues.
    pub(crate) is_pessimistic: bool,
}

impl RollbackKeys {
    /// Sends the rollback. Failures are only logged: leftover locks expire.
    pub(crate) fn run(self, core: Arc<ClientCore>, keys: Vec<Bytes>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let retry = core.retry_state(core.timeout);
            if let Err(failure) = send_to_regions(&core, &self, keys, retry).await {
                let start_ts = self.start_ts;
                let error = failure.error;
                tracing::debug!(%start_ts, %error, "failed to roll back locks; they will expire");
            }
        })
    }
}

impl MultiRegionCommand for RollbackKeys {
    type Item = Bytes;
    type Answer = ();
    type Error = ClientRequestError;

    fn command(&self, keys: &[Bytes]) -> KvRequest {
        let start_ts = self.start_ts;
        let keys = to_keys(keys);
        if self.is_pessimistic {
            PessimisticRollback { start_ts, keys, for_update_ts: Timestamp::MAX }.into()
        } else {
            KvRequest::Rollback(Rollback { start_ts, keys })
        }
    }

    fn accept(&self, reply: KvReply) -> Result<(), ReplyError<ClientRequestError>> {
        match reply {
            KvReply::Rollback(Ok(())) => Ok(()),
            KvReply::Rollback(Err(error)) => {
                Err(ReplyError::Failed(ClientRequestError::Key(error)))
            }
            _ => Err(ReplyError::Failed(unexpected_reply())),
        }
    }
}
