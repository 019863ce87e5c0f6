//! Client of etcd 3: linearizable reads, writes and watches.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kiva_base::KeyRange;
use kiva_console::exit::CliError;
use kiva_net::Dialer;
use kiva_proto::codec::MessageFields;
use kiva_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kiva_proto::etcdserverpb::request_op::Request::{RequestPut, RequestRange};
use kiva_proto::etcdserverpb::response_op::Response::ResponseRange;
use kiva_proto::etcdserverpb::watch_client::WatchClient;
use kiva_proto::etcdserverpb::watch_request::RequestUnion;
use kiva_proto::etcdserverpb::*;
use tonic::Streaming;

use super::unary::UnaryConnection;
use super::{read_failed, write_failed};

pub(crate) use kiva_proto::mvccpb::KeyValue;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// Number of the field `RangeResponse.kvs`.
const KVS: usize = 2;
/// First byte of that field.
const KVS_TAG: u8 = (KVS as u8) << 3 | 2;
/// Number of the field `KeyValue.key`.
const KEY: usize = 1;
/// Number of the field `KeyValue.value`.
const VALUE: usize = 5;

/// Connection to etcd, shared by its clones.
#[derive(Clone)]
pub(crate) struct Etcd {
    kv: UnaryConnection,
}

/// Watch with a stream of its own.
pub(crate) struct EtcdWatch(Streaming<WatchResponse>);

/// Opens a connection to each endpoint.
pub(crate) async fn connect(
    dialer: &Dialer,
    endpoints: &[String],
    timeout: Duration,
) -> Result<Vec<Etcd>, CliError> {
    let channels = super::connect(dialer, endpoints, timeout).await?;
    Ok(channels.into_iter().map(|kv| Etcd { kv }).collect())
}

impl Etcd {
    /// Returns the value of a key.
    pub(crate) async fn get(&self, key: Bytes) -> Result<Option<Bytes>, CliError> {
        let request = RangeRequest { key, ..RangeRequest::default() };
        match self.kv.call::<RangeResponse>(RANGE, request).await {
            Ok(answer) => Ok(answer.kvs.into_iter().next().map(|kv| kv.value)),
            Err(status) => Err(read_failed(&status)),
        }
    }

    /// Writes a key.
    pub(crate) async fn put(&self, key: Bytes, value: Bytes) -> Result<(), CliError> {
        let request = PutRequest { key, value, ..PutRequest::default() };
        match self.kv.call::<PutResponse>("/etcdserverpb.KV/Put", request).await {
            Ok(_) => Ok(()),
            Err(status) => Err(write_failed(&status)),
        }
    }

    /// Writes a key if it has the revision `known`. Returns whether it had, and its revision now.
    pub(crate) async fn put_if_unchanged(
        &self,
        key: Bytes,
        value: Bytes,
        known: i64,
    ) -> Result<(bool, i64), CliError> {
        let compare = Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(known)),
            ..Compare::default()
        };
        let put = RequestPut(PutRequest { key: key.clone(), value, ..PutRequest::default() });
        let get = RequestRange(RangeRequest { key, ..RangeRequest::default() });
        let [success, failure] = [put, get].map(|it| vec![RequestOp { request: Some(it) }]);
        let txn = TxnRequest { compare: vec![compare], success, failure };
        let answer = self.kv.call::<TxnResponse>("/etcdserverpb.KV/Txn", txn).await;
        let mut answer = answer.map_err(|it| write_failed(&it))?;
        let revision = match answer.responses.pop().and_then(|it| it.response) {
            Some(ResponseRange(found)) => found.kvs.first().map_or(0, |it| it.mod_revision),
            _ => answer.header.unwrap_or_default().revision,
        };
        Ok((answer.succeeded, revision))
    }

    /// Visits key and value of all pairs of a range, as they arrive.
    pub(crate) async fn list(
        &self,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), CliError> {
        let key = range.start().clone();
        let range_end = range.end().clone();
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        // Start of a pair that continues in the next part.
        let mut rest = Vec::new();
        let on_part = |part: Bytes| {
            let mut part = &part[..];
            while !rest.is_empty() && !part.is_empty() {
                let (more, later) = part.split_at(missing(&rest).min(part.len()));
                rest.extend_from_slice(more);
                let visited = visit_pairs(&rest, &mut visit);
                rest.drain(..visited);
                part = later;
            }
            rest.extend_from_slice(&part[visit_pairs(part, &mut visit)..]);
        };
        self.kv.call_in_parts(RANGE, request, on_part).await.map_err(|it| read_failed(&it))
    }

    /// Starts a watch at the next revision.
    pub(crate) async fn watch(&self, range: &KeyRange) -> Result<EtcdWatch, CliError> {
        let key = range.start().clone();
        let range_end = range.end().clone();
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::iter([request]).chain(stream::pending());
        let mut client =
            WatchClient::new(self.kv.channel.clone()).max_decoding_message_size(usize::MAX);
        let responses = client.watch(requests).await.map_err(|it| read_failed(&it))?;
        Ok(EtcdWatch(responses.into_inner()))
    }
}

/// Visits the pairs in the complete fields of an encoded list, and returns their size.
fn visit_pairs(list: &[u8], visit: &mut impl FnMut(&[u8], &[u8])) -> usize {
    let mut size = 0;
    for (number, pair) in MessageFields::of(list).flatten() {
        let mut key = &[][..];
        let mut value = &[][..];
        for field in MessageFields::of(pair).flatten() {
            match field {
                (KEY, bytes) => key = bytes,
                (VALUE, bytes) => value = bytes,
                _ => {}
            }
        }
        if number == KVS {
            visit(key, value);
        }
        size = pair.as_ptr_range().end.addr() - list.as_ptr().addr();
    }
    size
}

/// Returns the bytes that an incomplete field lacks at least. Only a pair is expected to be long.
fn missing(field: &[u8]) -> usize {
    let [KVS_TAG, length @ ..] = field else { return 1 };
    let mut content = length;
    prost::decode_length_delimiter(&mut content).map_or(1, |size| size - content.len())
}

impl EtcdWatch {
    /// Waits for events, and returns their pairs.
    pub(crate) async fn next_events(&mut self) -> Result<impl Iterator<Item = KeyValue>, CliError> {
        loop {
            match self.0.message().await.map_err(|it| read_failed(&it))? {
                Some(response) if !response.events.is_empty() => {
                    return Ok(response.events.into_iter().filter_map(|event| event.kv));
                }
                Some(response) if !response.canceled => {}
                _ => return Err(CliError::refused("the server has cancelled the watch")),
            }
        }
    }
}
