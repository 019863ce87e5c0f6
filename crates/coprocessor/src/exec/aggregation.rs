//! Partial aggregation. TiDB merges the results of all regions.
//!
//! Groups leave in the order of their first rows. So this is the stream aggregation, too.

use std::borrow::Cow;
use std::cmp::Ordering;

use kiva_base::map::{SeededMap, with_seed};
use prost::Message;

use super::compile_all;
use super::keys::RowKeys;
use crate::batch::Batch;
use crate::column::{Column, Value};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::expr::{EvalType, Expr, evaluate_all};
use crate::limits::COLUMNS_MAX;
use crate::sort_key::SortKeyEncoder;
use crate::tipb::{self, ExprType};
use crate::types::{FieldType, SqlType, narrow, widen};

/// Groups with their aggregates.
pub(super) struct Aggregation {
    group_by: RowKeys,
    /// Numbers of the groups by their sort keys.
    groups: SeededMap<Vec<u8>, usize>,
    /// Values of each expression of `group_by`, by group.
    group_values: Vec<Vec<Value>>,
    aggregates: Vec<Aggregate>,
    pub(super) size: usize,
}

/// One column of results.
struct Aggregate {
    function: Function,
    /// Only `COUNT` has more than one.
    arguments: Vec<Expr>,
    result: FieldType,
    /// Result of each group so far.
    values: Vec<Value>,
}

#[derive(Clone, Copy)]
enum Function {
    Count,
    Sum,
    /// `MIN` or `MAX`: takes a value that compares like this to the result so far. Enums and sets
    /// compare by their names here, and by their numbers everywhere else.
    Extreme(Ordering, SortKeyEncoder),
    First,
    /// Operator with its neutral element.
    Bits(fn(i64, i64) -> i64, i64),
}

impl Aggregation {
    /// Compiles an aggregation, and replaces the types of its input by those of its output: the
    /// aggregates, and then the groups.
    pub(super) fn compile(
        message: &tipb::Aggregation,
        types: &mut Vec<FieldType>,
        seed: u64,
    ) -> Result<Self> {
        if message.agg_func.len() > COLUMNS_MAX {
            return Err(Error::Malformed("plan: too many aggregates"));
        }
        let group_by = RowKeys::ascending(&message.group_by, types)?;
        let mut aggregates = Vec::new();
        for function in &message.agg_func {
            // The partial result of `AVG` is a count and a sum.
            let kinds = if function.tp == ExprType::Avg as i32 {
                &[ExprType::Count as i32, ExprType::Sum as i32][..]
            } else {
                &[function.tp]
            };
            for kind in kinds {
                aggregates.push(Aggregate::compile(*kind, function, types)?);
            }
        }
        let group_types = group_by.expressions.iter().map(|it| &it.field_type);
        *types = aggregates.iter().map(|it| &it.result).chain(group_types).cloned().collect();
        Ok(Self {
            groups: with_seed(seed),
            group_values: vec![Vec::new(); group_by.expressions.len()],
            group_by,
            aggregates,
            size: 0,
        })
    }

    pub(super) fn add(&mut self, batch: &Batch, context: &mut Context) -> Result<()> {
        let columns = evaluate_all(&self.group_by.expressions, batch, context)?;
        let mut key = Vec::new();
        let mut groups = Vec::with_capacity(batch.rows());
        // Without `GROUP BY` the first row finds the group of all.
        for row in 0..if columns.is_empty() { 1 } else { batch.rows() } {
            key.clear();
            self.group_by.append(&columns, row, &mut key);
            let group = self.groups.get(&key).copied().unwrap_or(self.groups.len());
            if group == self.groups.len() {
                self.groups.insert(key.clone(), group);
                self.size += key.len() + size_of::<(Vec<u8>, usize)>();
                for (values, column) in self.group_values.iter_mut().zip(&columns) {
                    let value = column.get(row).detached();
                    self.size += value.size();
                    values.push(value);
                }
            }
            groups.push(group);
        }
        groups.resize(batch.rows(), 0);
        for aggregate in &mut self.aggregates {
            self.size += aggregate.add(batch, &groups, context)?;
        }
        Ok(())
    }

    /// Returns no row without input, also if there is no `GROUP BY`.
    pub(super) fn finish(&mut self) -> Result<Batch> {
        let results = self.aggregates.iter_mut().map(|it| (&it.result, &mut it.values));
        let groups = self.group_by.expressions.iter().map(|it| &it.field_type);
        let groups = groups.zip(&mut self.group_values);
        let columns = results.chain(groups).map(|(field_type, values)| {
            Column::collect(field_type.storage(), std::mem::take(values).into_iter().map(Ok))
        });
        Ok(Batch::from_columns(self.groups.len(), columns.collect::<Result<_>>()?))
    }
}

impl Aggregate {
    fn compile(number: i32, message: &tipb::Expr, input: &[FieldType]) -> Result<Self> {
        let children = message.children.iter().map(|child| Ok(Message::decode(child.clone())?));
        let children: Vec<tipb::Expr> = children.collect::<Result<_>>()?;
        let mut arguments = compile_all(&children, input)?;
        let kind = ExprType::from_number(number);
        let has_too_many = arguments.len() > 1 && kind != Some(ExprType::Count);
        if message.has_distinct || arguments.is_empty() || has_too_many {
            return Err(Error::Unsupported(format!("these arguments of the aggregate {number}")));
        }
        let declared = message.field_type.as_ref().map(FieldType::decode).transpose()?;
        let mut result = declared.unwrap_or_else(|| arguments[0].field_type.clone());
        let function = match kind {
            Some(ExprType::Count) => {
                result = FieldType::new(SqlType::Int);
                return Ok(Self {
                    function: Function::Count,
                    arguments,
                    result,
                    values: Vec::new(),
                });
            }
            Some(ExprType::Sum | ExprType::SumInt) => Function::Sum,
            Some(ExprType::Min | ExprType::Max) => {
                let sql = if result.has_names() { SqlType::Text } else { result.sql };
                let encoder = SortKeyEncoder::new(&FieldType { sql, ..result.clone() })?;
                Function::Extreme(
                    if kind == Some(ExprType::Min) { Ordering::Less } else { Ordering::Greater },
                    encoder,
                )
            }
            Some(ExprType::First) => Function::First,
            Some(ExprType::Agg_BitAnd) => Function::Bits(|left, right| left & right, -1),
            Some(ExprType::Agg_BitOr) => Function::Bits(|left, right| left | right, 0),
            Some(ExprType::Agg_BitXor) => Function::Bits(|left, right| left ^ right, 0),
            _ => return Err(Error::Unsupported(format!("the aggregate {number}"))),
        };
        if arguments[0].field_type.sql != result.sql {
            let converted = arguments.remove(0).into_type(EvalType::of(&result))?;
            arguments.push(converted);
        }
        Ok(Self { function, arguments, result, values: Vec::new() })
    }

    /// Adds rows to their groups, and returns the growth of the memory.
    fn add(&mut self, batch: &Batch, groups: &[usize], context: &mut Context) -> Result<usize> {
        let columns = evaluate_all(&self.arguments, batch, context)?;
        let mut values = std::mem::take(&mut self.values);
        let mut growth = 0;
        for (row, group) in groups.iter().copied().enumerate() {
            if group == values.len() {
                values.push(match self.function {
                    Function::Count => Value::Int(0),
                    Function::Bits(_, neutral) => Value::Int(neutral),
                    Function::First => columns[0].get(row).detached(),
                    Function::Sum | Function::Extreme(..) => Value::Null,
                });
                growth += values[group].size();
            }
            if !columns.iter().any(|column| column.is_null(row)) {
                growth += self.update(&mut values[group], &columns, row)?;
            }
        }
        self.values = values;
        Ok(growth)
    }

    /// Adds a row without `NULL` to a result, and returns the growth of the memory.
    fn update(&self, so_far: &mut Value, columns: &[Cow<'_, Column>], row: usize) -> Result<usize> {
        match (self.function, so_far) {
            (Function::Count, Value::Int(count)) => *count += 1,
            (Function::Sum, sum) => add(sum, columns[0].get(row), self.result.is_unsigned)?,
            (Function::Bits(operator, _), Value::Int(bits)) => {
                if let Value::Int(more) = columns[0].get(row) {
                    *bits = operator(*bits, more);
                }
            }
            (Function::Extreme(better, encoder), best) => {
                let value = columns[0].get(row);
                let name = |number| Value::Bytes(self.arguments[0].field_type.bytes_of(number));
                let order = match (&value, &*best) {
                    (_, Value::Null) => better,
                    (Value::Int(new), Value::Int(old)) if self.result.has_names() => {
                        encoder.compare(&name(*new), &name(*old))
                    }
                    (new, old) => encoder.compare(new, old),
                };
                if order == better {
                    let before = std::mem::replace(best, value.detached());
                    return Ok(best.size().saturating_sub(before.size()));
                }
            }
            _ => {}
        }
        Ok(0)
    }
}

fn add(sum: &mut Value, more: Value, is_unsigned: bool) -> Result<()> {
    let overflow = |name| Error::out_of_range(name, "sum");
    match (sum, more) {
        (Value::Decimal(sum), Value::Decimal(more)) => {
            *sum = sum.add(&more).ok_or_else(|| overflow("DECIMAL"))?;
        }
        (Value::Real(sum), Value::Real(more)) => {
            *sum =
                Some(*sum + more).filter(|it| it.is_finite()).ok_or_else(|| overflow("DOUBLE"))?;
        }
        (Value::Int(sum), Value::Int(more)) => {
            let total = widen(*sum, is_unsigned) + widen(more, is_unsigned);
            *sum = narrow(total, is_unsigned).ok_or_else(|| overflow("BIGINT"))?;
        }
        (sum, first) => *sum = first,
    }
    Ok(())
}
