//! Error fields of responses.
//!
//! A response has a reply, or one of two errors: the region has not executed the request, or the
//! store refuses it for good. Each response has its own fields for them.

use kiva_base::KeyError;
use kiva_base::api_version::KeyMode;
use kiva_proto::{coprocessor, errorpb, kvrpcpb};

use super::error::{decode_key_error, encode_key_error};

/// Response with fields for errors.
pub trait StoreResponse: Default {
    /// Mode of the clients that read the response, which determines the form of region boundaries.
    const MODE: KeyMode = KeyMode::Txn;

    /// True if TiKV's clients ignore the field of a refusal, and report missing data.
    const HIDES_REFUSAL: bool = false;

    /// Sets the reason why this region has not executed the request.
    fn set_region_error(&mut self, error: errorpb::Error);

    /// Removes the reason why the region has not executed the request.
    fn take_region_error(&mut self) -> Option<errorpb::Error>;

    /// Sets the reason for the permanent refusal of the request.
    fn refuse(&mut self, reason: String);
}

/// Response that carries a reply.
pub trait ReplyMessage: StoreResponse {
    /// Reply of the command.
    type Reply;

    /// Encodes the reply.
    fn from_reply(reply: Self::Reply) -> Self;

    /// Decodes the reply of a response without a region error.
    fn into_reply(self) -> Self::Reply;
}

/// Encodes an error for a response that has room for one.
pub(super) fn boxed_error(error: KeyError) -> Option<Box<kvrpcpb::KeyError>> {
    Some(Box::new(encode_key_error(error)))
}

/// Returns the decoded error of a response, or else its value.
pub(super) fn unless<T>(error: Option<Box<kvrpcpb::KeyError>>, value: T) -> Result<T, KeyError> {
    error.map_or(Ok(value), |error| Err(decode_key_error(*error)))
}

fn text(reason: String) -> String {
    reason
}

fn abort(reason: String) -> Option<Box<kvrpcpb::KeyError>> {
    aborts(reason).pop().map(Box::new)
}

fn aborts(reason: String) -> Vec<kvrpcpb::KeyError> {
    vec![kvrpcpb::KeyError { abort: reason, ..Default::default() }]
}

/// A pair with the error, for responses without an error field.
fn pair(reason: String) -> Vec<kvrpcpb::KvPair> {
    vec![kvrpcpb::KvPair { error: abort(reason), ..Default::default() }]
}

/// Accessors of a field that all but a few responses have.
macro_rules! region_error {
    () => {
        fn set_region_error(&mut self, error: errorpb::Error) {
            self.region_error = Some(error.into());
        }

        fn take_region_error(&mut self) -> Option<errorpb::Error> {
            self.region_error.take().map(|error| *error)
        }
    };
}

macro_rules! responses {
    ($mode:ident: $($response:ident: $field:ident = $convert:expr $(, $flag:ident)?;)*) => {
        $(impl StoreResponse for kvrpcpb::$response {
            const MODE: KeyMode = KeyMode::$mode;
            $(const $flag: bool = true;)?

            region_error!();

            fn refuse(&mut self, reason: String) {
                self.$field = $convert(reason);
            }
        })*
    };
}

responses! {
    Raw:
    RawGetResponse: error = text;
    RawGetKeyTtlResponse: error = text;
    RawPutResponse: error = text;
    RawBatchPutResponse: error = text;
    RawDeleteResponse: error = text;
    RawBatchDeleteResponse: error = text;
    RawDeleteRangeResponse: error = text;
    RawCasResponse: error = text;
    RawCoprocessorResponse: error = text;
    RawChecksumResponse: error = text, HIDES_REFUSAL;
    RawBatchGetResponse: pairs = pair, HIDES_REFUSAL;
    RawScanResponse: kvs = pair, HIDES_REFUSAL;
    RawBatchScanResponse: kvs = pair, HIDES_REFUSAL;
}

responses! {
    Txn:
    DeleteRangeResponse: error = text;
    PrepareFlashbackToVersionResponse: error = text;
    FlashbackToVersionResponse: error = text;
    MvccGetByKeyResponse: error = text;
    MvccGetByStartTsResponse: error = text;
    GetLockWaitInfoResponse: error = text;
    GetResponse: error = abort;
    CommitResponse: error = abort;
    BatchRollbackResponse: error = abort;
    CheckTxnStatusResponse: error = abort;
    CheckSecondaryLocksResponse: error = abort;
    TxnHeartBeatResponse: error = abort;
    ScanLockResponse: error = abort;
    ResolveLockResponse: error = abort;
    CleanupResponse: error = abort;
    GcResponse: error = abort;
    ReserveResponse: error = abort;
    AtomicCommitResponse: error = abort;
    StampLocksResponse: error = abort;
    LockScanResponse: error = abort;
    PrewriteResponse: errors = aborts;
    FlushResponse: errors = aborts;
    PessimisticLockResponse: errors = aborts;
    PessimisticRollbackResponse: errors = aborts;
}

/// Implementation for responses with a region error only.
macro_rules! region_responses {
    ($($response:ident)*) => {
        $(impl StoreResponse for kvrpcpb::$response {
            region_error!();

            fn refuse(&mut self, reason: String) {
                self.set_region_error(errorpb::Error { message: reason, ..Default::default() });
            }
        })*
    };
}

region_responses! { SplitRegionResponse GetHealthFeedbackResponse }

/// Implementation for reads of several keys, which report a refusal of the whole request in two
/// fields: clients differ in which one they check.
macro_rules! responses_with_pairs {
    ($($response:ident)*) => {
        $(impl StoreResponse for kvrpcpb::$response {
            region_error!();

            fn refuse(&mut self, reason: String) {
                self.error = abort(reason.clone());
                self.pairs = pair(reason);
            }
        })*
    };
}

responses_with_pairs! { BatchGetResponse ScanResponse BufferBatchGetResponse }

impl StoreResponse for coprocessor::Response {
    region_error!();

    fn refuse(&mut self, reason: String) {
        self.other_error = reason;
    }
}

/// Has no fields for errors, and is never refused.
impl StoreResponse for kvrpcpb::BroadcastTxnStatusResponse {
    fn set_region_error(&mut self, _: errorpb::Error) {}

    fn take_region_error(&mut self) -> Option<errorpb::Error> {
        None
    }

    fn refuse(&mut self, _: String) {}
}

impl StoreResponse for kvrpcpb::UnsafeDestroyRangeResponse {
    /// Sets the text: the request addresses no region, so the protocol has nothing else.
    fn set_region_error(&mut self, error: errorpb::Error) {
        self.error = error.message;
    }

    fn take_region_error(&mut self) -> Option<errorpb::Error> {
        None
    }

    fn refuse(&mut self, reason: String) {
        self.error = reason;
    }
}
