//! Pool for the work of the control plane that may take its time.

use kiva_server_rpc::runtime::{blocking, spawn};

/// Blocking threads of the current runtime.
pub(crate) struct RuntimePool;

impl kiva_kv::BlockingPool for RuntimePool {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        spawn(blocking(job));
    }
}
