//! Limits that depend on the values of rows.

use super::keys::{Partitions, RowKeys};
use crate::batch::Batch;
use crate::context::Context;
use crate::error::Result;
use crate::tipb;
use crate::types::FieldType;

/// First rows of each partition, and the rows that tie with the last of them.
///
/// Partitions serve a filter on `ROW_NUMBER()`. Ties serve a top-n on an index that has only a
/// prefix of the sort key: any row with the last prefix may be among the first.
pub(super) struct KeyedLimit {
    limit: u64,
    partitions: Partitions,
    ties: Partitions,
    /// Number of the current partition, and of the rows in it so far.
    current: (u64, u64),
    /// Number of the ties of the last row that has passed; `None` once they have ended.
    open_tie: Option<u64>,
}

impl KeyedLimit {
    pub(super) fn compile(message: &tipb::Limit, input: &[FieldType]) -> Result<Self> {
        Ok(Self {
            limit: message.limit,
            partitions: Partitions::new(RowKeys::ordered(&message.partition_by, input)?),
            ties: Partitions::new(RowKeys::ascending(&message.truncate_key_expr, input)?),
            current: (0, 0),
            open_tie: None,
        })
    }

    /// Drops the rows that are beyond the limit.
    pub(super) fn apply(&mut self, batch: &mut Batch, context: &mut Context) -> Result<()> {
        let rows = self.partitions.number(batch, context)?.into_iter();
        let kept = rows.zip(self.ties.number(batch, context)?).map(|(partition, tie)| {
            let before = if partition == self.current.0 { self.current.1 } else { 0 };
            let passes = before < self.limit || self.ties.has_keys() && self.open_tie == Some(tie);
            self.current = (partition, before + 1);
            self.open_tie = passes.then_some(tie);
            passes
        });
        batch.retain(&Vec::from_iter(kept));
        Ok(())
    }

    /// Returns true if no further row can pass.
    pub(super) fn is_exhausted(&self) -> bool {
        !self.partitions.has_keys() && self.current.1 >= self.limit && self.open_tie.is_none()
    }
}
