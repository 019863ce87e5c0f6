//! Pipelines of executors.
//!
//! The scan pushes one batch after the other through the executors. An aggregation or a top-n keeps
//! what it gets, and passes its result on at the end.
//!
//! A *page* is a request whose scan ends early. Its aggregates are partial results like those of
//! another region, so the executors do not know of pages.

mod aggregation;
mod index_lookup;
mod keys;
mod limit;
mod output;
mod top_n;

use std::borrow::Cow;
use std::rc::Rc;
use std::time::Duration;

use kiva_base::{Moment, Order};
use prost::Message;

use crate::batch::Batch;
use crate::codec::PairDecoder;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::expr::{Expr, evaluate_all};
use crate::limits::{COLUMNS_MAX, EXECUTORS_MAX, MEMORY_MAX, PAGE_SIZE};
use crate::scan::{RangeScanner, ScanOptions, Snapshot};
use crate::tipb::ExecType::{self, *};
use crate::tipb::{self, DagRequest, ExecutionSummary, SelectResponse, SqlError};
use crate::types::FieldType;
use crate::{Environment, Request, Response};
use aggregation::Aggregation;
use index_lookup::IndexLookup;
use limit::KeyedLimit;
use output::Output;
use top_n::TopN;

/// Step after the scan.
enum Executor {
    Selection(Vec<Expr>),
    Projection(Vec<Expr>),
    /// Number of rows that may still pass.
    Limit(usize),
    KeyedLimit(KeyedLimit),
    TopN(TopN),
    Aggregation(Aggregation),
    IndexLookup(IndexLookup),
}

/// Work of the scan or of an executor.
#[derive(Clone, Default)]
struct Summary {
    rows: u64,
    batches: u64,
    time: Duration,
}

struct Pipeline<'a> {
    snapshot: &'a dyn Snapshot,
    environment: Environment<'a>,
    executors: Vec<Executor>,
    /// Work of the scan, and then of each executor.
    summaries: Vec<Summary>,
    /// Moment up to which the time has been added to a summary.
    timed_until: Moment,
    output: Output,
    context: Context,
}

pub(crate) fn run(
    snapshot: &dyn Snapshot,
    request: &Request,
    plan: DagRequest,
    environment: Environment<'_>,
) -> Result<Response> {
    let lookup = IndexLookup::position(&plan)?;
    let (scan, others) = match plan.executors.split_first() {
        Some((scan, others)) if others.len() < EXECUTORS_MAX => (scan, others),
        _ => return Err(Error::Malformed("plan: wrong number of executors")),
    };
    let (decoder, options) = open_scan(scan)?;
    let mut types = decoder.types.clone();
    let mut executors = Vec::new();
    for (position, step) in (1..).zip(others) {
        executors.push(match lookup {
            Some(table_scan) if position == table_scan => {
                Executor::IndexLookup(IndexLookup::compile(&plan, open_scan(step)?.0, &mut types)?)
            }
            // The step before it has done its work, but the client expects a summary of both.
            Some(table_scan) if position == table_scan + 1 => Executor::Limit(usize::MAX),
            _ => Executor::compile(step, &mut types, environment.seed)?,
        });
    }
    let mut pipeline = Pipeline {
        snapshot,
        environment,
        executors,
        summaries: vec![Summary::default(); plan.executors.len()],
        timed_until: environment.clock.now(),
        output: Output::new(&plan, &plan.output_offsets, &types)?,
        context: Context::new(&plan).with_environment(environment),
    };
    let mut scanner = RangeScanner::new(snapshot, &request.ranges, options);
    let (response, range) = match pipeline.run(&mut scanner, &decoder.into(), request.paging_size) {
        Ok(is_page) => (pipeline.into_response(&plan), scanner.covered().filter(|_| is_page)),
        Err(Error::Sql { code, message: msg }) => {
            (SelectResponse { error: Some(SqlError { code, msg }), ..Default::default() }, None)
        }
        Err(other) => return Err(other),
    };
    Ok(Response { data: response.encode_to_vec().into(), range, scanned: scanner.scanned })
}

fn open_scan(scan: &tipb::PlanStep) -> Result<(PairDecoder, ScanOptions)> {
    let kind = ExecType::from_number(scan.tp);
    let (decoder, is_descending, has_whole_keys) = match (kind, &scan.tbl_scan, &scan.idx_scan) {
        (Some(TypeTableScan), Some(it), _) if it.columns.len() <= COLUMNS_MAX => {
            (PairDecoder::for_table(it)?, it.desc, it.primary_column_ids.is_empty())
        }
        (Some(TypeIndexScan), _, Some(it)) if it.columns.len() <= COLUMNS_MAX => {
            (PairDecoder::for_index(it)?, it.desc, it.unique)
        }
        _ => return Err(Error::Malformed("plan: it begins with no scan of a table")),
    };
    let order = if is_descending { Order::Reverse } else { Order::Forward };
    let options = ScanOptions { order, key_only: !decoder.needs_values(), has_whole_keys };
    Ok((decoder, options))
}

impl Pipeline<'_> {
    /// Returns true if a page has ended before the rows.
    fn run(
        &mut self,
        scanner: &mut RangeScanner<'_>,
        decoder: &Rc<PairDecoder>,
        paging_size: u64,
    ) -> Result<bool> {
        let mut is_page = false;
        while !is_page && let Some(pairs) = scanner.next_batch(self.wanted_rows())? {
            self.push(0, Batch::from_pairs(decoder.clone(), pairs))?;
            let memory =
                self.output.size + self.executors.iter().map(Executor::size).sum::<usize>();
            let (rows, size) =
                self.outputs().fold((0, 0), |(rows, size), it| (rows + it.rows, size + it.size));
            if size > self.environment.result_size_max || memory > MEMORY_MAX {
                return Err(Error::ResultTooLarge);
            }
            let is_full = rows >= paging_size || memory >= PAGE_SIZE;
            is_page = paging_size > 0 && is_full && self.wanted_rows() > 0;
        }
        for position in 0..self.executors.len() {
            if let Some(batch) = self.executors[position].finish()? {
                self.push(position + 1, batch)?;
            }
        }
        Ok(is_page)
    }

    /// Returns the result, and the entries that an index lookup has left.
    fn outputs(&self) -> impl Iterator<Item = &Output> {
        let entries = self.executors.iter().filter_map(|executor| match executor {
            Executor::IndexLookup(lookup) => Some(&lookup.entries),
            _ => None,
        });
        entries.chain([&self.output])
    }

    /// Returns the most rows that the scan should read next.
    fn wanted_rows(&self) -> usize {
        match self.executors[..] {
            [Executor::Limit(left), ..] => left,
            _ if self.executors.iter().any(Executor::is_exhausted) => 0,
            _ => usize::MAX,
        }
    }

    /// Passes a batch from its producer, where the scan is the first, through the rest.
    fn push(&mut self, mut producer: usize, mut batch: Batch) -> Result<()> {
        loop {
            let summary = &mut self.summaries[producer];
            let now = self.environment.clock.now();
            summary.time += now - std::mem::replace(&mut self.timed_until, now);
            if batch.rows() == 0 {
                return Ok(());
            }
            summary.rows += batch.rows() as u64;
            summary.batches += 1;
            match self.executors.get_mut(producer) {
                Some(executor) => {
                    batch = executor.process(batch, self.snapshot, &mut self.context)?
                }
                None => return self.output.append(&batch, &self.context.zone),
            }
            producer += 1;
        }
    }

    fn into_response(self, plan: &DagRequest) -> SelectResponse {
        // The time of an executor includes that of its input.
        let mut total = Duration::ZERO;
        let summary = |Summary { rows, batches, time }| {
            total += time;
            ExecutionSummary {
                time_processed_ns: Some(total.as_nanos() as u64),
                num_produced_rows: Some(rows),
                num_iterations: Some(batches),
            }
        };
        let wanted = self.summaries.into_iter().filter(|_| plan.collect_execution_summaries);
        let entries = self.executors.into_iter().filter_map(|executor| match executor {
            Executor::IndexLookup(lookup) => Some(lookup.into_output()),
            _ => None,
        });
        SelectResponse {
            intermediate_outputs: entries.collect(),
            warnings: self.context.warnings,
            warning_count: self.context.warning_count,
            execution_summaries: wanted.map(summary).collect(),
            ..self.output.into_response()
        }
    }
}

impl Executor {
    /// Compiles an executor, and replaces the types of its input by those of its output.
    fn compile(message: &tipb::PlanStep, types: &mut Vec<FieldType>, seed: u64) -> Result<Self> {
        let tipb::PlanStep { selection, aggregation, top_n, limit, projection, .. } = message;
        let kind = ExecType::from_number(message.tp);
        Ok(match (kind, selection, aggregation, top_n, limit, projection) {
            (Some(TypeSelection), Some(it), ..) => {
                let conditions = compile_all(&it.exprs, types)?.into_iter();
                Self::Selection(conditions.map(Expr::into_filter).collect::<Result<_>>()?)
            }
            (Some(TypeAggregation | TypeStreamAgg), _, Some(it), ..) => {
                Self::Aggregation(Aggregation::compile(it, types, seed)?)
            }
            (Some(TypeTopN), _, _, Some(it), ..) => Self::TopN(TopN::compile(it, types)?),
            (Some(TypeLimit), .., Some(it), _)
                if it.partition_by.is_empty() && it.truncate_key_expr.is_empty() =>
            {
                Self::Limit(usize::try_from(it.limit).unwrap_or(usize::MAX))
            }
            (Some(TypeLimit), .., Some(it), _) => Self::KeyedLimit(KeyedLimit::compile(it, types)?),
            (Some(TypeProjection), .., Some(it)) => {
                let results = compile_all(&it.exprs, types)?;
                *types = results.iter().map(|it| it.field_type.clone()).collect();
                Self::Projection(results)
            }
            _ => return Err(Error::Unsupported(format!("this executor of type {}", message.tp))),
        })
    }

    /// Returns the rows that pass now.
    fn process(
        &mut self,
        mut batch: Batch,
        snapshot: &dyn Snapshot,
        context: &mut Context,
    ) -> Result<Batch> {
        match self {
            // A later condition raises no error for a row that an earlier one has dropped.
            Self::Selection(conditions) => {
                context.is_filtering = true;
                for condition in conditions {
                    let results = condition.evaluate(&batch, context)?;
                    let kept = (0..batch.rows()).map(|row| results.truth(row) == Some(true));
                    batch.retain(&Vec::from_iter(kept));
                }
                context.is_filtering = false;
            }
            Self::Projection(results) => {
                let columns = evaluate_all(results, &batch, context)?.into_iter();
                batch = Batch::from_columns(batch.rows(), columns.map(Cow::into_owned).collect());
            }
            Self::Limit(left) => {
                batch.retain(&Vec::from_iter((0..batch.rows()).map(|row| row < *left)));
                *left -= batch.rows();
            }
            Self::KeyedLimit(limit) => limit.apply(&mut batch, context)?,
            Self::TopN(top_n) => top_n.add(std::mem::take(&mut batch), context)?,
            Self::Aggregation(groups) => groups.add(&std::mem::take(&mut batch), context)?,
            Self::IndexLookup(lookup) => batch = lookup.look_up(batch, snapshot, &context.zone)?,
        }
        Ok(batch)
    }

    /// Returns true if no further row can pass.
    fn is_exhausted(&self) -> bool {
        match self {
            Self::Limit(left) => *left == 0,
            Self::KeyedLimit(limit) => limit.is_exhausted(),
            _ => false,
        }
    }

    /// Returns the rows that were kept.
    fn finish(&mut self) -> Result<Option<Batch>> {
        match self {
            Self::TopN(top_n) => top_n.finish().map(Some),
            Self::Aggregation(groups) => groups.finish().map(Some),
            _ => Ok(None),
        }
    }

    /// Returns the approximate memory of the rows that were kept.
    fn size(&self) -> usize {
        match self {
            Self::TopN(top_n) => top_n.size,
            Self::Aggregation(groups) => groups.size,
            Self::IndexLookup(lookup) => lookup.entries.size,
            _ => 0,
        }
    }
}

fn compile_all<'a>(
    messages: impl IntoIterator<Item = &'a tipb::Expr, IntoIter: ExactSizeIterator>,
    input: &[FieldType],
) -> Result<Vec<Expr>> {
    let messages = messages.into_iter();
    if messages.len() > COLUMNS_MAX {
        return Err(Error::Malformed("plan: too many expressions"));
    }
    messages.map(|message| Expr::compile(message, input)).collect()
}
