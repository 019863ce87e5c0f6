//! Compares the answers to recorded plans with those of TiDB's built-in store.

use std::collections::{BTreeMap, BTreeSet};

use kiva_coprocessor::tipb::{DagRequest, ExecType, SelectResponse};
use kiva_coprocessor::{Error, limits};
use prost::Message;

use crate::recording::{self, Answer, Record};
use crate::table::Table;
use crate::{quirks, rows};

/// Result of a comparison, the worst last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Verdict {
    Equal,
    /// Kiva raises more, and may have evaluated an argument that the reference has skipped.
    MoreArguments,
    /// The reference has lost digits.
    MoreExact,
    /// The built-in store panics on every row, or has no answer that counts.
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
    fn new(plan: &DagRequest, response: &SelectResponse, reference: &SelectResponse) -> Self {
        let mut executors = &plan.executors[..];
        let mut offsets = &plan.output_offsets;
        // To an index lookup, the oracle records the index entries as the answer.
        if let Some(channel) = plan.intermediate_output_channels.first() {
            executors = &executors[..channel.executor_idx as usize - 1];
            offsets = &channel.output_offsets;
        }
        let chunks =
            response.intermediate_outputs.first().map_or(&response.chunks, |it| &it.chunks);
        let types = rows::result_types(executors);
        let types = Vec::from_iter(offsets.iter().map(|at| types[*at as usize]));
        let mut rows = rows::format(chunks, response.encode_type, &types);
        // Only a hash aggregation leaves the order open.
        if executors.iter().any(|it| it.tp == ExecType::TypeAggregation as i32) {
            rows.sort();
        }
        let warnings = response
            .warnings
            .iter()
            .filter(|_| response.error.is_none() && quirks::has_sound_warnings(plan));
        let text = |message| quirks::comparable(message, reference);
        Self {
            rows,
            error: response.error.as_ref().map(text),
            warnings: warnings.map(text).collect(),
        }
    }

    fn raises_more_than(&self, other: &Self) -> bool {
        let warns_more = self.rows == other.rows && self.warnings.is_superset(&other.warnings);
        other.error.is_none() && (self.error.is_some() || warns_more)
    }

    fn is_more_exact_than(&self, other: &Self, plan: &DagRequest) -> bool {
        let mut pairs = self.rows.iter().zip(&other.rows);
        (self.rows.len(), &self.warnings) == (other.rows.len(), &other.warnings)
            && pairs.all(|(row, reference)| quirks::is_more_exact(plan, row, reference))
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

fn compare(table: &Table, record: &Record, answer: &Answer) -> (Verdict, String) {
    let plan = DagRequest::decode(record.plan.clone()).unwrap();
    let reference = answer.response();
    let response = match table.execute(&record.request(answer)) {
        Ok(response) => SelectResponse::decode(response.data).unwrap(),
        Err(Error::Unsupported(what)) => return (Verdict::Unsupported, what),
        Err(error) => return (Verdict::OtherError, format!("Kiva: {error}")),
    };
    let ours = Outcome::new(&plan, &response, &reference);
    let theirs = Outcome::new(&plan, &reference, &reference);
    let are_cut = response.warnings.len() == limits::WARNINGS_MAX;
    let verdict = match () {
        () if ours == theirs => return (Verdict::Equal, String::new()),
        () if quirks::is_no_reference(&reference) => Verdict::NoReference,
        () if ours.error.as_deref().is_some_and(quirks::is_overlooked) => Verdict::NoReference,
        () if ours.raises_more_than(&theirs) && quirks::may_skip_an_argument(&plan) => {
            Verdict::MoreArguments
        }
        () if ours.error != theirs.error => Verdict::OtherError,
        () if ours.is_more_exact_than(&theirs, &plan) => Verdict::MoreExact,
        () if ours.rows != theirs.rows => Verdict::OtherRows,
        () if are_cut && ours.warnings.is_subset(&theirs.warnings) => Verdict::Equal,
        () => Verdict::OtherWarnings,
    };
    let only_ours = ours.without(&theirs);
    let theirs = theirs.without(&ours);
    let ours = only_ours;
    (verdict, format!("Kiva: {ours}\n    TiDB: {theirs}"))
}

#[test]
fn recorded_plans_have_the_answers_of_tidb() {
    let mut totals = BTreeMap::new();
    let mut signatures = BTreeMap::new();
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
