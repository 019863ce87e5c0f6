//! Index lookups that TiDB has pushed down.
//!
//! ```text
//!  index scan ─▶ … ─▶ index lookup ─▶ … ─▶ chunks
//!       table scan ─▶      └─▶ intermediate output: entries whose rows TiDB has to look up
//! ```
//!
//! A store may return any entry instead of its row. A snapshot covers one region, where the rows
//! seldom are, so this one returns all, and TiDB runs the executors after the lookup with its own.

use crate::error::{Error, Result};
use crate::tipb::{DagRequest, ExecutionSummary, IntermediateOutput, SelectResponse};

/// `ExecType` of the lookup.
const INDEX_LOOKUP: i32 = 20;

/// Executors of a plan from the table scan of its lookup on.
pub(super) struct SkippedLookup {
    executors: usize,
}

impl SkippedLookup {
    /// Reduces a plan with a lookup to the executors that produce the index entries.
    pub(super) fn split_off(plan: &mut DagRequest) -> Result<Option<Self>> {
        let Some(channel) = plan.intermediate_output_channels.pop() else { return Ok(None) };
        let lookup = channel.executor_idx as usize;
        let is_lookup = plan.executors.get(lookup).is_some_and(|it| it.tp == INDEX_LOOKUP);
        if !is_lookup || lookup < 2 || !plan.intermediate_output_channels.is_empty() {
            return Err(Error::Malformed("plan: intermediate output without an index lookup"));
        }
        plan.output_offsets = channel.output_offsets;
        Ok(Some(Self { executors: plan.executors.drain(lookup - 1..).count() }))
    }

    /// Turns the response to the reduced plan into that to the whole one.
    pub(super) fn complete(self, response: &mut SelectResponse) {
        let chunks = std::mem::take(&mut response.chunks);
        let entries = IntermediateOutput { encode_type: response.encode_type, chunks };
        response.intermediate_outputs.push(entries);
        let summaries = &mut response.execution_summaries;
        if !summaries.is_empty() {
            let idle = ExecutionSummary {
                time_processed_ns: Some(0),
                num_produced_rows: Some(0),
                num_iterations: Some(0),
            };
            summaries.resize(summaries.len() + self.executors, idle);
        }
    }
}
