//! Loss of the range journal, as in a recovery of the scheduler, with the gap that this records.

use std::future::ready;
use std::time::Duration;

use kiva_api::store::RangeChange;
use kiva_base::{Clock, Timestamp};
use kiva_scheduler::Error;
use kiva_scheduler::state::StateCommand;

use super::client_ports::SimPorts;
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
        let read = ports.call_scheduler(async |it| {
            let now = it.scheduler.timestamps(1).await?;
            Ok::<_, Error>((now, it.scheduler.range_changes(Timestamp::ZERO).await?))
        });
        let Ok((now, journal)) = read.await else { continue };
        let changes = journal.map(|it| it.changes).unwrap_or_default();
        ports.handle.run(move |cluster, sim| cluster.lose_range_journal(changes, now, sim)).await;
    }
}

impl SimCluster {
    /// Loses the `changes` that had ended at the timestamp `now`.
    fn lose_range_journal(&mut self, changes: Vec<RangeChange>, now: Timestamp, sim: &SimContext) {
        // A real recovery takes longer than the lease of a running change.
        let ended = changes.into_iter().filter(|it| it.end_ts < now);
        let removals = ended.map(|change| (change.begin_ts, None)).collect();
        let records = StateCommand::PatchRangeJournal(removals).records();
        let engine = self.scheduler.member.replica.router.engine();
        engine.write(&records).expect("this engine never fails");
        self.scheduler.elect();
        // In the same step, so that no reader finds the journal without its gap.
        self.scheduler.accepted(self.scheduler.leader.record_journal_gap(ready(Ok(now))));
        self.count("journal losses", 1);
        self.trace(sim, SCHEDULER, format_args!("loses its range journal"));
    }
}
