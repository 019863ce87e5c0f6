//! Access of futures to the cluster, which the simulation owns.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_channel::oneshot;
use kiva_base::IgnorePoison;

use super::SimCluster;
use crate::sim::SimContext;

type ClusterAction<C> = Box<dyn FnOnce(&mut C, &mut SimContext) + Send>;

/// Queue of actions, each of which becomes a step of the cluster. Clones share it.
pub(super) struct ClusterHandle<C = SimCluster>(Arc<Mutex<VecDeque<ClusterAction<C>>>>);

impl<C> Clone for ClusterHandle<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C> ClusterHandle<C> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    /// Queues an action.
    pub(super) fn post(&self, action: impl FnOnce(&mut C, &mut SimContext) + Send + 'static) {
        self.queue().push_back(Box::new(action));
    }

    /// Runs an action and returns its result. It is skipped if the caller has crashed by then.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut C, &mut SimContext) -> T + Send + 'static,
    ) -> T {
        let (done, result) = oneshot::channel();
        self.post(|cluster, sim| {
            if !done.is_canceled() {
                let _ = done.send(action(cluster, sim));
            }
        });
        result.await.expect("every action runs")
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, VecDeque<ClusterAction<C>>> {
        self.0.lock().ignore_poison()
    }
}
