//! Saving of the cluster version, for stores and members.

use std::sync::Arc;

use futures_channel::oneshot;
use kiva_base::ClusterVersion;
use kiva_engine::Engine;
use kiva_kv::BlockingPool;
use kiva_raftstore::meta::{MetaError, raise_cluster_version};

/// Raises the version of a directory on a thread that may wait for the disk.
pub(crate) fn raise(
    pool: &dyn BlockingPool,
    engine: Arc<dyn Engine>,
    version: ClusterVersion,
) -> oneshot::Receiver<Result<ClusterVersion, MetaError>> {
    let (done, saved) = oneshot::channel();
    pool.run(Box::new(move || drop(done.send(raise_cluster_version(&*engine, version)))));
    saved
}
