//! Drain and orderly stop of a store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kiva_base::{Clock, Peer};
use kiva_raftstore::placement::PlacementCommand;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_raftstore::router::Router;
use kiva_scheduler::machine_monitor::MachineMonitor;

use crate::limits::{HANDOVER_INTERVAL, RESIGN_LINGER, RESIGN_SILENCE_MAX, RESIGN_TIME_MAX};
use crate::signal::Signal;

/// State that the agent shares with the rest of its process.
#[derive(Default)]
pub struct StoreLifecycle {
    pub(super) is_draining: AtomicBool,
    /// Asks for a report at once.
    pub(super) stopping: Signal,
}

impl StoreLifecycle {
    /// Returns true while the scheduler keeps leaders away for a restart.
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Announces a shutdown, and waits until the leaders have moved away.
    pub async fn resign(&self, router: &Router, machine: &MachineMonitor) {
        machine.set_stopping();
        self.stopping.notify();
        if router.regions().iter().all(|it| successor(router, it).is_none()) {
            return;
        }
        // The scheduler knows the best successors. If it is away, or finds none, any will do.
        for leader in wait_for_transfers(router, &*machine.clock).await {
            if let Some(to) = successor(router, &leader) {
                let region = leader.region.id;
                router.on_placement_command(PlacementCommand::TransferLeader { region, to });
            }
        }
        machine.clock.sleep(RESIGN_LINGER).await;
    }
}

/// Waits as long as leaders leave the store, and returns those that stay.
async fn wait_for_transfers(router: &Router, clock: &dyn Clock) -> Vec<Arc<PeerInfo>> {
    let end = clock.now() + RESIGN_TIME_MAX;
    let mut give_up = end;
    let mut fewest = usize::MAX;
    loop {
        let mut led = router.regions();
        led.retain(|it| it.is_leader() && successor(router, it).is_some());
        if led.len() < fewest {
            fewest = led.len();
            give_up = end.min(clock.now() + RESIGN_SILENCE_MAX);
        }
        if led.is_empty() || clock.now() >= give_up {
            return led;
        }
        clock.sleep(HANDOVER_INTERVAL).await;
    }
}

fn successor(router: &Router, peer: &PeerInfo) -> Option<Peer> {
    router.successor(peer.region.id, |_| true)
}
