//! Compares the answers to recorded plans with those of TiDB's built-in store.

use std::collections::{BTreeMap, BTreeSet};

use kiva_coprocessor::tipb::{DagRequest, SelectResponse, SqlError};
use kiva_coprocessor::{Error, limits};
use prost::Message;

use crate::recording::{self, Answer, Record};
use crate::rows;
use crate::table::Table;

/// Result of a comparison, the worst last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Verdict {
    Equal,
    /// The built-in store panics on every row, or lacks a function.
    NoReference,
    OtherWarnings,
    OtherError,
    OtherRows,
    Unsupported,
}

/// Content of a response.
#[derive(PartialEq)]
struct Outcome {
    rows: Vec<String>,
    error: Option<String>,
    /// Distinct warnings: how often TiDB evaluates an expression depends on its executor.
    warnings: BTreeSet<String>,
}

impl Outcome {
    fn new(plan: &DagRequest, response: &SelectResponse) -> Self {
        let types = rows::result_types(plan);
        let types = Vec::from_iter(plan.output_offsets.iter().map(|at| types[*at as usize]));
        let mut rows = rows::format(&response.chunks, response.encode_type, &types);
        // Only a hash aggregation leaves the order open.
        if plan.executors.iter().any(|it| it.tp == 3) {
            rows.sort();
        }
        let warnings = response.warnings.iter().filter(|_| response.error.is_none());
        Self {
            rows,
            error: response.error.as_ref().map(text),
            warnings: warnings.map(text).collect(),
        }
    }

    /// Describes what the other outcome lacks.
    fn without(&self, other: &Self) -> String {
        let position = self.rows.iter().zip(&other.rows).take_while(|(a, b)| a == b).count();
        let row = self.rows.get(position).map(|row| format!("row {position}: {row:.400}"));
        let warnings = self.warnings.difference(&other.warnings).take(2);
        let parts = [format!("{} rows", self.rows.len())].into_iter().chain(row);
        let parts = parts.chain(self.error.iter().map(|it| format!("error {it:.300}")));
        Vec::from_iter(parts.chain(warnings.map(|it| format!("warning {it:.300}")))).join("; ")
    }
}

/// Formats an error or a warning. Where a result is out of range, Kiva names the operands. The
/// built-in store prints their expressions, with `Column#0` for every column.
fn text(error: &SqlError) -> String {
    // TiDB formats the warning about the fraction of an interval with one argument too few.
    let broken = error.msg.strip_suffix(" value: '%!s(MISSING)'");
    if let Some(amount) = broken.and_then(|it| it.strip_prefix("Truncated incorrect ")) {
        return format!("{} Truncated incorrect INTEGER value: '{amount}'", error.code);
    }
    format!("{} {}", error.code, error.msg.split(" is out of range in '").next().unwrap())
}

fn compare(table: &Table, record: &Record, answer: &Answer) -> (Verdict, String) {
    let plan = DagRequest::decode(record.plan.clone()).unwrap();
    let reference = SelectResponse::decode(answer.response.clone()).unwrap();
    let response = match table.execute(&record.request(answer)) {
        Ok(response) => SelectResponse::decode(response.data).unwrap(),
        Err(Error::Unsupported(what)) => return (Verdict::Unsupported, what),
        Err(error) => return (Verdict::OtherError, format!("Kiva: {error}")),
    };
    let (ours, theirs) = (Outcome::new(&plan, &response), Outcome::new(&plan, &reference));
    let are_cut = response.warnings.len() == limits::WARNINGS_MAX;
    let verdict = match () {
        () if ours == theirs => return (Verdict::Equal, String::new()),
        () if reference.error.is_some_and(|it| it.code == 1305) => Verdict::NoReference,
        () if ours.error != theirs.error => Verdict::OtherError,
        () if ours.rows != theirs.rows => Verdict::OtherRows,
        () if are_cut && ours.warnings.is_subset(&theirs.warnings) => Verdict::Equal,
        () => Verdict::OtherWarnings,
    };
    let (ours, theirs) = (ours.without(&theirs), theirs.without(&ours));
    (verdict, format!("Kiva: {ours}\n    TiDB: {theirs}"))
}

#[test]
fn recorded_plans_have_the_answers_of_tidb() {
    let (mut totals, mut signatures) = (BTreeMap::new(), BTreeMap::new());
    recording::for_each(|table, record| {
        let verdicts = record.answers.iter().map(|answer| compare(table, record, answer));
        let (verdict, details) = verdicts.max().unwrap_or((Verdict::NoReference, String::new()));
        *totals.entry(verdict).or_insert(0) += 1;
        let names = record.features.iter().filter(|it| it.starts_with(char::is_uppercase));
        let names = Vec::from_iter(names.cloned());
        if verdict > Verdict::NoReference {
            println!("{verdict:?} [{}]: {}\n    {details}", names.join(" "), record.sql);
        }
        for name in names {
            *signatures.entry(name).or_insert(0) += usize::from(verdict == Verdict::Equal);
        }
    });
    println!("{} signatures, with their equal plans: {signatures:?}", signatures.len());
    println!("{} plans: {totals:?}", totals.values().sum::<usize>());
    assert!(totals.keys().max().is_some_and(|worst| *worst <= Verdict::NoReference));
}
