//! Calls of an administrator to the replicas of one running store.

pub(crate) mod grpc;

/// Reason why a call has not finished. Its earlier steps stay in effect.
#[derive(Debug, thiserror::Error)]
pub enum StoreCallError {
    /// The store does not answer.
    #[error("{0}")]
    Unanswered(String),
    /// The store's binary does not have the call.
    #[error("its binary is too old for this command")]
    Unsupported,
    /// The store refuses, or has failed.
    #[error("{0}")]
    Refused(String),
}
