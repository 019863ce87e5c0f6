//! Tables in Markdown, and the formats of their cells.

use super::sample::{RunFigures, median};

/// Table whose rows are printed when they are known, because a measurement takes minutes.
pub(super) struct Table {
    /// Widths of the heads. Shorter cells are padded, for readers at a terminal.
    widths: Vec<usize>,
}

impl Table {
    /// Prints the head. The first column names the rows, and the others have figures.
    pub(super) fn start(columns: &[impl AsRef<str>]) -> Self {
        let widths = columns.iter().map(|column| column.as_ref().chars().count()).collect();
        let table = Self { widths };
        table.row(columns);
        println!("|---|{}", "---:|".repeat(columns.len() - 1));
        table
    }

    /// Prints a row.
    pub(super) fn row(&self, cells: &[impl AsRef<str>]) {
        println!("{}", self.format_row(cells));
    }

    fn format_row(&self, cells: &[impl AsRef<str>]) -> String {
        assert_eq!(cells.len(), self.widths.len(), "a row has a cell for each column");
        let mut line = format!("| {:<1$} |", cells[0].as_ref(), self.widths[0]);
        for (cell, width) in cells.iter().zip(&self.widths).skip(1) {
            line += &format!(" {:>width$} |", cell.as_ref());
        }
        line
    }
}

/// Formats microseconds.
pub(super) fn time(us: f64) -> String {
    if us < 1_000.0 { format!("{us:.0} µs") } else { format!("{:.1} ms", us / 1_000.0) }
}

pub(super) fn rate(per_second: f64) -> String {
    format!("{per_second:.0}/s")
}

/// Formats the median CPU time of a system. Each round has the figures of all systems.
pub(super) fn cpu(rounds: &[Vec<RunFigures>], system: usize) -> String {
    match median(rounds, |it| it[system].cpu_us) {
        us @ ..10.0 => format!("{us:.1} µs"),
        us => time(us),
    }
}

/// Formats the rate of one system relative to another.
pub(super) fn ratio(rounds: &[Vec<RunFigures>], one: usize, other: usize) -> String {
    spread(rounds.iter().map(|it| it[one].per_second / it[other].per_second))
}

/// Formats ratios as their median and range.
pub(super) fn spread(ratios: impl Iterator<Item = f64>) -> String {
    let mut ratios: Vec<_> = ratios.collect();
    ratios.sort_by(f64::total_cmp);
    let last = ratios.len() - 1;
    format!("{:.2} ({:.2} to {:.2})", ratios[ratios.len() / 2], ratios[0], ratios[last])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_padded_on_the_right_and_figures_on_the_left() {
        let table = Table::start(&["workload", "median"]);
        assert_eq!(table.format_row(&["get", "9 µs"]), "| get      |   9 µs |");
        assert_eq!(
            table.format_row(&["a long name", "1,000.0 ms"]),
            "| a long name | 1,000.0 ms |"
        );
    }

    #[test]
    fn times_from_a_millisecond_have_that_unit() {
        assert_eq!((time(999.0).as_str(), time(1_500.0).as_str()), ("999 µs", "1.5 ms"));
    }
}
