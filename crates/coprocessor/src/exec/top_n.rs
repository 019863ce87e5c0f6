//! Top-n: the first rows in an order.

use std::collections::BTreeMap;

use super::compile_all;
use crate::batch::Batch;
use crate::column::{Column, Value};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::expr::{Expr, evaluate_all};
use crate::sort_key::{SortKeyEncoder, invert};
use crate::tipb;
use crate::types::{FieldType, Storage};

/// Best rows so far.
pub(super) struct TopN {
    order_by: Vec<Expr>,
    /// Encoder of each expression, and whether it descends.
    encoders: Vec<(SortKeyEncoder, bool)>,
    limit: usize,
    storages: Vec<Storage>,
    /// Rows by their sort keys, which end with the number of the row.
    rows: BTreeMap<Vec<u8>, Vec<Value>>,
    seen: u64,
    pub(super) size: usize,
}

impl TopN {
    pub(super) fn compile(message: &tipb::TopN, input: &[FieldType]) -> Result<Self> {
        let messages: Option<Vec<_>> = message.order_by.iter().map(|it| it.expr.as_ref()).collect();
        let order_by = compile_all(messages.ok_or(Error::Malformed("plan: no sort key"))?, input)?;
        let encoders = order_by.iter().zip(&message.order_by);
        let encoders = encoders.map(|(it, by)| Ok((SortKeyEncoder::new(&it.field_type)?, by.desc)));
        Ok(Self {
            encoders: encoders.collect::<Result<_>>()?,
            order_by,
            limit: usize::try_from(message.limit).unwrap_or(usize::MAX),
            storages: input.iter().map(FieldType::storage).collect(),
            rows: BTreeMap::new(),
            seen: 0,
            size: 0,
        })
    }

    pub(super) fn add(&mut self, mut batch: Batch, context: &mut Context) -> Result<()> {
        let columns = evaluate_all(&self.order_by, &batch, context)?;
        let worst = self.rows.keys().next_back().filter(|_| self.rows.len() == self.limit);
        let (mut key, mut keys, mut kept) = (Vec::new(), Vec::new(), Vec::new());
        for row in 0..batch.rows() {
            key.clear();
            for (column, (encoder, is_descending)) in columns.iter().zip(&self.encoders) {
                let start = key.len();
                encoder.append(&column.get(row), &mut key);
                if *is_descending {
                    invert(&mut key[start..]);
                }
            }
            self.seen += 1;
            key.extend(self.seen.to_be_bytes());
            let is_better = worst.is_none_or(|worst| key < *worst);
            kept.push(is_better);
            keys.extend(is_better.then(|| key.clone()));
        }
        // The other columns are decoded only for these rows.
        batch.retain(&kept);
        let columns = batch.all_columns()?;
        for (row, key) in keys.into_iter().enumerate() {
            let values = Vec::from_iter(columns.iter().map(|column| column.get(row).detached()));
            self.size += size(&key, &values);
            self.rows.insert(key, values);
            if self.rows.len() > self.limit
                && let Some((key, values)) = self.rows.pop_last()
            {
                self.size -= size(&key, &values);
            }
        }
        Ok(())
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
