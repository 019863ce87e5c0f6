//! Expressions, evaluated for a whole batch at a time.
//!
//! A function is compiled to a [`Kernel`](kernel::Kernel): a loop over the columns of its
//! arguments. Unless a function says otherwise, a `NULL` argument makes its result `NULL`.
//!
//! All arguments are evaluated for all rows, also those that `IF` or `AND` would not need. If that
//! raises an error or a warning, the batch is evaluated again row by row, without those arguments.
//! So `IF(JSON_VALID(s), JSON_TYPE(s), NULL)` never fails, as in TiDB.

mod arithmetic;
mod cast;
mod chain;
mod compare;
mod control;
mod date;
mod hash;
mod json;
mod kernel;
mod like;
mod logic;
mod math;
mod regexp;
mod row;
mod signature;
mod string;
#[cfg(test)]
mod tests;
mod uuid;
mod vector;

use std::borrow::Cow;

use bytes::Bytes;
use prost::Message;

use crate::batch::Batch;
use crate::codec::datum;
use crate::column::{Column, Value};
use crate::context::Context;
use crate::decimal::{Decimal, SCALE_MAX};
use crate::error::{Error, Result};
use crate::limits::{EXPRESSION_DEPTH_MAX, MEMORY_MAX};
use crate::tipb::{self, ExprType, ScalarFuncSig};
use crate::types::{FieldType, SqlType, Storage};
use control::ShortCircuit;
use kernel::{Call, Kernel, unary};

/// Compiled expression.
pub(crate) struct Expr {
    pub(crate) field_type: FieldType,
    node: Node,
}

enum Node {
    Constant(Column),
    Column(usize),
    Function(Kernel, Vec<Expr>),
    /// Function that does not need all its arguments in every row.
    Conditional(Kernel, Vec<Expr>, ShortCircuit),
}

/// Size of the computed strings that are kept while further ones are computed. Each function
/// bounds only its own result.
#[derive(Clone, Copy, Default)]
struct HeldBytes(usize);

impl HeldBytes {
    fn add<'a>(&mut self, column: Cow<'a, Column>) -> Result<Cow<'a, Column>> {
        if let Cow::Owned(Column::Bytes(values)) = &column {
            self.0 += values.iter().flatten().map(Bytes::len).sum::<usize>();
        }
        if self.0 > MEMORY_MAX {
            Err(Error::TooLarge { what: "memory", limit: MEMORY_MAX })
        } else {
            Ok(column)
        }
    }
}

/// Type in which a function expects an argument.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EvalType {
    Int,
    Real,
    Decimal,
    String,
    /// In the zone of the session.
    Time,
    Duration,
    Json,
    Vector,
}

impl EvalType {
    /// Returns the type in which values of a column are computed.
    pub(crate) fn of(field_type: &FieldType) -> Self {
        match field_type.storage() {
            _ if field_type.is_time() => Self::Time,
            _ if field_type.sql == SqlType::Duration => Self::Duration,
            _ if field_type.sql == SqlType::Json => Self::Json,
            _ if field_type.sql == SqlType::Vector => Self::Vector,
            Storage::Int => Self::Int,
            Storage::Real => Self::Real,
            Storage::Decimal => Self::Decimal,
            Storage::Bytes => Self::String,
        }
    }

    fn plain_type(self) -> FieldType {
        FieldType::new(match self {
            Self::Int => SqlType::Int,
            Self::Real => SqlType::Double,
            Self::Decimal => SqlType::Decimal,
            Self::String => SqlType::Text,
            Self::Time => SqlType::DateTime,
            Self::Duration => SqlType::Duration,
            Self::Json => SqlType::Json,
            Self::Vector => SqlType::Vector,
        })
    }
}

impl Expr {
    /// Compiles an expression over columns of these types.
    pub(crate) fn compile(message: &tipb::Expr, input: &[FieldType]) -> Result<Self> {
        Self::compile_at(message, input, 0)
    }

    fn compile_at(message: &tipb::Expr, input: &[FieldType], depth: usize) -> Result<Self> {
        if message.tp != ExprType::ScalarFunc as i32 {
            return Self::leaf(message, input);
        }
        let terms = chain::terms(message)?;
        let depth = depth + terms.as_ref().map_or(1, |terms| chain::depth(terms.len()));
        if depth > EXPRESSION_DEPTH_MAX {
            return Err(Error::Unsupported(format!(
                "functions nested {EXPRESSION_DEPTH_MAX} deep"
            )));
        }
        let mut arguments = Vec::new();
        let mut of_argument = None;
        for child in terms.as_ref().unwrap_or(&message.children) {
            let child: tipb::Expr = Message::decode(child.clone())?;
            of_argument = ScalarFuncSig::from_number(child.sig);
            arguments.push(Self::compile_at(&child, input, depth)?);
        }
        if terms.is_some() {
            return chain::connect(message, arguments);
        }
        let signature = ScalarFuncSig::from_number(message.sig);
        let function = Self::function(message, signature, arguments)?;
        match signature.zip(of_argument) {
            Some((outer, inner)) if signature::is_cast_of_json_time(outer, inner) => {
                function.fuse_casts()
            }
            _ => Ok(function),
        }
    }

    /// Fuses a cast of `TIME` with its argument, a cast of JSON: the digits of each value depend on
    /// its document.
    fn fuse_casts(mut self) -> Result<Self> {
        if let Node::Function(kernel, arguments) = &mut self.node
            && let [Self { node: Node::Function(_, inner), field_type: time }] = &mut arguments[..]
            && matches!(&inner[..], [document] if document.field_type.sql == SqlType::Json)
            && time.sql == SqlType::Duration
        {
            *kernel = json::cast::through_duration(time.clone(), self.field_type.clone())?;
            *arguments = std::mem::take(inner);
        }
        Ok(self)
    }

    fn leaf(message: &tipb::Expr, input: &[FieldType]) -> Result<Self> {
        let declared = message.field_type.as_ref().map(FieldType::decode).transpose()?;
        let kind = ExprType::from_number(message.tp).ok_or_else(|| unsupported(message.tp))?;
        if kind == ExprType::ColumnRef {
            let position = datum::ordered_int(&message.val)? as usize;
            let stored = input.get(position).ok_or(Error::Malformed("plan: no such column"))?;
            let &FieldType { charset, collation_id, .. } = declared.as_ref().unwrap_or(stored);
            let field_type = FieldType { charset, collation_id, ..stored.clone() };
            return Ok(Self { field_type, node: Node::Column(position) });
        }
        let (value, sql) = constant(kind, &message.val)?;
        // The value decides: TiDB leaves some constants with the type that they had before folding.
        let own = FieldType::new(sql);
        let fits = |it: &FieldType| value == Value::Null || EvalType::of(it) == EvalType::of(&own);
        let mut field_type = declared.filter(fits).unwrap_or(own);
        field_type.is_unsigned |= matches!(kind, ExprType::Uint64 | ExprType::MysqlBit);
        let value = match (value, field_type.scale) {
            (Value::Decimal(it), Some(scale)) => Value::Decimal(it.padded(scale.min(SCALE_MAX))),
            (other, _) => other,
        };
        Self::constant(field_type, value)
    }

    fn constant(field_type: FieldType, value: Value) -> Result<Self> {
        let column = Column::collect(field_type.storage(), [Ok(value)].into_iter())?;
        Ok(Self { field_type, node: Node::Constant(column) })
    }

    fn function(
        message: &tipb::Expr,
        signature: Option<ScalarFuncSig>,
        arguments: Vec<Self>,
    ) -> Result<Self> {
        let declared = message.field_type.as_ref().ok_or(Error::Malformed("plan: no type"))?;
        let mut call =
            Call { arguments, result: FieldType::decode(declared)?, metadata: &message.val };
        let signature = signature.ok_or_else(|| signature::unsupported(message.sig))?;
        let kernel = signature::compile(signature, &mut call)?;
        let Call { arguments, result: field_type, .. } = call;
        let node = match signature::short_circuit(signature) {
            Some(rule) => Node::Conditional(kernel, arguments, rule),
            None => Node::Function(kernel, arguments),
        };
        let function = Self { field_type, node };
        Ok(match function.field_type.sql {
            SqlType::Timestamp => function.then(
                SqlType::Timestamp,
                unary(|it: &i64, context| context.zone.to_utc(*it).map(Some)),
            ),
            _ => function,
        })
    }

    /// Applies a function whose result differs in its type only by `sql`.
    fn then(self, sql: SqlType, kernel: Kernel) -> Self {
        let field_type = FieldType { sql, ..self.field_type.clone() };
        Self { field_type, node: Node::Function(kernel, vec![self]) }
    }

    /// Converts the values where TiDB sends no cast: for `NULL`, timestamps, enums, sets and bits,
    /// and the arguments of aggregates.
    pub(crate) fn into_type(self, wanted: EvalType) -> Result<Self> {
        let own = self.field_type.clone();
        match (own.sql, wanted) {
            _ if self.as_constant() == Some(Value::Null) => {
                Self::constant(wanted.plain_type(), Value::Null)
            }
            (SqlType::Timestamp, _) => {
                let to_local = unary(|it: &i64, context| context.zone.to_local(*it).map(Some));
                self.then(SqlType::DateTime, to_local).into_type(wanted)
            }
            (SqlType::Enum | SqlType::Set | SqlType::Bit, EvalType::String) => {
                Ok(self.then(SqlType::Text, unary(move |it: &i64, _| Ok(Some(own.bytes_of(*it))))))
            }
            _ if EvalType::of(&own) == wanted => Ok(self),
            _ => {
                let result = wanted.plain_type();
                let kernel = cast::kernel(&own, &result, false)?;
                Ok(Self { field_type: result, node: Node::Function(kernel, vec![self]) })
            }
        }
    }

    /// Converts the values to numbers, which are true unless they are zero.
    pub(crate) fn into_condition(self) -> Result<Self> {
        match EvalType::of(&self.field_type) {
            EvalType::String => self.into_type(EvalType::Real),
            EvalType::Json => Ok(self.then(SqlType::Int, json::truth())),
            EvalType::Vector => Ok(self.then(SqlType::Int, vector::truth())),
            _ => Ok(self),
        }
    }

    /// Converts the values to the condition of a filter. Unlike a cast, that takes the empty string
    /// for an incorrect number.
    pub(crate) fn into_filter(self) -> Result<Self> {
        let checked = unary(|text: &Bytes, context| {
            if text.trim_ascii().is_empty() {
                context.incorrect("DOUBLE", b"")?;
            }
            Ok(Some(text.clone()))
        });
        match EvalType::of(&self.field_type) {
            EvalType::String => self.then(SqlType::Text, checked).into_condition(),
            _ => self.into_condition(),
        }
    }

    fn as_constant(&self) -> Option<Value> {
        if let Node::Constant(column) = &self.node { Some(column.get(0)) } else { None }
    }

    pub(crate) fn evaluate<'a>(
        &'a self,
        batch: &'a Batch,
        context: &mut Context,
    ) -> Result<Cow<'a, Column>> {
        let warnings = context.warning_count;
        let result = self.evaluate_eagerly(batch, HeldBytes::default(), context);
        if result.is_ok() && context.warning_count == warnings || !self.has_conditional() {
            return result;
        }
        context.keep_warnings(warnings);
        let mut held = HeldBytes::default();
        let values = (0..batch.rows()).map(|row| {
            let column = self.evaluate_row(batch, row, held, context)?;
            Ok(held.add(Cow::Owned(column))?.get(0))
        });
        Column::collect(self.field_type.storage(), values).map(Cow::Owned)
    }

    fn has_conditional(&self) -> bool {
        match &self.node {
            Node::Constant(_) | Node::Column(_) => false,
            Node::Function(_, arguments) => arguments.iter().any(Self::has_conditional),
            Node::Conditional(..) => true,
        }
    }

    fn evaluate_eagerly<'a>(
        &'a self,
        batch: &'a Batch,
        mut held: HeldBytes,
        context: &mut Context,
    ) -> Result<Cow<'a, Column>> {
        match &self.node {
            Node::Constant(column) => Ok(Cow::Borrowed(column)),
            Node::Column(position) => batch.column(*position).map(Cow::Borrowed),
            Node::Function(kernel, arguments) | Node::Conditional(kernel, arguments, _) => {
                let mut columns = Vec::with_capacity(arguments.len());
                for argument in arguments {
                    columns.push(held.add(argument.evaluate_eagerly(batch, held, context)?)?);
                }
                kernel(&columns, batch.rows(), context).map(Cow::Owned)
            }
        }
    }

    /// Returns a column with the value of one row. Arguments that it does not need are `NULL`.
    fn evaluate_row(
        &self,
        batch: &Batch,
        row: usize,
        mut held: HeldBytes,
        context: &mut Context,
    ) -> Result<Column> {
        let (kernel, arguments, rule) = match &self.node {
            Node::Constant(column) => return Ok(column.clone()),
            Node::Column(position) => return self.single(batch.column(*position)?.get(row)),
            Node::Function(kernel, arguments) => (kernel, arguments, None),
            Node::Conditional(kernel, arguments, rule) => (kernel, arguments, Some(rule)),
        };
        let mut columns = Vec::with_capacity(arguments.len());
        let mut needed = 0;
        for (position, argument) in arguments.iter().enumerate() {
            if position < needed {
                columns.push(Cow::Owned(argument.single(Value::Null)?));
                continue;
            }
            let column = argument.evaluate_row(batch, row, held, context)?;
            needed = rule.map_or(0, |rule| rule.next(position, &column));
            columns.push(held.add(Cow::Owned(column))?);
        }
        kernel(&columns, 1, context)
    }

    fn single(&self, value: Value) -> Result<Column> {
        Column::collect(self.field_type.storage(), [Ok(value)].into_iter())
    }
}

pub(crate) fn evaluate_all<'a>(
    expressions: &'a [Expr],
    batch: &'a Batch,
    context: &mut Context,
) -> Result<Vec<Cow<'a, Column>>> {
    let mut columns = Vec::with_capacity(expressions.len());
    let mut held = HeldBytes::default();
    for expression in expressions {
        columns.push(held.add(expression.evaluate(batch, context)?)?);
    }
    Ok(columns)
}

fn constant(kind: ExprType, bytes: &Bytes) -> Result<(Value, SqlType)> {
    let unsigned = || datum::big_endian(bytes).map(|bits| Value::Int(bits.cast_signed()));
    Ok(match kind {
        ExprType::Null => (Value::Null, SqlType::Text),
        ExprType::Int64 => (Value::Int(datum::ordered_int(bytes)?), SqlType::Int),
        ExprType::Uint64 => (unsigned()?, SqlType::Int),
        ExprType::Float32 | ExprType::Float64 => {
            (Value::Real(datum::real(bytes)?), SqlType::Double)
        }
        ExprType::String | ExprType::Bytes => (Value::Bytes(bytes.clone()), SqlType::Text),
        ExprType::MysqlBit => {
            let bits = bytes.iter().fold(0, |bits, byte| bits << 8 | i64::from(*byte));
            (Value::Int(bits), SqlType::Bit)
        }
        ExprType::MysqlDecimal => (Value::Decimal(Decimal::decode(bytes)?.0), SqlType::Decimal),
        ExprType::MysqlDuration => (Value::Int(datum::ordered_int(bytes)?), SqlType::Duration),
        ExprType::MysqlEnum => (unsigned()?, SqlType::Enum),
        ExprType::MysqlTime => (unsigned()?, SqlType::DateTime),
        ExprType::TiDBVectorFloat32 => (Value::Bytes(bytes.clone()), SqlType::Vector),
        other => return Err(unsupported(other as i32)),
    })
}

fn unsupported(number: i32) -> Error {
    Error::Unsupported(format!("expressions of type {number}"))
}
