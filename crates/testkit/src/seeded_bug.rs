//! Seeded bugs of all layers, for the simulator.

use std::fmt;

use kiva_base::flaw::SeededFlaws;
use kiva_engine::flaw::EngineFlaw;
use kiva_etcd::flaw::EtcdFlaw;
use kiva_raftstore::flaw::StoreFlaw;
use kiva_scheduler::flaw::SchedulerFlaw;
use kiva_txn::flaw::TxnFlaw;

use crate::sim::cluster::SimConfig;

/// Seeded bug that the simulator can run with.
pub trait SeededBug: fmt::Debug + Sync {
    /// Activates the bug in a cluster. One of transactions or the engine stays on this thread.
    fn plant(&self, config: &mut SimConfig);
}

impl SeededBug for StoreFlaw {
    fn plant(&self, config: &mut SimConfig) {
        config.options.flaws = SeededFlaws::seeded_with(*self);
    }
}

impl SeededBug for TxnFlaw {
    fn plant(&self, _: &mut SimConfig) {
        kiva_txn::flaw::plant(SeededFlaws::seeded_with(*self));
    }
}

impl SeededBug for EngineFlaw {
    fn plant(&self, _: &mut SimConfig) {
        kiva_engine::flaw::plant(SeededFlaws::seeded_with(*self));
    }
}

impl SeededBug for SchedulerFlaw {
    fn plant(&self, config: &mut SimConfig) {
        config.scheduler_flaws = SeededFlaws::seeded_with(*self);
    }
}

impl SeededBug for EtcdFlaw {
    fn plant(&self, config: &mut SimConfig) {
        if let Some(options) = &mut config.etcd {
            options.flaws = SeededFlaws::seeded_with(*self);
        }
    }
}

/// Returns the bug with this name.
pub fn find(name: &str) -> Option<&'static dyn SeededBug> {
    fn among(bugs: &'static [impl SeededBug], name: &str) -> Option<&'static dyn SeededBug> {
        Some(bugs.iter().find(|bug| format!("{bug:?}") == name)?)
    }
    among(StoreFlaw::ALL, name)
        .or_else(|| among(TxnFlaw::ALL, name))
        .or_else(|| among(EngineFlaw::ALL, name))
        .or_else(|| among(SchedulerFlaw::ALL, name))
        .or_else(|| among(EtcdFlaw::ALL, name))
}
