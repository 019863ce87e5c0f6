//! Requests that only Kiva's stores serve.

use std::time::Duration;

use kiva_base::{Key, KeyError, KeyRange, Timestamp};
use kiva_proto::kvrpcpb::atomic_operation::Kind;
use kiva_proto::kvrpcpb::{
    self, AtomicCommitRequest, AtomicCommitResponse, AtomicOperation, Context, KvPair,
    LockScanRequest, LockScanResponse, ReserveRequest, ReserveResponse, StampLocksRequest,
    StampLocksResponse,
};
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Request;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Response;

use super::prewrite::{decode_mutation, encode_mutation};
use super::request::{ResponseError, decode_response};
use super::response::{ReplyMessage, boxed_error, unless};
use super::{decode_keys, encode_keys};
use crate::store::{
    AtomicCommit, AtomicOp, ExtensionReply, ExtensionRequest, KeyResult, LockScan, LockedPage,
    Reserve, StampLocks,
};

impl ExtensionRequest {
    /// Encodes the request as a command of a batch stream.
    pub fn encode(&self, context: Context) -> Request {
        match self {
            Self::Reserve(it) => Request::Reserve(it.encode(context)),
            Self::AtomicCommit(it) => Request::AtomicCommit(it.encode(context)),
            Self::StampLocks(it) => Request::StampLocks(it.encode(context)),
            Self::LockScan(it) => Request::LockScan(it.encode(context)),
        }
    }
}

impl ExtensionReply {
    /// Decodes the response to an [`ExtensionRequest`].
    pub fn decode(response: Response) -> Result<Self, ResponseError> {
        match response {
            Response::Reserve(it) => decode_response(it).map(Self::Reserve),
            Response::AtomicCommit(it) => decode_response(it).map(Self::AtomicCommit),
            Response::StampLocks(it) => decode_response(it).map(Self::StampLocks),
            Response::LockScan(it) => decode_response(it).map(Self::LockScan),
            Response::Empty(_) => Err(ResponseError::Unsupported),
            _ => Err(ResponseError::UnexpectedKind),
        }
    }
}

impl Reserve {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> ReserveRequest {
        let encode = |range: &KeyRange| kvrpcpb::KeyRange {
            start_key: range.start().clone(),
            end_key: range.end().clone(),
        };
        ReserveRequest {
            context: Some(context),
            age: self.age.0,
            start_version: self.start_ts.0,
            hold_ms: self.hold.as_millis() as u64,
            reads: self.reads.iter().map(encode).collect(),
            writes: self.writes.iter().map(encode).collect(),
        }
    }

    /// Decodes the request. An inverted range has no keys.
    pub fn decode(request: ReserveRequest) -> Self {
        let decode = |it: kvrpcpb::KeyRange| KeyRange::new(it.start_key, it.end_key);
        Self {
            age: Timestamp(request.age),
            start_ts: Timestamp(request.start_version),
            hold: Duration::from_millis(request.hold_ms),
            reads: request.reads.into_iter().filter_map(decode).collect(),
            writes: request.writes.into_iter().filter_map(decode).collect(),
        }
    }
}

impl ReplyMessage for ReserveResponse {
    type Reply = KeyResult<usize>;

    fn from_reply(reply: Self::Reply) -> Self {
        match reply {
            Ok(rivals) => Self { rivals: rivals as u64, ..Default::default() },
            Err(error) => Self { error: boxed_error(error), ..Default::default() },
        }
    }

    fn into_reply(self) -> Self::Reply {
        unless(self.error, self.rivals as usize)
    }
}

impl AtomicCommit {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> AtomicCommitRequest {
        AtomicCommitRequest {
            context: Some(context),
            start_version: self.start_ts.0,
            min_commit_ts: self.min_commit_ts.0,
            mutations: self.mutations.iter().map(encode_mutation).collect(),
            operations: self.operations.iter().map(encode_operation).collect(),
        }
    }

    /// Decodes the request, or refuses one with unknown operations.
    pub fn decode(request: AtomicCommitRequest) -> KeyResult<Self> {
        let mutations = request.mutations.into_iter().map(decode_mutation);
        let operations = request.operations.into_iter().map(decode_operation);
        Ok(Self {
            start_ts: Timestamp(request.start_version),
            min_commit_ts: Timestamp(request.min_commit_ts),
            mutations: mutations.collect::<Result<_, _>>()?,
            operations: operations.collect::<Result<_, _>>()?,
        })
    }
}

fn encode_operation((key, op): &(Key, AtomicOp)) -> AtomicOperation {
    let kind = match *op {
        AtomicOp::Add(operand) => Kind::Add(operand),
        AtomicOp::Min(operand) => Kind::Min(operand),
        AtomicOp::Max(operand) => Kind::Max(operand),
        AtomicOp::PutCommitTs => Kind::PutCommitTs(true),
    };
    AtomicOperation { key: key.0.clone(), kind: Some(kind) }
}

fn decode_operation(operation: AtomicOperation) -> KeyResult<(Key, AtomicOp)> {
    let op = match operation.kind {
        Some(Kind::Add(operand)) => AtomicOp::Add(operand),
        Some(Kind::Min(operand)) => AtomicOp::Min(operand),
        Some(Kind::Max(operand)) => AtomicOp::Max(operand),
        Some(Kind::PutCommitTs(_)) => AtomicOp::PutCommitTs,
        None => return Err(KeyError::Abort("unknown atomic operation".into())),
    };
    Ok((Key(operation.key), op))
}

impl ReplyMessage for AtomicCommitResponse {
    type Reply = KeyResult<Timestamp>;

    fn from_reply(reply: Self::Reply) -> Self {
        match reply {
            Ok(commit_ts) => Self { commit_version: commit_ts.0, ..Default::default() },
            Err(error) => Self { error: boxed_error(error), ..Default::default() },
        }
    }

    fn into_reply(self) -> Self::Reply {
        unless(self.error, Timestamp(self.commit_version))
    }
}

impl StampLocks {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> StampLocksRequest {
        StampLocksRequest {
            context: Some(context),
            start_version: self.start_ts.0,
            commit_version: self.commit_ts.0,
            keys: encode_keys(&self.keys),
        }
    }

    /// Decodes the request.
    pub fn decode(request: StampLocksRequest) -> Self {
        Self {
            start_ts: Timestamp(request.start_version),
            commit_ts: Timestamp(request.commit_version),
            keys: decode_keys(request.keys),
        }
    }
}

impl ReplyMessage for StampLocksResponse {
    type Reply = KeyResult<()>;

    fn from_reply(reply: Self::Reply) -> Self {
        Self { error: reply.err().and_then(boxed_error), ..Default::default() }
    }

    fn into_reply(self) -> Self::Reply {
        unless(self.error, ())
    }
}

impl LockScan {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> LockScanRequest {
        LockScanRequest {
            context: Some(context),
            start_key: self.start.0.clone(),
            end_key: self.end.0.clone(),
            limit: u32::try_from(self.limit).unwrap_or(u32::MAX),
            primary_lock: self.primary.as_ref().map(|primary| primary.0.clone()),
            start_version: self.start_ts.0,
            lock_ttl: self.ttl_ms,
            for_update_ts: self.for_update_ts.0,
        }
    }

    /// Decodes the request.
    pub fn decode(request: LockScanRequest) -> Self {
        Self {
            start: Key(request.start_key),
            end: Key(request.end_key),
            limit: request.limit as usize,
            primary: request.primary_lock.map(Key),
            start_ts: Timestamp(request.start_version),
            ttl_ms: request.lock_ttl,
            for_update_ts: Timestamp(request.for_update_ts),
        }
    }
}

impl ReplyMessage for LockScanResponse {
    type Reply = KeyResult<LockedPage>;

    fn from_reply(reply: Self::Reply) -> Self {
        let encode = |(Key(key), value)| KvPair { key, value, ..Default::default() };
        match reply {
            Ok(page) => Self {
                pairs: page.pairs.into_iter().map(encode).collect(),
                for_update_ts: page.for_update_ts.0,
                is_finished: page.is_finished,
                ..Default::default()
            },
            Err(error) => Self { error: boxed_error(error), ..Default::default() },
        }
    }

    fn into_reply(self) -> Self::Reply {
        let page = LockedPage {
            pairs: self.pairs.into_iter().map(|pair| (Key(pair.key), pair.value)).collect(),
            for_update_ts: Timestamp(self.for_update_ts),
            is_finished: self.is_finished,
        };
        unless(self.error, page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::tests::{Samples, for_each_seed};

    #[test]
    fn encoded_extensions_decode_to_themselves() {
        for_each_seed(|samples| {
            let range = |samples: &mut Samples| KeyRange::prefix(samples.bytes());
            let reserve = Reserve {
                age: samples.timestamp(),
                start_ts: samples.timestamp(),
                hold: Duration::from_millis(samples.number()),
                reads: samples.list(range),
                writes: samples.list(range),
            };
            assert_eq!(Reserve::decode(reserve.encode(Context::default())), reserve);

            let operand = samples.number().cast_signed();
            let ops = [AtomicOp::Add, AtomicOp::Min, AtomicOp::Max, |_| AtomicOp::PutCommitTs];
            let commit = AtomicCommit {
                start_ts: samples.timestamp(),
                min_commit_ts: samples.timestamp(),
                mutations: Vec::new(),
                operations: ops.map(|op| (samples.key(), op(operand))).into(),
            };
            assert_eq!(AtomicCommit::decode(commit.encode(Context::default())), Ok(commit));

            let stamp = StampLocks {
                start_ts: samples.timestamp(),
                commit_ts: samples.timestamp(),
                keys: samples.list(Samples::key),
            };
            assert_eq!(StampLocks::decode(stamp.encode(Context::default())), stamp);

            let scan = LockScan {
                start: samples.key(),
                end: samples.key(),
                limit: samples.below(9),
                primary: samples.flag().then(|| samples.key()),
                start_ts: samples.timestamp(),
                ttl_ms: samples.number(),
                for_update_ts: samples.timestamp(),
            };
            assert_eq!(LockScan::decode(scan.encode(Context::default())), scan);
            let page = LockedPage {
                pairs: samples.list(|samples| (samples.key(), samples.bytes())),
                for_update_ts: samples.timestamp(),
                is_finished: samples.flag(),
            };
            assert_eq!(LockScanResponse::from_reply(Ok(page.clone())).into_reply(), Ok(page));
        });
    }
}
