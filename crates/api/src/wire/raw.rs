//! Raw commands.

use bytes::Bytes;
use kiva_base::{Key, Order};
use kiva_proto::kvrpcpb::*;

use super::error::decode_key_error;
use super::response::{ReplyMessage, StoreResponse};
use super::{decode_keys, decode_order, encode_keys};
use crate::store::{
    Checksum, PutPair, RawBatchDelete, RawBatchGet, RawBatchPut, RawBatchScan, RawChecksum,
    RawCompareAndSwap, RawDelete, RawDeleteRange, RawGet, RawGetTtl, RawPair, RawPut, RawResult,
    RawScan, SwapReply,
};

impl RawGet {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawGetRequest {
        RawGetRequest { context: Some(context), cf: self.cf.clone(), key: self.key.0.clone() }
    }

    /// Decodes the request.
    pub fn decode(request: RawGetRequest) -> Self {
        Self { cf: request.cf, key: Key(request.key) }
    }
}

impl ReplyMessage for RawGetResponse {
    type Reply = RawResult<Option<Bytes>>;

    fn from_reply(reply: Self::Reply) -> Self {
        reply.map_or_else(refusal, |value| Self {
            not_found: value.is_none(),
            value: value.unwrap_or_default(),
            ..Default::default()
        })
    }

    fn into_reply(self) -> Self::Reply {
        unless_refused(self.error, (!self.not_found).then_some(self.value))
    }
}

impl RawBatchGet {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawBatchGetRequest {
        RawBatchGetRequest {
            context: Some(context),
            cf: self.cf.clone(),
            keys: encode_keys(&self.keys),
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawBatchGetRequest) -> Self {
        Self { cf: request.cf, keys: decode_keys(request.keys) }
    }
}

impl RawGetTtl {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawGetKeyTtlRequest {
        RawGetKeyTtlRequest { context: Some(context), cf: self.cf.clone(), key: self.key.0.clone() }
    }

    /// Decodes the request.
    pub fn decode(request: RawGetKeyTtlRequest) -> Self {
        Self { cf: request.cf, key: Key(request.key) }
    }
}

impl ReplyMessage for RawGetKeyTtlResponse {
    type Reply = RawResult<Option<u64>>;

    fn from_reply(reply: Self::Reply) -> Self {
        reply.map_or_else(refusal, |ttl| Self {
            not_found: ttl.is_none(),
            ttl: ttl.unwrap_or_default(),
            ..Default::default()
        })
    }

    fn into_reply(self) -> Self::Reply {
        unless_refused(self.error, (!self.not_found).then_some(self.ttl))
    }
}

impl RawPut {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawPutRequest {
        RawPutRequest {
            context: Some(context),
            cf: self.cf.clone(),
            key: self.pair.key.0.clone(),
            value: self.pair.value.clone(),
            ttl: self.pair.ttl_s,
            for_cas: self.for_cas,
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawPutRequest) -> Self {
        let pair = PutPair { key: Key(request.key), value: request.value, ttl_s: request.ttl };
        Self { cf: request.cf, pair, for_cas: request.for_cas }
    }
}

impl RawBatchPut {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawBatchPutRequest {
        let ttls = self.pairs.iter().map(|pair| pair.ttl_s);
        let first = ttls.clone().next().unwrap_or(0);
        let ttls = match ttls.clone().all(|ttl| ttl == first) {
            true if first == 0 => Vec::new(),
            true => vec![first],
            false => ttls.collect(),
        };
        RawBatchPutRequest {
            context: Some(context),
            cf: self.cf.clone(),
            pairs: self
                .pairs
                .iter()
                .map(|it| encode_pair((it.key.clone(), it.value.clone())))
                .collect(),
            ttls,
            for_cas: self.for_cas,
            ..Default::default()
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawBatchPutRequest) -> RawResult<Self> {
        let ttls = request.ttls.len();
        let pairs = request.pairs.len();
        if ttls > 1 && ttls != pairs {
            return Err(format!(
                "{ttls} TTLs for {pairs} pairs: send none, one for all, or one for each"
            ));
        }
        let mut ttls = request.ttls.iter().copied().cycle();
        let pair = |pair: KvPair| PutPair {
            key: Key(pair.key),
            value: pair.value,
            ttl_s: ttls.next().unwrap_or(0),
        };
        Ok(Self {
            cf: request.cf,
            pairs: request.pairs.into_iter().map(pair).collect(),
            for_cas: request.for_cas,
        })
    }
}

impl RawDelete {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawDeleteRequest {
        RawDeleteRequest {
            context: Some(context),
            cf: self.cf.clone(),
            key: self.key.0.clone(),
            for_cas: self.for_cas,
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawDeleteRequest) -> Self {
        Self { cf: request.cf, key: Key(request.key), for_cas: request.for_cas }
    }
}

impl RawBatchDelete {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawBatchDeleteRequest {
        RawBatchDeleteRequest {
            context: Some(context),
            cf: self.cf.clone(),
            keys: encode_keys(&self.keys),
            for_cas: self.for_cas,
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawBatchDeleteRequest) -> Self {
        Self { cf: request.cf, keys: decode_keys(request.keys), for_cas: request.for_cas }
    }
}

impl RawDeleteRange {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawDeleteRangeRequest {
        RawDeleteRangeRequest {
            context: Some(context),
            cf: self.cf.clone(),
            start_key: self.start.0.clone(),
            end_key: self.end.0.clone(),
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawDeleteRangeRequest) -> Self {
        Self { cf: request.cf, start: Key(request.start_key), end: Key(request.end_key) }
    }
}

impl RawScan {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawScanRequest {
        RawScanRequest {
            context: Some(context),
            cf: self.cf.clone(),
            start_key: self.start.0.clone(),
            end_key: self.end.0.clone(),
            limit: u32::try_from(self.limit).unwrap_or(u32::MAX),
            key_only: self.key_only,
            reverse: self.order == Order::Reverse,
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawScanRequest) -> Self {
        Self {
            cf: request.cf,
            start: Key(request.start_key),
            end: Key(request.end_key),
            limit: request.limit as usize,
            key_only: request.key_only,
            order: decode_order(request.reverse),
        }
    }
}

impl RawBatchScan {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawBatchScanRequest {
        RawBatchScanRequest {
            context: Some(context),
            cf: self.cf.clone(),
            ranges: encode_ranges(&self.ranges),
            each_limit: u32::try_from(self.limit).unwrap_or(u32::MAX),
            key_only: self.key_only,
            reverse: self.order == Order::Reverse,
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawBatchScanRequest) -> Self {
        Self {
            cf: request.cf,
            ranges: decode_ranges(request.ranges),
            limit: request.each_limit as usize,
            key_only: request.key_only,
            order: decode_order(request.reverse),
        }
    }
}

impl RawCompareAndSwap {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawCasRequest {
        RawCasRequest {
            context: Some(context),
            cf: self.cf.clone(),
            key: self.key.0.clone(),
            previous_not_exist: self.expected.is_none(),
            previous_value: self.expected.clone().unwrap_or_default(),
            delete: self.value.is_none(),
            value: self.value.clone().unwrap_or_default(),
            ttl: self.ttl_s,
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawCasRequest) -> Self {
        Self {
            cf: request.cf,
            key: Key(request.key),
            expected: (!request.previous_not_exist).then_some(request.previous_value),
            value: (!request.delete).then_some(request.value),
            ttl_s: if request.delete { 0 } else { request.ttl },
        }
    }
}

impl ReplyMessage for RawCasResponse {
    type Reply = RawResult<SwapReply>;

    fn from_reply(reply: Self::Reply) -> Self {
        reply.map_or_else(refusal, |swap| Self {
            succeed: swap.succeeded,
            previous_not_exist: swap.previous.is_none(),
            previous_value: swap.previous.unwrap_or_default(),
            ..Default::default()
        })
    }

    fn into_reply(self) -> Self::Reply {
        let previous = (!self.previous_not_exist).then_some(self.previous_value);
        unless_refused(self.error, SwapReply { succeeded: self.succeed, previous })
    }
}

impl RawChecksum {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> RawChecksumRequest {
        RawChecksumRequest {
            context: Some(context),
            algorithm: self.algorithm,
            ranges: encode_ranges(&self.ranges),
        }
    }

    /// Decodes the request.
    pub fn decode(request: RawChecksumRequest) -> Self {
        Self { algorithm: request.algorithm, ranges: decode_ranges(request.ranges) }
    }
}

impl ReplyMessage for RawChecksumResponse {
    type Reply = RawResult<Checksum>;

    fn from_reply(reply: Self::Reply) -> Self {
        reply.map_or_else(refusal, |sum| Self {
            checksum: sum.crc64_xor,
            total_kvs: sum.pairs,
            total_bytes: sum.bytes,
            ..Default::default()
        })
    }

    fn into_reply(self) -> Self::Reply {
        let sum =
            Checksum { crc64_xor: self.checksum, pairs: self.total_kvs, bytes: self.total_bytes };
        unless_refused(self.error, sum)
    }
}

macro_rules! acknowledgements {
    ($($response:ident)*) => {$(
        impl ReplyMessage for $response {
            type Reply = RawResult<()>;

            fn from_reply(reply: Self::Reply) -> Self {
                reply.map_or_else(refusal, |()| Self::default())
            }

            fn into_reply(self) -> Self::Reply {
                unless_refused(self.error, ())
            }
        }
    )*};
}

acknowledgements! {
    RawPutResponse RawBatchPutResponse
    RawDeleteResponse RawBatchDeleteResponse RawDeleteRangeResponse
}

macro_rules! lists_of_pairs {
    ($($response:ident.$field:ident)*) => {$(
        impl ReplyMessage for $response {
            type Reply = RawResult<Vec<RawPair>>;

            fn from_reply(reply: Self::Reply) -> Self {
                reply.map_or_else(refusal, |pairs| Self {
                    $field: pairs.into_iter().map(encode_pair).collect(),
                    ..Default::default()
                })
            }

            fn into_reply(self) -> Self::Reply {
                self.$field.into_iter().map(decode_pair).collect()
            }
        }
    )*};
}

lists_of_pairs! { RawBatchGetResponse.pairs RawScanResponse.kvs RawBatchScanResponse.kvs }

fn refusal<R: StoreResponse>(reason: String) -> R {
    let mut response = R::default();
    response.refuse(reason);
    response
}

fn unless_refused<T>(error: String, value: T) -> RawResult<T> {
    if error.is_empty() { Ok(value) } else { Err(error) }
}

fn encode_pair((Key(key), value): RawPair) -> KvPair {
    KvPair { key, value, ..Default::default() }
}

/// Decodes a pair. An error in it is that of the whole request.
fn decode_pair(pair: KvPair) -> RawResult<RawPair> {
    match pair.error {
        Some(error) => Err(decode_key_error(*error).to_string()),
        None => Ok((Key(pair.key), pair.value)),
    }
}

fn encode_ranges(ranges: &[(Key, Key)]) -> Vec<KeyRange> {
    ranges
        .iter()
        .cloned()
        .map(|(Key(start_key), Key(end_key))| KeyRange { start_key, end_key })
        .collect()
}

fn decode_ranges(ranges: Vec<KeyRange>) -> Vec<(Key, Key)> {
    ranges.into_iter().map(|range| (Key(range.start_key), Key(range.end_key))).collect()
}

#[cfg(test)]
mod tests;
