//! Loops for functions with arguments of several types, and for those that build strings.

use std::borrow::Cow;

use bytes::Bytes;

use super::EvalType;
use super::kernel::{Call, Kernel, per_row};
use crate::column::{Column, Element};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::limits::MEMORY_MAX;

/// Arguments of a function in one row.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    columns: &'a [Cow<'a, Column>],
    row: usize,
}

impl<'a> Row<'a> {
    pub(super) fn new(columns: &'a [Cow<'a, Column>], row: usize) -> Self {
        Self { columns, row }
    }

    pub(super) fn count(self) -> usize {
        self.columns.len()
    }

    pub(super) fn has_null(self) -> bool {
        self.columns.iter().any(|column| column.is_null(self.row))
    }

    /// Returns an argument; `None` if it is `NULL` or absent.
    pub(super) fn get<T: Element>(self, position: usize) -> Result<Option<&'a T>> {
        self.columns.get(position).map_or(Ok(None), |it| Ok(T::values(it)?.get(self.row)))
    }

    /// Returns a string argument, which is empty if it is `NULL` or absent.
    pub(super) fn text(self, position: usize) -> Result<&'a Bytes> {
        static EMPTY: Bytes = Bytes::new();
        Ok(self.get(position)?.unwrap_or(&EMPTY))
    }

    pub(super) fn int_or(self, position: usize, default: i64) -> Result<i64> {
        Ok(self.get(position)?.copied().unwrap_or(default))
    }
}

impl Call<'_> {
    /// Converts the arguments, of which only the first `required` have to be present.
    pub(super) fn expect_at_least(&mut self, required: usize, wanted: &[EvalType]) -> Result<()> {
        self.require((required..=wanted.len()).contains(&self.arguments.len()))?;
        self.convert(|position, argument| argument.into_type(wanted[position]))
    }
}

/// Applies a function to all rows.
pub(super) fn nullable<R: Element>(
    function: impl Fn(Row<'_>, &mut Context) -> Result<Option<R>> + 'static,
) -> Kernel {
    per_row(move |columns, row, context| function(Row { columns, row }, context))
}

/// Applies a function to the rows without `NULL`.
pub(super) fn strict<R: Element>(
    function: impl Fn(Row<'_>, &mut Context) -> Result<Option<R>> + 'static,
) -> Kernel {
    nullable(move |row, context| if row.has_null() { Ok(None) } else { function(row, context) })
}

/// Buffer for the strings of all rows of a batch. It never exceeds [`MEMORY_MAX`].
#[derive(Default)]
pub(super) struct StringWriter(Vec<u8>);

impl StringWriter {
    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.reserve(bytes.len())?;
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn write_character(&mut self, character: char) -> Result<()> {
        self.write(character.encode_utf8(&mut [0; 4]).as_bytes())
    }

    /// Appends zeros, and returns them to be overwritten.
    pub(super) fn grow(&mut self, size: usize) -> Result<&mut [u8]> {
        self.reserve(size)?;
        let start = self.0.len();
        self.0.resize(start + size, 0);
        Ok(&mut self.0[start..])
    }

    /// Writes two of these digits for each byte.
    pub(super) fn write_hex(&mut self, bytes: &[u8], digits: &[u8; 16]) -> Result<()> {
        for (pair, byte) in self.grow(2 * bytes.len())?.as_chunks_mut().0.iter_mut().zip(bytes) {
            *pair = [byte >> 4, byte & 15].map(|half| digits[usize::from(half)]);
        }
        Ok(())
    }

    fn reserve(&mut self, size: usize) -> Result<()> {
        if size > MEMORY_MAX - self.0.len() {
            return Err(Error::TooLarge { what: "result of a function", limit: MEMORY_MAX });
        }
        self.0.reserve(size);
        Ok(())
    }
}

/// Builds a string for each row. The function returns `None` for `NULL`.
pub(super) fn build_nullable(
    write: impl Fn(Row<'_>, &mut StringWriter, &mut Context) -> Result<Option<()>> + 'static,
) -> Kernel {
    Box::new(move |columns, rows, context| {
        let mut writer = StringWriter::default();
        let mut ranges = Vec::with_capacity(rows);
        for row in 0..rows {
            let start = writer.0.len();
            let written = write(Row { columns, row }, &mut writer, context)?;
            ranges.push(written.map(|()| start..writer.0.len()));
        }
        let all = Bytes::from(writer.0);
        Ok(Column::Bytes(ranges.into_iter().map(|it| it.map(|range| all.slice(range))).collect()))
    })
}

/// Builds a string for each row without `NULL`.
pub(super) fn build(write: impl Fn(Row<'_>, &mut StringWriter) -> Result<()> + 'static) -> Kernel {
    build_nullable(move |row, out, _| (!row.has_null()).then(|| write(row, out)).transpose())
}
