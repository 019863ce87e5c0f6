//! Scheduler on an engine in memory, and the runner of the placement scripts.

pub(crate) mod print;
pub(crate) mod runner;

use std::sync::Arc;

use futures_util::FutureExt;
use kiva_base::{ClusterId, ManualClock};
use kiva_engine::memory::MemoryEngine;
use kiva_scheduler::{Options, RequestedSettings, Scheduler};

pub(crate) fn open(engine: &MemoryEngine, clock: &ManualClock, replicas: Option<u32>) -> Scheduler {
    let options = Options {
        cluster_id_if_new: ClusterId::new(7).unwrap(),
        settings: RequestedSettings { replicas, ..RequestedSettings::default() },
        flaws: kiva_testkit::witness::active(),
    };
    Scheduler::open_single(Arc::new(engine.clone()), Arc::new(clock.clone()), options).unwrap()
}

/// Saving to the local disk completes at once.
pub(crate) fn done<T>(saving: impl Future<Output = T>) -> T {
    saving.now_or_never().expect("saving to the local disk completes at once")
}
