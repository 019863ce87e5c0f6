//! Calls of a manual compaction.

use kiva_api::placement::StoreInfo;
use kiva_net::{ConnectionDeadlines, Dialer, root_cause};
use kiva_proto::kivapb::CompactRequest;
use kiva_proto::kivapb::replicas_client::ReplicasClient;
use kiva_server_rpc::http;
use tonic::{Code, Status};

use super::{CompactedPrefixes, CompactedSizes, CompactionError};
use crate::limits::COMPACTION_STEP_TIMEOUT;

/// Compacts keys on a store. `on_step` gets an estimate of the bytes that are left.
pub async fn compact_store(
    dialer: &Dialer,
    store: &StoreInfo,
    prefixes: &CompactedPrefixes,
    mut on_step: impl FnMut(u64),
) -> Result<CompactedSizes, CompactionError> {
    let unanswered = |error| CompactionError::Unanswered(root_cause(&error));
    let url = http::url(dialer.strip_https(&store.address));
    let endpoint = ConnectionDeadlines::CONTROL.endpoint(url).map_err(unanswered)?;
    let channel = dialer.connect(&endpoint.timeout(COMPACTION_STEP_TIMEOUT)).await;
    let mut client = ReplicasClient::new(channel.map_err(unanswered)?);
    let mut request = CompactRequest {
        store_id: store.id.get(),
        raw_prefix: prefixes.raw.clone(),
        txn_prefix: prefixes.txn.clone(),
        ..Default::default()
    };
    let mut before = None;
    loop {
        let step = client.compact(request.clone()).await.map_err(step_error)?.into_inner();
        let before = *before.get_or_insert(step.file_bytes);
        if step.position.is_empty() {
            return Ok(CompactedSizes { before, after: step.file_bytes });
        }
        on_step(step.remaining_bytes);
        request.position = step.position;
    }
}

fn step_error(status: Status) -> CompactionError {
    let message = status.message().to_owned();
    match status.code() {
        Code::Unimplemented => CompactionError::Unsupported,
        Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::Unknown => {
            CompactionError::Unanswered(message)
        }
        _ => CompactionError::Refused(message),
    }
}
