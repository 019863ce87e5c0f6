//! Table of the workloads. A row is printed when it is known, so the columns have fixed widths.

use anyhow::Result;

/// Characters of an error that are shown.
const ERROR_LENGTH_MAX: usize = 400;

/// Rows so far.
#[derive(Default)]
pub(super) struct WorkloadTable {
    group: String,
    rows: usize,
    failures: usize,
}

impl WorkloadTable {
    /// Prints the head.
    pub(super) fn start() -> Self {
        print_row(["workload", "case", "result", "verdict"]);
        Self::default()
    }

    /// Names the workload of the next rows.
    pub(super) fn begin_group(&mut self, name: &str) {
        self.group = name.to_owned();
    }

    /// Adds a case with its figure, or with the reason of its failure.
    pub(super) fn add(&mut self, case: &str, outcome: Result<String>) {
        match outcome {
            Ok(figure) => self.push(case, &figure, "ok"),
            Err(error) => {
                let reason = format!("{error:#}").replace('\n', " ");
                self.push(case, "", &format!("FAILED: {reason:.ERROR_LENGTH_MAX$}"));
                self.failures += 1;
            }
        }
    }

    /// Adds a case whose figure ends with a ratio, which must reach `target`.
    pub(super) fn add_ratio(&mut self, case: &str, figure: &str, ratio: f64, target: f64) {
        if ratio >= target {
            self.push(case, figure, &format!("ok: the target is {target}"));
        } else {
            self.push(case, figure, &format!("MISSED: the target is {target}"));
            self.failures += 1;
        }
    }

    /// Prints the totals, and returns true if all cases have passed.
    pub(super) fn finish(self) -> bool {
        println!("\nworkloads: {} passed, {} failed", self.rows - self.failures, self.failures);
        self.failures == 0
    }

    fn push(&mut self, case: &str, figure: &str, verdict: &str) {
        print_row([&self.group, case, figure, verdict]);
        self.rows += 1;
    }
}

fn print_row([workload, case, result, verdict]: [&str; 4]) {
    println!("{workload:<13}  {case:<56}  {result:>33}  {verdict}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_or_a_missed_target_fails_the_run() {
        let passes = |outcome, ratio| {
            let mut table = WorkloadTable::default();
            table.add("case", outcome);
            table.add_ratio("ratio", "", ratio, 2.0);
            table.finish()
        };
        assert!(passes(Ok(String::new()), 2.0));
        assert!(!passes(Ok(String::new()), 1.9));
        assert!(!passes(Ok(String::new()), f64::NAN));
        assert!(!passes(Err(anyhow::anyhow!("refused")), 2.0));
    }
}
