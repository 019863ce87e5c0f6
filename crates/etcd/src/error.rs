//! Errors with etcd's status codes and texts. Clients compare the whole text.

use std::borrow::Cow;

use kiva_base::codec::DecodeError;
use kiva_engine::EngineError;

/// Result of a request.
pub type EtcdResult<T> = Result<T, EtcdError>;

/// Error of a request. A write has not happened, unless [`EtcdError::is_unknown`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct EtcdError {
    /// Status code of gRPC.
    pub code: i32,
    /// Status message.
    pub text: Cow<'static, str>,
}

const UNKNOWN: i32 = 2;
const INVALID_ARGUMENT: i32 = 3;
const NOT_FOUND: i32 = 5;
const PERMISSION_DENIED: i32 = 7;
const RESOURCE_EXHAUSTED: i32 = 8;
const FAILED_PRECONDITION: i32 = 9;
const ABORTED: i32 = 10;
const OUT_OF_RANGE: i32 = 11;
const UNIMPLEMENTED: i32 = 12;
const UNAVAILABLE: i32 = 14;
const DATA_LOSS: i32 = 15;
const UNAUTHENTICATED: i32 = 16;

macro_rules! errors {
    ($($code:ident { $($name:ident $text:literal)* })*) => {
        impl EtcdError {$($(
            #[doc = concat!("Error \"", $text, "\".")]
            pub const $name: Self =
                Self { code: $code, text: Cow::Borrowed(concat!("etcdserver: ", $text)) };
        )*)*}
    };
}

errors! {
    INVALID_ARGUMENT {
        EMPTY_KEY "key is not provided"
        KEY_NOT_FOUND "key not found"
        VALUE_PROVIDED "value is provided"
        LEASE_PROVIDED "lease is provided"
        TOO_MANY_OPS "too many operations in txn request"
        DUPLICATE_KEY "duplicate key given in txn request"
        INVALID_SORT "invalid sort option"
        TOO_LARGE "request is too large"
        INVALID_URLS "given member URLs are invalid"
        USER_EMPTY "user name is empty"
        ROLE_EMPTY "role name is empty"
        AUTH_FAILED "authentication failed, invalid user ID or password"
        NO_PERMISSION_GIVEN "permission not given"
        INVALID_AUTH_CHANGE "invalid auth management"
        INVALID_DOWNGRADE "invalid downgrade target version"
    }
    NOT_FOUND {
        LEASE_NOT_FOUND "requested lease not found"
        MEMBER_NOT_FOUND "member not found"
    }
    PERMISSION_DENIED {
        DENIED "permission denied"
    }
    RESOURCE_EXHAUSTED {
        NO_SPACE "mvcc: database space exceeded"
        TOO_MANY_REQUESTS "too many requests"
        RESPONSE_TOO_LARGE "response is larger than 2 GiB, set a limit"
        TXN_RESPONSE_TOO_LARGE "txn has read more than 64 MiB beyond the database size, split it"
    }
    FAILED_PRECONDITION {
        LEASE_EXISTS "lease already exists"
        PEER_URL_EXISTS "Peer URLs already exists"
        NOT_ENOUGH_MEMBERS "re-configuration failed due to not enough started members"
        NOT_LEARNER "can only promote a learner member"
        TOO_MANY_LEARNERS "too many learner members in cluster"
        LEARNER_BEHIND "can only promote a learner member which is in sync with leader"
        NO_ROOT_USER "root user does not exist"
        NO_ROOT_ROLE "root user does not have root role"
        USER_EXISTS "user name already exists"
        USER_NOT_FOUND "user name not found"
        ROLE_EXISTS "role name already exists"
        ROLE_NOT_FOUND "role name not found"
        ROLE_NOT_GRANTED "role is not granted to the user"
        PERMISSION_NOT_GRANTED "permission is not granted to the role"
        AUTH_NOT_ENABLED "authentication is not enabled"
        NOT_LEADER "not leader"
        NOT_CAPABLE "not capable"
        BAD_TRANSFEREE "bad leader transferee"
        NO_DOWNGRADE "no inflight downgrade job"
        WRONG_CLUSTER "cluster ID mismatch"
        FOLLOWING "this cluster follows etcd: `kiva etcd takeover` makes it take over"
        FOLLOW_STAGE "the migration has gone on meanwhile"
    }
    OUT_OF_RANGE {
        COMPACTED "mvcc: required revision has been compacted"
        FUTURE_REVISION "mvcc: required revision is a future revision"
        TTL_TOO_LARGE "too large lease TTL"
    }
    UNIMPLEMENTED {
        STREAM_ORDER "RangeStream does not support custom sort orders"
        STREAM_FILTER "RangeStream does not support revision filters"
    }
    UNAVAILABLE {
        NO_LEADER "no leader"
        STOPPED "server stopped"
        TIMEOUT "request timed out"
        LEADER_FAILED "request timed out, possibly due to previous leader failure"
    }
    DATA_LOSS {
        CORRUPT "corrupt cluster"
    }
    UNAUTHENTICATED {
        INVALID_TOKEN "invalid auth token"
    }
}

impl EtcdError {
    /// Creates an error for which the protocol has no code.
    pub fn other(text: impl ToString) -> Self {
        Self { code: UNKNOWN, text: text.to_string().into() }
    }

    /// Creates an error for a request that has changed nothing, and cannot succeed in this state.
    pub fn refused(text: impl ToString) -> Self {
        Self { code: FAILED_PRECONDITION, text: text.to_string().into() }
    }

    /// Returns true for an error like those of [`Self::refused`].
    pub fn is_refusal(&self) -> bool {
        self.code == FAILED_PRECONDITION
    }

    /// Creates an error for a followed etcd whose history this cluster cannot continue.
    pub fn divergence(reason: impl ToString) -> Self {
        Self { code: ABORTED, text: reason.to_string().into() }
    }

    pub(crate) fn is_divergence(&self) -> bool {
        self.code == ABORTED
    }

    /// Returns true if a write may have happened.
    pub fn is_unknown(&self) -> bool {
        self.text.starts_with(&*Self::TIMEOUT.text)
    }
}

fn unreadable(error: &dyn std::error::Error) -> EtcdError {
    tracing::error!(%error, "failed to read etcd data");
    EtcdError::CORRUPT
}

impl From<EngineError> for EtcdError {
    fn from(error: EngineError) -> Self {
        match &error {
            // The read is repeated where it may wait.
            EngineError::Io { source, .. } if source.kind() == std::io::ErrorKind::WouldBlock => {
                Self::TIMEOUT
            }
            _ => unreadable(&error),
        }
    }
}

impl From<DecodeError> for EtcdError {
    fn from(error: DecodeError) -> Self {
        unreadable(&error)
    }
}

impl From<prost::DecodeError> for EtcdError {
    fn from(error: prost::DecodeError) -> Self {
        unreadable(&error)
    }
}
