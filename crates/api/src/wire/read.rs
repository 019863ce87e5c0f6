//! Reads of transactions.

use kiva_base::{Key, KeyError, Order, Timestamp};
use kiva_proto::kvrpcpb::{self, *};

use super::error::{decode_key_error, decode_lock, encode_key_error, encode_lock};
use super::response::{ReplyMessage, boxed_error, unless};
use super::{decode_keys, decode_order, encode_keys};
use crate::store::{BatchGet, BufferBatchGet, BufferedWrite, Get, KeyResult, Pair, Scan, ScanLock};

impl Get {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> GetRequest {
        GetRequest {
            context: Some(context),
            key: self.key.0.clone(),
            version: self.version.0,
            ..Default::default()
        }
    }

    /// Decodes the request.
    pub fn decode(request: GetRequest) -> Self {
        Self { key: Key(request.key), version: Timestamp(request.version) }
    }
}

impl ReplyMessage for GetResponse {
    type Reply = KeyResult<Option<bytes::Bytes>>;

    fn from_reply(reply: Self::Reply) -> Self {
        match reply {
            Ok(value) => Self {
                not_found: value.is_none(),
                value: value.unwrap_or_default(),
                ..Default::default()
            },
            Err(error) => Self { error: boxed_error(error), ..Default::default() },
        }
    }

    fn into_reply(self) -> Self::Reply {
        unless(self.error, (!self.not_found).then_some(self.value))
    }
}

impl BatchGet {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> BatchGetRequest {
        BatchGetRequest {
            context: Some(context),
            keys: encode_keys(&self.keys),
            version: self.version.0,
            ..Default::default()
        }
    }

    /// Decodes the request.
    pub fn decode(request: BatchGetRequest) -> Self {
        Self { keys: decode_keys(request.keys), version: Timestamp(request.version) }
    }
}

impl ReplyMessage for BatchGetResponse {
    type Reply = KeyResult<Vec<Pair>>;

    fn from_reply(reply: Self::Reply) -> Self {
        let (error, pairs) = encode_pairs(reply);
        Self { error, pairs, ..Default::default() }
    }

    fn into_reply(self) -> Self::Reply {
        decode_pairs(self.error, self.pairs)
    }
}

impl Scan {
    /// Encodes the request. In the protocol a reverse scan starts at the upper bound.
    pub fn encode(&self, context: Context) -> ScanRequest {
        let (start, end) = self.order.orient(&self.start, &self.end);
        ScanRequest {
            context: Some(context),
            start_key: start.0.clone(),
            limit: u32::try_from(self.limit).unwrap_or(u32::MAX),
            version: self.version.0,
            key_only: self.key_only,
            reverse: self.order == Order::Reverse,
            end_key: end.0.clone(),
            sample_step: u32::try_from(self.sample_step).unwrap_or(u32::MAX),
        }
    }

    /// Decodes the request.
    pub fn decode(request: ScanRequest) -> Self {
        let order = decode_order(request.reverse);
        let (start, end) = order.orient(Key(request.start_key), Key(request.end_key));
        Self {
            start,
            end,
            order,
            limit: request.limit as usize,
            version: Timestamp(request.version),
            key_only: request.key_only,
            sample_step: request.sample_step as usize,
        }
    }
}

impl ReplyMessage for ScanResponse {
    type Reply = KeyResult<Vec<Pair>>;

    fn from_reply(reply: Self::Reply) -> Self {
        let (error, pairs) = encode_pairs(reply);
        Self { error, pairs, ..Default::default() }
    }

    fn into_reply(self) -> Self::Reply {
        decode_pairs(self.error, self.pairs)
    }
}

/// Encodes the result of a read of several keys. A locked key is a pair with an error. A refusal of
/// the whole request is reported at the top and in a single pair: clients differ in which one they
/// check.
fn encode_pairs(reply: KeyResult<Vec<Pair>>) -> (Option<Box<kvrpcpb::KeyError>>, Vec<KvPair>) {
    let failed = |error| KvPair { error: Some(error), ..Default::default() };
    match reply {
        Ok(pairs) => {
            let pairs = pairs.into_iter().map(|pair| match pair {
                Pair::Value { key: Key(key), value, commit_ts } => {
                    KvPair { key, value, commit_ts: commit_ts.0, ..Default::default() }
                }
                Pair::Locked(lock) => failed(encode_key_error(KeyError::Locked(lock)).into()),
            });
            (None, pairs.collect())
        }
        Err(error) => {
            let error = Box::new(encode_key_error(error));
            (Some(error.clone()), vec![failed(error)])
        }
    }
}

/// Decodes the result of a read of several keys. An error of a pair that is no lock is one of the
/// whole request.
fn decode_pairs(error: Option<Box<kvrpcpb::KeyError>>, pairs: Vec<KvPair>) -> KeyResult<Vec<Pair>> {
    if let Some(error) = error {
        return Err(decode_key_error(*error));
    }
    let pair = |pair: KvPair| match pair.error.map(|error| decode_key_error(*error)) {
        None => Ok(Pair::Value {
            key: Key(pair.key),
            value: pair.value,
            commit_ts: Timestamp(pair.commit_ts),
        }),
        Some(KeyError::Locked(lock)) => Ok(Pair::Locked(lock)),
        Some(error) => Err(error),
    };
    pairs.into_iter().map(pair).collect()
}

impl BufferBatchGet {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> BufferBatchGetRequest {
        BufferBatchGetRequest {
            context: Some(context),
            keys: encode_keys(&self.keys),
            version: self.start_ts.0,
        }
    }

    /// Decodes the request.
    pub fn decode(request: BufferBatchGetRequest) -> Self {
        Self { keys: decode_keys(request.keys), start_ts: Timestamp(request.version) }
    }
}

/// Clients of large transactions write no empty values: to them an empty value means a deleted key.
impl ReplyMessage for BufferBatchGetResponse {
    type Reply = KeyResult<Vec<BufferedWrite>>;

    fn from_reply(reply: Self::Reply) -> Self {
        let pair = |(Key(key), value): BufferedWrite| KvPair {
            key,
            value: value.unwrap_or_default(),
            ..Default::default()
        };
        match reply {
            Ok(writes) => {
                Self { pairs: writes.into_iter().map(pair).collect(), ..Default::default() }
            }
            Err(error) => Self { error: boxed_error(error), ..Default::default() },
        }
    }

    fn into_reply(self) -> Self::Reply {
        let write = |pair: KvPair| {
            let value = Some(pair.value).filter(|value| !value.is_empty());
            (Key(pair.key), value)
        };
        unless(self.error, self.pairs.into_iter().map(write).collect())
    }
}

impl ScanLock {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> ScanLockRequest {
        ScanLockRequest {
            context: Some(context),
            max_version: self.max_version.0,
            start_key: self.start.0.clone(),
            // Without a limit all locks are returned.
            limit: match self.limit {
                usize::MAX => 0,
                limit => u32::try_from(limit).unwrap_or(u32::MAX),
            },
            end_key: self.end.0.clone(),
        }
    }

    /// Decodes the request.
    pub fn decode(request: ScanLockRequest) -> Self {
        Self {
            max_version: Timestamp(request.max_version),
            start: Key(request.start_key),
            end: Key(request.end_key),
            limit: match request.limit {
                0 => usize::MAX,
                limit => limit as usize,
            },
        }
    }
}

impl ReplyMessage for ScanLockResponse {
    type Reply = KeyResult<Vec<kiva_base::LockInfo>>;

    fn from_reply(reply: Self::Reply) -> Self {
        match reply {
            Ok(locks) => {
                Self { locks: locks.into_iter().map(encode_lock).collect(), ..Default::default() }
            }
            Err(error) => Self { error: boxed_error(error), ..Default::default() },
        }
    }

    fn into_reply(self) -> Self::Reply {
        unless(self.error, self.locks.into_iter().map(decode_lock).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::error::tests::{key_error, reply};
    use crate::wire::tests::{Samples, for_each_seed};

    fn pair(samples: &mut Samples) -> Pair {
        if samples.flag() {
            Pair::Locked(samples.lock().into())
        } else {
            Pair::Value {
                key: samples.key(),
                value: samples.bytes(),
                commit_ts: samples.timestamp(),
            }
        }
    }

    #[test]
    fn encoded_gets_decode_to_themselves() {
        for_each_seed(|samples| {
            let get = Get { key: samples.key(), version: samples.timestamp() };
            assert_eq!(Get::decode(get.encode(Context::default())), get);
            let reply = reply(samples, |samples| samples.maybe(Samples::bytes));
            assert_eq!(GetResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn encoded_batch_gets_decode_to_themselves() {
        for_each_seed(|samples| {
            let get = BatchGet { keys: samples.list(Samples::key), version: samples.timestamp() };
            assert_eq!(BatchGet::decode(get.encode(Context::default())), get);
            let reply = reply(samples, |samples| samples.list(pair));
            assert_eq!(BatchGetResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn encoded_scans_decode_to_themselves() {
        for_each_seed(|samples| {
            let scan = Scan {
                start: samples.key(),
                end: samples.key(),
                order: samples.choice(&[Order::Forward, Order::Reverse]),
                limit: samples.below(9),
                version: samples.timestamp(),
                key_only: samples.flag(),
                sample_step: samples.below(9),
            };
            assert_eq!(Scan::decode(scan.encode(Context::default())), scan);
            let reply = reply(samples, |samples| samples.list(pair));
            assert_eq!(ScanResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn encoded_reads_of_own_writes_decode_to_themselves() {
        for_each_seed(|samples| {
            let keys = samples.list(Samples::key);
            let get = BufferBatchGet { keys, start_ts: samples.timestamp() };
            assert_eq!(BufferBatchGet::decode(get.encode(Context::default())), get);
            let write = |samples: &mut Samples| (samples.key(), samples.maybe(Samples::content));
            let reply = reply(samples, |samples| samples.list(write));
            assert_eq!(BufferBatchGetResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn encoded_scans_of_locks_decode_to_themselves() {
        for_each_seed(|samples| {
            let limit = samples.choice(&[1, 256, usize::MAX]);
            let scan = ScanLock {
                max_version: samples.timestamp(),
                start: samples.key(),
                end: samples.key(),
                limit,
            };
            assert_eq!(ScanLock::decode(scan.encode(Context::default())), scan);
            let reply = reply(samples, |samples| samples.list(Samples::lock));
            assert_eq!(ScanLockResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn an_error_of_a_pair_that_is_no_lock_fails_the_request() {
        for_each_seed(|samples| {
            let error = key_error(samples);
            let pair = KvPair {
                error: Some(encode_key_error(error.clone()).into()),
                ..Default::default()
            };
            let response = ScanResponse { pairs: vec![pair], ..Default::default() };
            let expected = match error {
                KeyError::Locked(lock) => Ok(vec![Pair::Locked(lock)]),
                error => Err(error),
            };
            assert_eq!(response.into_reply(), expected);
        });
    }
}
