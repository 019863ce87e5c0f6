//! Import of pairs into one region: an upload, and the call that ingests it.

use bytes::Bytes;
use futures_util::stream;
use kiva_api::wire::decode_region_error;
use kiva_base::{Key, Timestamp};
use kiva_net::Http2Channel;
use kiva_proto::import_sstpb::import_sst_client::ImportSstClient;
use kiva_proto::import_sstpb::write_request::Chunk;
use kiva_proto::import_sstpb::{IngestRequest, Pair, SstMeta, WriteBatch, WriteRequest, pair};
use kiva_proto::kvrpcpb::Context;
use prost::Message;

use super::call_error;
use crate::limits::{IMPORT_BATCH_PAIRS, IMPORT_BATCH_SIZE};
use crate::rpc::CallError;

/// Encoded pairs, and their region.
pub(super) struct ImportRequest {
    context: Context,
    meta: SstMeta,
    batches: Vec<Bytes>,
}

impl ImportRequest {
    pub(super) fn new(
        context: Context,
        commit_ts: Timestamp,
        pairs: &[(Key, Option<Bytes>)],
    ) -> Self {
        let meta = SstMeta {
            // No two imports have the same timestamp.
            uuid: Bytes::copy_from_slice(&u128::from(commit_ts.0).to_be_bytes()),
            region_id: context.region_id,
            region_epoch: context.region_epoch,
            api_version: context.api_version,
            ..SstMeta::default()
        };
        let mut batches = Vec::new();
        let mut batch = WriteBatch { commit_ts: commit_ts.0, pairs: Vec::new() };
        let mut size = 0;
        for (position, (key, value)) in pairs.iter().enumerate() {
            let op = if value.is_some() { pair::Op::Put } else { pair::Op::Delete } as i32;
            let pair = Pair { key: key.0.clone(), value: value.clone().unwrap_or_default(), op };
            size += pair.key.len() + pair.value.len();
            batch.pairs.push(pair);
            let is_full = size >= IMPORT_BATCH_SIZE || batch.pairs.len() >= IMPORT_BATCH_PAIRS;
            if is_full || position + 1 == pairs.len() {
                batches.push(batch.encode_to_vec().into());
                batch.pairs.clear();
                size = 0;
            }
        }
        Self { context, meta, batches }
    }

    pub(super) fn size(&self) -> usize {
        self.batches.iter().map(Bytes::len).sum()
    }

    pub(super) async fn send(self, channel: Http2Channel) -> Result<(), CallError> {
        let Self { context, meta, batches } = self;
        let mut client = ImportSstClient::new(channel);
        let chunks =
            [Chunk::Meta(meta.clone())].into_iter().chain(batches.into_iter().map(Chunk::Batch));
        let message = |chunk| WriteRequest { chunk: Some(chunk), context: Some(context.clone()) };
        let messages = Vec::from_iter(chunks.map(message));
        let written = client.write(stream::iter(messages)).await;
        if let Some(error) = written.map_err(|it| call_error(&it, "Write"))?.into_inner().error {
            return Err(CallError::TurnedAway(error.message));
        }
        let ingested =
            client.ingest(IngestRequest { context: Some(context), sst: Some(meta) }).await;
        let error = ingested.map_err(|it| call_error(&it, "Ingest"))?.into_inner().error;
        error.map_or(Ok(()), |error| Err(decode_region_error(error).into()))
    }
}
