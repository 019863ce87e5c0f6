//! Comparisons and `IN`.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::EvalType;
use super::kernel::{Call, Kernel, binary, collect};
use crate::column::{Element, Value};
use crate::decimal::Decimal;
use crate::error::Result;
use crate::json::{Json, order};
use crate::sort_key::SortKeyEncoder;
use crate::types::{FieldType, widen};
use crate::vector::Vector;

pub(super) fn compare(
    call: &mut Call<'_>,
    of: EvalType,
    test: fn(Ordering) -> bool,
) -> Result<Kernel> {
    fn by<T: Element>(
        test: fn(Ordering) -> bool,
        order: impl Fn(&T, &T) -> Ordering + 'static,
    ) -> Kernel {
        binary(move |left, right, _| Ok(Some(i64::from(test(order(left, right))))))
    }
    let [is_left_unsigned, is_right_unsigned] = call.expect([of; 2])?.map(|it| it.is_unsigned);
    Ok(match of {
        EvalType::Int | EvalType::Time | EvalType::Duration => {
            by(test, move |left: &i64, right| {
                widen(*left, is_left_unsigned).cmp(&widen(*right, is_right_unsigned))
            })
        }
        EvalType::Real => by(test, |left: &f64, right| (left + 0.0).total_cmp(&(right + 0.0))),
        EvalType::Decimal => by(test, Decimal::cmp),
        EvalType::String => {
            let collation = call.result.collation()?;
            by(test, move |left: &Bytes, right| collation.compare_operands(left, right))
        }
        EvalType::Json => binary(move |left: &Bytes, right, _| {
            Ok(Some(i64::from(test(order::compare(Json::decode(left)?, Json::decode(right)?)?))))
        }),
        EvalType::Vector => binary(move |left: &Bytes, right, _| {
            Ok(Some(i64::from(test(Vector::decode(left)?.compare(Vector::decode(right)?)))))
        }),
    })
}

/// `<=>`: never `NULL`, and true for two of them.
pub(super) fn null_safe_equal(call: &mut Call<'_>, of: EvalType) -> Result<Kernel> {
    let equal = compare(call, of, Ordering::is_eq)?;
    Ok(Box::new(move |columns, rows, context| {
        let equal = equal(columns, rows, context)?;
        let are_null = |row| columns.iter().all(|column| column.is_null(row));
        collect(rows, |row| Ok(Some(i64::from(equal.truth(row).unwrap_or_else(|| are_null(row))))))
    }))
}

/// `IN`: true on a match; otherwise `NULL` if any value is. Constants are put in a set once.
pub(super) fn is_in(call: &mut Call<'_>, of: EvalType) -> Result<Kernel> {
    call.expect_all(of)?;
    let mut constants = BTreeSet::new();
    let mut has_null = false;
    let mut encoders = Vec::new();
    for argument in std::mem::take(&mut call.arguments) {
        let collation_id = call.result.collation_id;
        let encoder =
            SortKeyEncoder::new(&FieldType { collation_id, ..argument.field_type.clone() })?;
        match argument.as_constant().filter(|_| !encoders.is_empty()) {
            Some(Value::Null) => has_null = true,
            Some(value) => {
                let mut key = Vec::new();
                encoder.append(&value, &mut key);
                constants.insert(key);
            }
            None => {
                encoders.push(encoder);
                call.arguments.push(argument);
            }
        }
    }
    Ok(Box::new(move |columns, rows, _| {
        let mut wanted = Vec::new();
        let mut key = Vec::new();
        collect(rows, |row| {
            if columns[0].is_null(row) {
                return Ok(None);
            }
            wanted.clear();
            encoders[0].append(&columns[0].get(row), &mut wanted);
            let is_found = constants.contains(&wanted)
                || columns.iter().zip(&encoders).skip(1).any(|(column, encoder)| {
                    key.clear();
                    encoder.append(&column.get(row), &mut key);
                    key == wanted
                });
            let has_null = has_null || columns.iter().any(|column| column.is_null(row));
            Ok((is_found || !has_null).then_some(i64::from(is_found)))
        })
    }))
}
