//! Functions that choose one of their arguments.

use std::borrow::Cow;

use super::EvalType;
use super::kernel::{Call, Kernel};
use crate::column::{Column, Value};
use crate::error::Result;

/// Rule by which a function skips arguments.
#[derive(Clone, Copy)]
pub(super) enum ShortCircuit {
    And,
    Or,
    Coalesce,
    Case,
    /// `ELT`.
    Element,
}

impl ShortCircuit {
    /// Returns the position of the argument that is needed after one with this single value.
    pub(super) fn next(self, position: usize, value: &Column) -> usize {
        let is_decided = match self {
            Self::And => value.truth(0) == Some(false),
            Self::Or => value.truth(0) == Some(true),
            Self::Coalesce => !value.is_null(0),
            Self::Case if position % 2 == 1 => true,
            Self::Case if value.truth(0) == Some(true) => false,
            Self::Case => return position + 2,
            Self::Element => match value.get(0) {
                Value::Int(chosen @ 1..) if position == 0 => return chosen as usize,
                _ => true,
            },
        };
        if is_decided { usize::MAX } else { position + 1 }
    }
}

/// `COALESCE` and `IFNULL`.
pub(super) fn coalesce(call: &mut Call<'_>, of: EvalType) -> Result<Kernel> {
    call.expect_all(of)?;
    Ok(choose(of, |columns, row| columns.iter().position(|column| !column.is_null(row))))
}

/// `CASE` and `IF`: pairs of a condition and its result, and then perhaps a default.
pub(super) fn case(call: &mut Call<'_>, of: EvalType) -> Result<Kernel> {
    let count = call.arguments.len();
    call.convert(|position, argument| {
        if position % 2 == 0 && position + 1 < count {
            argument.into_condition()
        } else {
            argument.into_type(of)
        }
    })?;
    Ok(choose(of, move |columns, row| {
        let chosen = columns.chunks_exact(2).position(|pair| pair[0].truth(row) == Some(true));
        chosen.map(|pair| 2 * pair + 1).or_else(|| (count % 2 == 1).then(|| count - 1))
    }))
}

fn choose(
    of: EvalType,
    pick: impl Fn(&[Cow<'_, Column>], usize) -> Option<usize> + 'static,
) -> Kernel {
    let storage = of.plain_type().storage();
    Box::new(move |columns, rows, _| {
        let value = |row| pick(columns, row).map_or(Value::Null, |chosen| columns[chosen].get(row));
        Column::collect(storage, (0..rows).map(value).map(Ok))
    })
}
