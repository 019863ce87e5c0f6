//! Loss of the range journal, as in a recovery of the scheduler, with the gap that this records.

use std::future::ready;
use std::time::Duration;

use kiva_base::{Clock, Timestamp};
use kiva_engine::Engine;
use kiva_scheduler::state::StateCommand;

use super::client_ports::SimPorts;
use super::scheduler::accepted;
use super::{SCHEDULER, SimCluster};
use crate::sim::{SimContext, SimRng};

/// Longest time between two losses.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// Loses the journal at random times, until the other faults end.
pub(super) async fn run(ports: SimPorts, mut rng: SimRng) {
    loop {
        ports.clock.sleep(rng.duration(&(Duration::ZERO..PAUSE_MAX))).await;
        if ports.handle.run(|cluster, _| cluster.have_faults_ended).await {
            return;
        }
        ports.handle.run(|cluster, sim| cluster.lose_range_journal(sim)).await;
    }
}

impl SimCluster {
    /// Makes the range journal incomplete up to now.
    pub(super) fn record_journal_gap(&mut self) {
        let now = self.tso.draw(self.time.now(), 1);
        accepted(self.scheduler.leader.record_journal_gap(ready(Ok(now))));
    }

    fn lose_range_journal(&mut self, sim: &SimContext) {
        let now = self.tso.draw(self.time.now(), 1);
        let journal = accepted(self.scheduler.leader.range_changes(Timestamp::ZERO));
        // A real recovery takes longer than the lease of a running change.
        let ended = journal.into_iter().flat_map(|it| it.changes).filter(|it| it.end_ts < now);
        let removals = ended.map(|change| (change.begin_ts, None)).collect();
        let records = StateCommand::PatchRangeJournal(removals).records();
        self.scheduler.engine.write(&records).expect("this engine never fails");
        self.scheduler.elect();
        self.record_journal_gap();
        self.count("journal losses", 1);
        self.trace(sim, SCHEDULER, format_args!("loses its range journal"));
    }
}
