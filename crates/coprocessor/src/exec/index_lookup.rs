//! Index lookups that TiDB has pushed down.
//!
//! ```text
//!  index scan ─▶ … ─▶ index lookup ─▶ … ─▶ chunks
//!       table scan ─▶      └─▶ intermediate output: entries whose rows TiDB has to look up
//! ```
//!
//! A store may return any entry instead of its row. This one does so for rows that are in another
//! region, locked or missing, for entries that a top-n has copied, and when a batch is full.

use std::rc::Rc;

use super::output::Output;
use crate::batch::Batch;
use crate::codec::PairDecoder;
use crate::error::{Error, Result};
use crate::limits::BATCH_SIZE;
use crate::scan::Snapshot;
use crate::time::SessionZone;
use crate::tipb::{DagRequest, ExecType, IntermediateOutput};
use crate::types::FieldType;

/// Replaces index entries by their rows. In a plan it has the place of the table scan.
pub(super) struct IndexLookup {
    rows: Rc<PairDecoder>,
    /// Entries that are left to the client.
    pub(super) entries: Output,
}

impl IndexLookup {
    /// Returns the position of the table scan that belongs to the lookup of a plan.
    pub(super) fn position(plan: &DagRequest) -> Result<Option<usize>> {
        let is_lookup = |at: usize| {
            plan.executors.get(at).is_some_and(|it| it.tp == ExecType::TypeIndexLookUp as i32)
        };
        match &plan.intermediate_output_channels[..] {
            [] => Ok(None),
            [channel] if channel.executor_idx >= 2 && is_lookup(channel.executor_idx as usize) => {
                Ok(Some(channel.executor_idx as usize - 1))
            }
            _ => Err(Error::Malformed("plan: intermediate output without an index lookup")),
        }
    }

    /// Compiles the lookup, and replaces the types of the entries by those of the rows.
    pub(super) fn compile(
        plan: &DagRequest,
        rows: PairDecoder,
        types: &mut Vec<FieldType>,
    ) -> Result<Self> {
        let offsets = &plan.intermediate_output_channels[0].output_offsets;
        let entries = Output::new(plan, offsets, types)?;
        types.clone_from(&rows.types);
        Ok(Self { rows: Rc::new(rows), entries })
    }

    /// Returns the rows of a batch of entries, in the order of their handles.
    pub(super) fn look_up(
        &mut self,
        mut batch: Batch,
        snapshot: &dyn Snapshot,
        zone: &SessionZone,
    ) -> Result<Batch> {
        let mut keys = Vec::new();
        if let Some((decoder, entries)) = batch.stored() {
            for (position, entry) in entries.iter().enumerate() {
                keys.extend(decoder.row_key(entry)?.map(|key| (key, position)));
            }
        }
        keys.sort_unstable();
        let mut rows = Vec::new();
        let mut size = 0;
        let mut is_left = vec![true; batch.rows()];
        for (key, position) in keys {
            if size < BATCH_SIZE
                && let Some(row) = snapshot.get_if_local(&key)?
            {
                size += row.len();
                is_left[position] = false;
                rows.push((key, row));
            }
        }
        batch.retain(&is_left);
        self.entries.append(&batch, zone)?;
        Ok(Batch::from_pairs(self.rows.clone(), rows))
    }

    pub(super) fn into_output(self) -> IntermediateOutput {
        let response = self.entries.into_response();
        IntermediateOutput { encode_type: response.encode_type, chunks: response.chunks }
    }
}
