//! Any request of a client, and any reply.

use kiva_proto::errorpb;
use kiva_proto::kvrpcpb::{Context, RawCasRequest, RawChecksumRequest, RawGetKeyTtlRequest};
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Request;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Response;

use super::pessimistic_lock::decode_locked_keys;
use super::response::ReplyMessage;
use crate::store::{KvReply, KvRequest};

/// Encoded request.
#[derive(Debug)]
pub enum EncodedRequest {
    /// Request that a batch stream can carry; also used for unary calls.
    Batched(Request),
    /// Request for a TTL, which needs a unary call.
    RawGetTtl(RawGetKeyTtlRequest),
    /// Compare-and-swap, which needs a unary call.
    RawCompareAndSwap(RawCasRequest),
    /// Request for a checksum, which needs a unary call.
    RawChecksum(RawChecksumRequest),
}

/// Reason for a response without a reply.
#[derive(Debug, PartialEq)]
pub enum ResponseError {
    /// Error of the region.
    Region(Box<errorpb::Error>),
    /// Empty response of an older server to an unknown command.
    Unsupported,
    /// Response to no [`KvRequest`].
    UnexpectedKind,
}

impl KvRequest {
    /// Encodes the request. A pessimistic lock waits for other locks only if it is forced.
    pub fn encode(&self, context: Context) -> EncodedRequest {
        EncodedRequest::Batched(match self {
            Self::RawGetTtl(it) => return EncodedRequest::RawGetTtl(it.encode(context)),
            Self::RawCompareAndSwap(it) => {
                return EncodedRequest::RawCompareAndSwap(it.encode(context));
            }
            Self::RawChecksum(it) => return EncodedRequest::RawChecksum(it.encode(context)),
            Self::RawGet(it) => Request::RawGet(it.encode(context)),
            Self::RawBatchGet(it) => Request::RawBatchGet(it.encode(context)),
            Self::RawPut(it) => Request::RawPut(it.encode(context)),
            Self::RawBatchPut(it) => Request::RawBatchPut(it.encode(context)),
            Self::RawDelete(it) => Request::RawDelete(it.encode(context)),
            Self::RawBatchDelete(it) => Request::RawBatchDelete(it.encode(context)),
            Self::RawDeleteRange(it) => Request::RawDeleteRange(it.encode(context)),
            Self::RawScan(it) => Request::RawScan(it.encode(context)),
            Self::Get(it) => Request::Get(it.encode(context)),
            Self::BatchGet(it) => Request::BatchGet(it.encode(context)),
            Self::Scan(it) => Request::Scan(it.encode(context)),
            Self::PessimisticRollback(it) => Request::PessimisticRollback(it.encode(context)),
            Self::Commit(it) => Request::Commit(it.encode(context)),
            Self::Rollback(it) => Request::BatchRollback(it.encode(context)),
            Self::CheckStatus(it) => Request::CheckTxnStatus(it.encode(context)),
            Self::CheckSecondaries(it) => Request::CheckSecondaryLocks(it.encode(context)),
            Self::ResolveLocks(it) => Request::ResolveLock(it.encode(context)),
            Self::Heartbeat(it) => Request::TxnHeartBeat(it.encode(context)),
            Self::BufferBatchGet(it) => Request::BufferBatchGet(it.encode(context)),
            Self::ScanLock(it) => Request::ScanLock(it.encode(context)),
            Self::Prewrite(it) => match it.mode.generation() {
                Some(generation) => Request::Flush(it.encode_flush(generation, context)),
                None => Request::Prewrite(it.encode(context)),
            },
            Self::PessimisticLock(it) => {
                Request::PessimisticLock(it.encode(it.wait_timeout(), context))
            }
        })
    }
}

impl KvReply {
    /// Decodes the response to an [`EncodedRequest::Batched`].
    pub fn decode(response: Response) -> Result<Self, ResponseError> {
        match response {
            Response::RawGet(it) => decode_response(it).map(Self::RawGet),
            Response::RawBatchGet(it) => decode_response(it).map(Self::RawBatchGet),
            Response::RawPut(it) => decode_response(it).map(Self::RawWritten),
            Response::RawBatchPut(it) => decode_response(it).map(Self::RawWritten),
            Response::RawDelete(it) => decode_response(it).map(Self::RawWritten),
            Response::RawBatchDelete(it) => decode_response(it).map(Self::RawWritten),
            Response::RawDeleteRange(it) => decode_response(it).map(Self::RawWritten),
            Response::RawScan(it) => decode_response(it).map(Self::RawScan),
            Response::Get(it) => decode_response(it).map(Self::Get),
            Response::BatchGet(it) => decode_response(it).map(Self::Pairs),
            Response::Scan(it) => decode_response(it).map(Self::Pairs),
            Response::Prewrite(it) => decode_response(it).map(Self::Prewrite),
            Response::PessimisticRollback(it) => decode_response(it).map(Self::Rollback),
            Response::Commit(it) => decode_response(it).map(Self::Commit),
            Response::BatchRollback(it) => decode_response(it).map(Self::Rollback),
            Response::CheckTxnStatus(it) => decode_response(it).map(Self::CheckStatus),
            Response::CheckSecondaryLocks(it) => decode_response(it).map(Self::CheckSecondaries),
            Response::ResolveLock(it) => decode_response(it).map(Self::ResolveLocks),
            Response::TxnHeartBeat(it) => decode_response(it).map(Self::Heartbeat),
            Response::BufferBatchGet(it) => decode_response(it).map(Self::BufferBatchGet),
            Response::ScanLock(it) => decode_response(it).map(Self::ScanLock),
            Response::Flush(it) => decode_response(it).map(Self::Prewrite),
            Response::PessimisticLock(it) => match it.region_error {
                Some(error) => Err(ResponseError::Region(error)),
                None => Ok(Self::PessimisticLock(decode_locked_keys(it))),
            },
            Response::Empty(_) => Err(ResponseError::Unsupported),
            _ => Err(ResponseError::UnexpectedKind),
        }
    }
}

/// Returns the reply of a response, or its region error.
pub fn decode_response<R: ReplyMessage>(mut response: R) -> Result<R::Reply, ResponseError> {
    match response.take_region_error() {
        Some(error) => Err(ResponseError::Region(Box::new(error))),
        None => Ok(response.into_reply()),
    }
}
