//! Calls of a manual compaction.

use kiva_api::placement::StoreInfo;
use kiva_net::Dialer;
use kiva_proto::kivapb::CompactRequest;

use super::{CompactedPrefixes, CompactedSizes};
use crate::store_call::StoreCallError;
use crate::store_call::grpc::{call_error, connect};

/// Compacts keys on a store. `on_step` gets an estimate of the bytes that are left.
pub async fn compact_store(
    dialer: &Dialer,
    store: &StoreInfo,
    prefixes: &CompactedPrefixes,
    mut on_step: impl FnMut(u64),
) -> Result<CompactedSizes, StoreCallError> {
    let mut client = connect(dialer, store).await?;
    let mut request = CompactRequest {
        store_id: store.id.get(),
        raw_prefix: prefixes.raw.clone(),
        txn_prefix: prefixes.txn.clone(),
        ..Default::default()
    };
    let mut before = None;
    loop {
        let step = client.compact(request.clone()).await.map_err(call_error)?.into_inner();
        let before = *before.get_or_insert(step.file_bytes);
        if step.position.is_empty() {
            return Ok(CompactedSizes { before, after: step.file_bytes });
        }
        on_step(step.remaining_bytes);
        request.position = step.position;
    }
}
