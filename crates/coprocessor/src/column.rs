//! Values, and columns of them.

use bytes::Bytes;

use crate::decimal::Decimal;
use crate::error::{Error, Result};
use crate::types::Storage;

/// Single value. Its meaning depends on its [`FieldType`](crate::types::FieldType).
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    Int(i64),
    Real(f64),
    Decimal(Decimal),
    Bytes(Bytes),
}

/// Values of one type. A column with a single value stands for that value in every row.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Column {
    Int(Vec<Option<i64>>),
    Real(Vec<Option<f64>>),
    Decimal(Vec<Option<Decimal>>),
    Bytes(Vec<Option<Bytes>>),
}

/// Evaluates an expression on the vector of a column, whatever its type.
macro_rules! with_values {
    ($column:expr, $values:ident => $body:expr) => {
        match $column {
            Column::Int($values) => $body,
            Column::Real($values) => $body,
            Column::Decimal($values) => $body,
            Column::Bytes($values) => $body,
        }
    };
}

/// Type of the values of a column.
pub(crate) trait Element: Clone + 'static {
    fn values(column: &Column) -> Result<Values<'_, Self>>;
    fn column(values: Vec<Option<Self>>) -> Column;
    fn value(self) -> Value;
}

macro_rules! elements {
    ($($type:ty => $variant:ident),*) => {$(
        impl Element for $type {
            fn values(column: &Column) -> Result<Values<'_, Self>> {
                match column {
                    Column::$variant(values) => Ok(Values(values)),
                    _ => Err(Error::Malformed("argument: it has another type than its function")),
                }
            }

            fn column(values: Vec<Option<Self>>) -> Column {
                Column::$variant(values)
            }

            fn value(self) -> Value {
                Value::$variant(self)
            }
        }
    )*};
}

elements!(i64 => Int, f64 => Real, Decimal => Decimal, Bytes => Bytes);

/// Values of a column with a known type.
pub(crate) struct Values<'a, T>(&'a [Option<T>]);

impl<'a, T> Values<'a, T> {
    pub(crate) fn get(&self, row: usize) -> Option<&'a T> {
        self.0.get(row).or(self.0.first())?.as_ref()
    }

    /// Returns true if one value stands for all rows.
    pub(crate) fn is_single(&self) -> bool {
        self.0.len() == 1
    }
}

impl Value {
    /// Returns the approximate memory of the value.
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + if let Self::Bytes(bytes) = self { bytes.len() } else { 0 }
    }

    /// Returns a value that does not keep the block of its row in memory.
    pub(crate) fn detached(self) -> Self {
        match self {
            Self::Bytes(bytes) => Self::Bytes(Bytes::copy_from_slice(&bytes)),
            other => other,
        }
    }
}

impl Column {
    pub(crate) fn with_capacity(storage: Storage, rows: usize) -> Self {
        match storage {
            Storage::Int => Self::Int(Vec::with_capacity(rows)),
            Storage::Real => Self::Real(Vec::with_capacity(rows)),
            Storage::Decimal => Self::Decimal(Vec::with_capacity(rows)),
            Storage::Bytes => Self::Bytes(Vec::with_capacity(rows)),
        }
    }

    /// Collects values, which have to be of this storage.
    pub(crate) fn collect(
        storage: Storage,
        values: impl Iterator<Item = Result<Value>>,
    ) -> Result<Self> {
        let mut column = Self::with_capacity(storage, values.size_hint().0);
        for value in values {
            match (&mut column, value?) {
                (Self::Int(values), Value::Int(it)) => values.push(Some(it)),
                (Self::Real(values), Value::Real(it)) => values.push(Some(it)),
                (Self::Decimal(values), Value::Decimal(it)) => values.push(Some(it)),
                (Self::Bytes(values), Value::Bytes(it)) => values.push(Some(it)),
                (column, Value::Null) => with_values!(column, values => values.push(None)),
                _ => return Err(Error::Malformed("value: it has another type than its column")),
            }
        }
        Ok(column)
    }

    pub(crate) fn get(&self, row: usize) -> Value {
        fn value<T: Element>(values: &[Option<T>], row: usize) -> Value {
            Values(values).get(row).cloned().map_or(Value::Null, T::value)
        }
        with_values!(self, values => value(values, row))
    }

    pub(crate) fn is_null(&self, row: usize) -> bool {
        with_values!(self, values => Values(values).get(row).is_none())
    }

    /// Returns whether a number is other than zero; `None` for `NULL`.
    pub(crate) fn truth(&self, row: usize) -> Option<bool> {
        match self {
            Self::Int(values) => Values(values).get(row).map(|it| *it != 0),
            Self::Real(values) => Values(values).get(row).map(|it| *it != 0.0),
            Self::Decimal(values) => Values(values).get(row).map(|it| !it.is_zero()),
            Self::Bytes(_) => None,
        }
    }

    /// Keeps the marked rows.
    pub(crate) fn retain(&mut self, kept: &[bool]) {
        with_values!(self, values => if values.len() == kept.len() { retain(values, kept) })
    }
}

/// Keeps the marked items.
pub(crate) fn retain<T>(items: &mut Vec<T>, kept: &[bool]) {
    let mut kept = kept.iter();
    items.retain(|_| kept.next() == Some(&true));
}
