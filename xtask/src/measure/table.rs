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
    match us {
        ..1e3 => format!("{us:.0} µs"),
        ..1e6 => format!("{:.1} ms", us / 1e3),
        _ => format!("{:.1} s", us / 1e6),
    }
}

pub(super) fn rate(per_second: f64) -> String {
    format!("{}/s", count(per_second))
}

/// Formats a whole number, with commas between its thousands.
pub(super) fn count(number: f64) -> String {
    let mut digits = format!("{number:.0}");
    for at in (1..=digits.len().saturating_sub(3)).rev().step_by(3) {
        digits.insert(at, ',');
    }
    digits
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
    let median = format!("{:.2}", ratios[ratios.len() / 2]);
    match ratios[..] {
        [lowest, .., highest] => format!("{median} ({lowest:.2} to {highest:.2})"),
        _ => median,
    }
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
    fn times_have_the_largest_unit_that_they_reach() {
        assert_eq!([999.0, 1_500.0, 3.3e6].map(time), ["999 µs", "1.5 ms", "3.3 s"]);
    }

    #[test]
    fn rates_have_commas_between_their_thousands() {
        assert_eq!([999.4, 999.5, 1_234_567.0].map(rate), ["999/s", "1,000/s", "1,234,567/s"]);
    }

    #[test]
    fn a_single_ratio_has_no_range() {
        assert_eq!(spread([2.0, 0.5, 1.0].into_iter()), "1.00 (0.50 to 2.00)");
        assert_eq!(spread([2.0].into_iter()), "2.00");
    }
}
