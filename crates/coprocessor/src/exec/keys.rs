//! Keys by which rows are grouped, ordered or partitioned.

use std::borrow::Cow;

use super::compile_all;
use crate::batch::Batch;
use crate::column::Column;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::expr::{Expr, evaluate_all};
use crate::sort_key::{SortKeyEncoder, invert};
use crate::tipb;
use crate::types::FieldType;

/// Expressions whose values make up the key of a row.
pub(super) struct RowKeys {
    pub(super) expressions: Vec<Expr>,
    /// Encoder of each expression, and whether it descends.
    encoders: Vec<(SortKeyEncoder, bool)>,
}

impl RowKeys {
    pub(super) fn ascending(messages: &[tipb::Expr], input: &[FieldType]) -> Result<Self> {
        Self::new(compile_all(messages, input)?, std::iter::repeat(false))
    }

    pub(super) fn ordered(items: &[tipb::ByItem], input: &[FieldType]) -> Result<Self> {
        let messages: Option<Vec<_>> = items.iter().map(|it| it.expr.as_ref()).collect();
        let expressions = compile_all(messages.ok_or(Error::Malformed("plan: no key"))?, input)?;
        Self::new(expressions, items.iter().map(|it| it.desc))
    }

    fn new(expressions: Vec<Expr>, descending: impl Iterator<Item = bool>) -> Result<Self> {
        let encoders = expressions.iter().zip(descending);
        let encoders = encoders.map(|(it, desc)| Ok((SortKeyEncoder::new(&it.field_type)?, desc)));
        Ok(Self { encoders: encoders.collect::<Result<_>>()?, expressions })
    }

    /// Appends the key of a row, given the values of the expressions.
    pub(super) fn append(&self, columns: &[Cow<'_, Column>], row: usize, key: &mut Vec<u8>) {
        for (column, (encoder, is_descending)) in columns.iter().zip(&self.encoders) {
            let start = key.len();
            encoder.append(&column.get(row), key);
            if *is_descending {
                invert(&mut key[start..]);
            }
        }
    }
}

/// Splits rows into partitions of adjacent rows with equal keys.
pub(super) struct Partitions {
    keys: RowKeys,
    /// Key and number of the current partition.
    current: (Vec<u8>, u64),
}

impl Partitions {
    pub(super) fn new(keys: RowKeys) -> Self {
        Self { keys, current: (Vec::new(), 0) }
    }

    /// Returns false if all rows are in one partition.
    pub(super) fn has_keys(&self) -> bool {
        !self.keys.expressions.is_empty()
    }

    /// Returns the number of the partition of each row. They ascend from batch to batch.
    pub(super) fn number(&mut self, batch: &Batch, context: &mut Context) -> Result<Vec<u64>> {
        let columns = evaluate_all(&self.keys.expressions, batch, context)?;
        let (current, number) = &mut self.current;
        let mut key = Vec::new();
        let numbers = (0..batch.rows()).map(|row| {
            key.clear();
            self.keys.append(&columns, row, &mut key);
            *number += u64::from(key != *current);
            std::mem::swap(current, &mut key);
            *number
        });
        Ok(numbers.collect())
    }
}
