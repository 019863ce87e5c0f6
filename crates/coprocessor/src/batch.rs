//! Rows on their way from one executor to the next.

use std::cell::OnceCell;
use std::rc::Rc;

use crate::codec::PairDecoder;
use crate::column::{Column, retain};
use crate::error::{Error, Result};
use crate::scan::Pair;

/// Rows as columns. Those of a scan are decoded when they are first used, so a column that only
/// the result needs is never decoded for rows that a selection drops.
#[derive(Default)]
pub(crate) struct Batch {
    rows: usize,
    columns: Vec<OnceCell<Column>>,
    stored: Option<(Rc<PairDecoder>, Vec<Pair>)>,
}

impl Batch {
    pub(crate) fn from_pairs(decoder: Rc<PairDecoder>, pairs: Vec<Pair>) -> Self {
        let columns = vec![OnceCell::new(); decoder.types.len()];
        Self { rows: pairs.len(), columns, stored: Some((decoder, pairs)) }
    }

    pub(crate) fn from_columns(rows: usize, columns: Vec<Column>) -> Self {
        Self { rows, columns: columns.into_iter().map(OnceCell::from).collect(), stored: None }
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    /// Returns the pairs from which the rows are decoded; `None` for computed rows.
    pub(crate) fn stored(&self) -> Option<(&PairDecoder, &[Pair])> {
        self.stored.as_ref().map(|(decoder, pairs)| (&**decoder, &pairs[..]))
    }

    pub(crate) fn column(&self, position: usize) -> Result<&Column> {
        let missing = || Error::Malformed("plan: no such column");
        let cell = self.columns.get(position).ok_or_else(missing)?;
        if let Some(column) = cell.get() {
            return Ok(column);
        }
        let (decoder, pairs) = self.stored.as_ref().ok_or_else(missing)?;
        let column = decoder.decode(position, pairs)?;
        Ok(cell.get_or_init(|| column))
    }

    pub(crate) fn all_columns(&self) -> Result<Vec<&Column>> {
        (0..self.columns.len()).map(|position| self.column(position)).collect()
    }

    /// Keeps the marked rows.
    pub(crate) fn retain(&mut self, kept: &[bool]) {
        self.rows = kept.iter().filter(|it| **it).count();
        if self.rows < kept.len() {
            for column in self.columns.iter_mut().filter_map(OnceCell::get_mut) {
                column.retain(kept);
            }
            if let Some((_, pairs)) = &mut self.stored {
                retain(pairs, kept);
            }
        }
    }
}
