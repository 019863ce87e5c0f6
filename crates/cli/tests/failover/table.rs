//! Table of the measured interruptions.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::fault::Scenario;
use crate::success_times::Gaps;

/// Longest acceptable pause of a client that reaches a majority.
const TARGET: Duration = Duration::from_secs(5);

/// Interruptions by scenario and clients.
#[derive(Default)]
pub(crate) struct Table {
    rows: Vec<Row>,
    /// Reports of the clusters at the end of faults.
    observations: BTreeSet<String>,
}

struct Row {
    scenario: Scenario,
    clients: String,
    /// Longest pause of each round, in ascending order.
    pauses: Vec<Duration>,
    lost_writes: usize,
}

impl Table {
    /// Adds the result of a round for some of its clients.
    pub(crate) fn add(
        &mut self,
        scenario: Scenario,
        clients: &str,
        pause: Duration,
        lost_writes: usize,
    ) {
        let is_same = |row: &Row| row.scenario == scenario && row.clients == clients;
        let position = self.rows.iter().position(is_same).unwrap_or(self.rows.len());
        if position == self.rows.len() {
            self.rows.push(Row {
                scenario,
                clients: clients.to_owned(),
                pauses: Vec::new(),
                lost_writes: 0,
            });
        }
        let row = &mut self.rows[position];
        row.pauses.push(pause);
        row.pauses.sort();
        row.lost_writes += lost_writes;
    }

    /// Adds the gaps of a round in which a lost write is a panic.
    pub(crate) fn add_gaps(&mut self, scenario: Scenario, clients: &str, gaps: Gaps) {
        self.add(scenario, &format!("{clients}, all"), gaps.all, 0);
        self.add(scenario, &format!("{clients}, slowest"), gaps.slowest, 0);
    }

    pub(crate) fn observe(&mut self, scenario: Scenario, observation: &str) {
        self.observations.insert(format!("{scenario}: {observation}"));
    }

    /// Returns the number of acknowledged writes that could not be read back.
    pub(crate) fn lost_writes(&self) -> usize {
        self.rows.iter().map(|row| row.lost_writes).sum()
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "milliseconds without a success; without a majority, from the repair\n")?;
        writeln!(
            f,
            "| fault | clients | rounds | within {TARGET:?} | p50 | p90 | p99 | max | lost writes |"
        )?;
        writeln!(f, "|---|---|---:|---:|---:|---:|---:|---:|---:|")?;
        for Row { scenario, clients, pauses, lost_writes } in &self.rows {
            let rounds = pauses.len();
            let in_time = pauses.iter().filter(|pause| **pause <= TARGET).count();
            write!(f, "| {scenario} | {clients} | {rounds} | {in_time} |")?;
            for percent in [50, 90, 99, 100] {
                // Smallest value that is not exceeded by this percentage of rounds.
                write!(f, " {} |", pauses[(rounds * percent).div_ceil(100) - 1].as_millis())?;
            }
            writeln!(f, " {lost_writes} |")?;
        }
        for observation in &self.observations {
            write!(f, "\n{observation}")?;
        }
        Ok(())
    }
}
