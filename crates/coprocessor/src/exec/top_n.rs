//! Top-n: the first rows in an order, of all rows or of each partition.

use std::collections::BTreeMap;

use super::keys::{Partitions, RowKeys};
use crate::batch::Batch;
use crate::column::{Column, Value};
use crate::context::Context;
use crate::error::Result;
use crate::expr::evaluate_all;
use crate::tipb;
use crate::types::{FieldType, Storage};

/// Best rows so far.
pub(super) struct TopN {
    order_by: RowKeys,
    partitions: Partitions,
    limit: u64,
    storages: Vec<Storage>,
    /// Rows by their partitions and sort keys, which end with the number of the row.
    rows: BTreeMap<(u64, Vec<u8>), Vec<Value>>,
    /// Number of the last partition, and of its rows that are kept.
    current: (u64, u64),
    seen: u64,
    pub(super) size: usize,
}

impl TopN {
    pub(super) fn compile(message: &tipb::TopN, input: &[FieldType]) -> Result<Self> {
        Ok(Self {
            order_by: RowKeys::ordered(&message.order_by, input)?,
            partitions: Partitions::new(RowKeys::ordered(&message.partition_by, input)?),
            limit: message.limit,
            storages: input.iter().map(FieldType::storage).collect(),
            rows: BTreeMap::new(),
            current: (0, 0),
            seen: 0,
            size: 0,
        })
    }

    pub(super) fn add(&mut self, mut batch: Batch, context: &mut Context) -> Result<()> {
        let partitions = self.partitions.number(&batch, context)?;
        let columns = evaluate_all(&self.order_by.expressions, &batch, context)?;
        let worst = self.rows.keys().next_back().filter(|_| self.current.1 == self.limit);
        let mut key = Vec::new();
        let mut keys = Vec::new();
        let mut kept = Vec::new();
        for (row, partition) in partitions.into_iter().enumerate() {
            key.clear();
            self.order_by.append(&columns, row, &mut key);
            self.seen += 1;
            key.extend(self.seen.to_be_bytes());
            let is_better = worst.is_none_or(|worst| partition != worst.0 || key < worst.1);
            kept.push(is_better);
            keys.extend(is_better.then(|| (partition, key.clone())));
        }
        // The other columns are decoded only for these rows.
        batch.retain(&kept);
        let columns = batch.all_columns()?;
        for (row, (partition, key)) in keys.into_iter().enumerate() {
            let values = columns.iter().map(|column| column.get(row).detached());
            self.insert(partition, key, values.collect());
        }
        Ok(())
    }

    fn insert(&mut self, partition: u64, key: Vec<u8>, values: Vec<Value>) {
        if partition != self.current.0 {
            self.current = (partition, 0);
        }
        self.size += size(&key, &values);
        self.rows.insert((partition, key), values);
        if self.current.1 < self.limit {
            self.current.1 += 1;
        } else if let Some(((_, key), values)) = self.rows.pop_last() {
            self.size -= size(&key, &values);
        }
    }

    pub(super) fn finish(&mut self) -> Result<Batch> {
        let column = |(position, storage): (usize, &Storage)| {
            let values = self.rows.values_mut().map(|row| Ok(std::mem::take(&mut row[position])));
            Column::collect(*storage, values)
        };
        let columns = self.storages.iter().enumerate().map(column).collect::<Result<_>>()?;
        Ok(Batch::from_columns(self.rows.len(), columns))
    }
}

fn size(key: &[u8], values: &[Value]) -> usize {
    key.len() + values.iter().map(Value::size).sum::<usize>()
}
