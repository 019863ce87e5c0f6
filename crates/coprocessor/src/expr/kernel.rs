//! Loops that apply a function of single values to columns.

use std::borrow::Cow;

use super::{EvalType, Expr};
use crate::column::{Column, Element};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::types::FieldType;

/// Function of the columns of its arguments, which have so many rows.
pub(super) type Kernel = Box<dyn Fn(&[Cow<'_, Column>], usize, &mut Context) -> Result<Column>>;

/// Call that is being compiled.
pub(super) struct Call<'a> {
    pub(super) arguments: Vec<Expr>,
    pub(super) result: FieldType,
    pub(super) metadata: &'a [u8],
}

const WRONG_COUNT: Error = Error::Malformed("plan: wrong number of arguments");

impl Call<'_> {
    /// Converts exactly so many arguments, and returns their types.
    pub(super) fn expect<const N: usize>(
        &mut self,
        wanted: [EvalType; N],
    ) -> Result<[FieldType; N]> {
        self.require(self.arguments.len() == N)?;
        self.convert(|position, argument| argument.into_type(wanted[position]))?;
        Ok(std::array::from_fn(|position| self.arguments[position].field_type.clone()))
    }

    /// Converts one or more arguments to the same type.
    pub(super) fn expect_all(&mut self, wanted: EvalType) -> Result<()> {
        self.require(!self.arguments.is_empty())?;
        self.convert(|_, argument| argument.into_type(wanted))
    }

    /// Converts exactly so many arguments to conditions.
    pub(super) fn expect_conditions(&mut self, count: usize) -> Result<()> {
        self.require(self.arguments.len() == count)?;
        self.convert(|_, argument| argument.into_condition())
    }

    /// Fails unless the number of arguments is right.
    pub(super) fn require(&self, is_right: bool) -> Result<()> {
        if is_right { Ok(()) } else { Err(WRONG_COUNT) }
    }

    pub(super) fn convert(&mut self, convert: impl Fn(usize, Expr) -> Result<Expr>) -> Result<()> {
        let arguments = self.arguments.drain(..).enumerate();
        self.arguments = arguments.map(|(at, it)| convert(at, it)).collect::<Result<_>>()?;
        Ok(())
    }
}

/// Computes each row from the columns.
pub(super) fn per_row<R: Element>(
    function: impl Fn(&[Cow<'_, Column>], usize, &mut Context) -> Result<Option<R>> + 'static,
) -> Kernel {
    Box::new(move |columns, rows, context| collect(rows, |row| function(columns, row, context)))
}

/// Applies a function to the values that are not `NULL`.
pub(super) fn unary<A: Element, R: Element>(
    function: impl Fn(&A, &mut Context) -> Result<Option<R>> + 'static,
) -> Kernel {
    Box::new(move |columns, rows, context| {
        let values = A::values(&columns[0])?;
        collect(rows, |row| values.get(row).map_or(Ok(None), |value| function(value, context)))
    })
}

/// Like [`unary`], for a function that always has a result.
pub(super) fn total<A: Element, R: Element>(function: impl Fn(&A) -> R + 'static) -> Kernel {
    unary(move |value, _| Ok(Some(function(value))))
}

/// Applies a function to the rows in which neither value is `NULL`.
pub(super) fn binary<A: Element, R: Element>(
    function: impl Fn(&A, &A, &mut Context) -> Result<Option<R>> + 'static,
) -> Kernel {
    Box::new(move |columns, rows, context| {
        let left = A::values(&columns[0])?;
        let right = A::values(&columns[1])?;
        collect(rows, |row| match (left.get(row), right.get(row)) {
            (Some(left), Some(right)) => function(left, right, context),
            _ => Ok(None),
        })
    })
}

/// Applies a function to the result of another.
pub(super) fn chain(first: Kernel, second: Kernel) -> Kernel {
    Box::new(move |columns, rows, context| {
        second(&[Cow::Owned(first(columns, rows, context)?)], rows, context)
    })
}

pub(super) fn collect<R: Element>(
    rows: usize,
    mut value: impl FnMut(usize) -> Result<Option<R>>,
) -> Result<Column> {
    let mut values = Vec::with_capacity(rows);
    for row in 0..rows {
        values.push(value(row)?);
    }
    Ok(R::column(values))
}
