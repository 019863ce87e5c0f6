//! Failures that the starts of all replicas have in common.

use kiva_engine::EngineError;
use kiva_raftlog::LogOpenError;
use kiva_raftstore::meta::MetaError;
use kiva_raftstore::open::OpenStoreError;
use kiva_server_rpc::start_error::StartIoError;

/// Failure to start the replicas of a store, of a scheduler member or of etcd's group.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaStartError {
    /// Failure of a file, a thread or a socket.
    #[error(transparent)]
    Io(#[from] StartIoError),
    /// Failure of the engine.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Unreadable metadata.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// Failure to open the Raft log.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// Failure to load the replicas.
    #[error(transparent)]
    Open(#[from] OpenStoreError),
}

/// Lets `?` convert each cause of a [`ReplicaStartError`] to the variant `Replicas` of `$error`. By
/// itself it converts only one level.
#[macro_export]
macro_rules! from_replica_errors {
    ($error:ty) => {
        $crate::from_replica_errors!(
            $error:
            kiva_server_rpc::start_error::StartIoError,
            kiva_engine::EngineError,
            kiva_raftstore::meta::MetaError,
            kiva_raftlog::LogOpenError,
            kiva_raftstore::open::OpenStoreError
        );
    };
    ($error:ty: $($cause:ty),*) => {
        $(impl From<$cause> for $error {
            fn from(cause: $cause) -> Self {
                Self::Replicas(cause.into())
            }
        })*
    };
}
