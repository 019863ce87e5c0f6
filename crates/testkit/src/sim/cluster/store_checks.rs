//! Checks of a store after each iteration of its loop.

use std::sync::Arc;

use kiva_base::Clock;
use kiva_kv::limits::{HORIZON_AHEAD_MAX_MS, TIMESTAMP_AHEAD_MS};

use super::{REGION, SimCluster, invariants};
use crate::sim::SimContext;

/// Largest lead of an accepted timestamp over all clocks: the product's two margins, and a second
/// for the drift of a clock since the scheduler's last answer.
const ACCEPTED_LEAD_MAX_MS: u64 = HORIZON_AHEAD_MAX_MS + TIMESTAMP_AHEAD_MS + 1_000;

impl SimCluster {
    /// Checks the invariants of the peers that were stepped, and after a tick those of all peers.
    pub(super) fn check_store(&mut self, position: usize, has_ticked: bool, sim: &SimContext) {
        let mut leads = false;
        let machine = &self.machines[position];
        let Some(process) = &machine.process else { return };
        let mut all = process.store.statuses();
        let mut stepped = process.store.stepped_statuses();
        let statuses: &mut dyn Iterator<Item = _> =
            if has_ticked { &mut all } else { &mut stepped };
        for status in statuses {
            if !self.invariants.has_changed(machine.dir.id, &status) {
                continue;
            }
            let peer = &status.peer;
            let raft = &status.raft;
            sim.trace.record(
                self.time.now(),
                machine.host,
                format_args!(
                    "peer {} of {} {:?} term {} commit {} last {} applied {}",
                    peer.id,
                    invariants::describe_region(status.record.as_deref()),
                    raft.role,
                    raft.hard_state.term,
                    raft.hard_state.commit,
                    raft.last,
                    status.state.applied.index
                ),
            );
            leads |= self.invariants.on_iteration(machine.dir.id, &status);
        }
        drop((all, stepped));
        if leads && let Some(process) = &mut self.machines[position].process {
            process.events.push("becomes leader");
        }
        let machine = &self.machines[position];
        let Some(process) = &machine.process else { return };
        self.invariants.on_compared(machine.dir.id, process.router.consistency_results());
        if self.config.uses_transactions {
            self.invariants.check_stale_read(machine.dir.id, &process.router, REGION);
        }
        self.check_leases(position);
        if has_ticked {
            self.check_max_ts(position);
            self.check_waits(position);
        }
    }

    /// Checks that a store has accepted no timestamp from the far future: max-ts is the largest of
    /// them. A store that cannot reach the scheduler goes by its own clock, and passes the
    /// timestamps of follower reads on, so every clock counts.
    fn check_max_ts(&mut self, position: usize) {
        let now_ms = self.clock.wall_ms();
        let clocks = self.machines.iter().map(|machine| machine.clock.wall_ms());
        let latest_ms = clocks.fold(self.scheduler.newest_ts().physical_ms(), u64::max);
        let lead_ms = self.invariants.clock_lead_ms.max(latest_ms.saturating_sub(now_ms));
        self.invariants.clock_lead_ms = lead_ms;
        let machine = &self.machines[position];
        let Some(services) = machine.process.as_ref().and_then(|it| it.services.as_ref()) else {
            return;
        };
        let max_ts = services.executor.concurrency_manager().max_ts().get();
        let ahead_ms = max_ts.physical_ms().saturating_sub(now_ms + lead_ms);
        if ahead_ms > ACCEPTED_LEAD_MAX_MS {
            let host = machine.host;
            self.invariants.fail(format!("{host} has accepted a timestamp {ahead_ms} ms ahead"));
        }
    }

    /// Checks that no two stores hold a lease for one key.
    ///
    /// Only a new lease can begin a conflict. A lease that has expired and is renewed counts as new
    /// if another store has gained one meanwhile, because that check has updated all lists.
    fn check_leases(&mut self, position: usize) {
        let Some(process) = &mut self.machines[position].process else { return };
        let before = std::mem::replace(&mut process.leased, process.router.leased_regions());
        if process.leased.iter().all(|region| before.iter().any(|it| Arc::ptr_eq(it, region))) {
            return;
        }
        let mut leased = Vec::new();
        for machine in &mut self.machines {
            let Some(process) = &mut machine.process else { continue };
            process.leased = process.router.leased_regions();
            leased.extend(process.leased.iter().map(|region| (region, machine.host)));
        }
        // In this order, overlapping ranges are adjacent, or ranges between them overlap too.
        leased.sort_by(|(one, _), (other, _)| one.range.start().cmp(other.range.start()));
        for pair in leased.windows(2) {
            let [(region, one), (next, other)] = pair else { continue };
            if one != other && region.range.overlaps(&next.range) {
                let error =
                    format!("{one} and {other} both hold a lease for keys of region {}", next.id);
                self.invariants.fail(error);
            }
        }
    }
}
