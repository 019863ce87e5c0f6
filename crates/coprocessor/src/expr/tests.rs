//! Tables of calls and their results, for tests.

use bytes::Bytes;

use super::kernel::Call;
use super::{Expr, evaluate_all, signature};
use crate::batch::Batch;
use crate::charset::Charset;
use crate::column::Value;
use crate::context::Context;
use crate::decimal::Decimal;
use crate::error::{Error, Result};
use crate::json::{self, Json};
use crate::tipb::{DagRequest, ScalarFuncSig};
use crate::types::{FieldType, SqlType};

/// Signature, arguments as SQL literals after `, `, and the result with its warnings or error.
pub(super) type Example = (ScalarFuncSig, &'static str, &'static str);

const TRUNCATION_AS_WARNING: u64 = 2;

pub(super) fn check(examples: &[Example]) {
    check_in("utf8mb4", -46, examples);
}

/// Checks functions whose result is JSON.
pub(super) fn check_json(examples: &[Example]) {
    let print = |value| match value {
        Value::Bytes(document) => Json::decode(&document).unwrap().to_text().unwrap(),
        other => format(other),
    };
    for (signature, arguments, expected) in examples {
        let result = evaluate_as(*signature, arguments, ("utf8mb4", -46), print);
        assert_eq!(result, *expected, "{signature:?} of {arguments}");
    }
}

pub(super) fn check_in(charset: &str, collation_id: i32, examples: &[Example]) {
    for (signature, arguments, expected) in examples {
        let result = evaluate(*signature, arguments, (charset, collation_id));
        assert_eq!(result, *expected, "{signature:?} of {arguments}");
    }
}

pub(super) fn evaluate(signature: ScalarFuncSig, arguments: &str, rules: (&str, i32)) -> String {
    evaluate_as(signature, arguments, rules, format)
}

fn evaluate_as(
    signature: ScalarFuncSig,
    arguments: &str,
    rules: (&str, i32),
    format: fn(Value) -> String,
) -> String {
    let charset = Charset::from_name(rules.0.as_bytes());
    let collation_id = rules.1;
    let of = |sql| FieldType { charset, collation_id, ..FieldType::new(sql) };
    let arguments = arguments.split(", ").filter(|it| !it.is_empty()).map(parse);
    let arguments = arguments.map(|(sql, value)| Expr::constant(of(sql), value).unwrap()).collect();
    let call = Call { arguments, result: of(SqlType::Text), metadata: &[] };
    let plan = DagRequest { flags: TRUNCATION_AS_WARNING, ..Default::default() };
    let mut context = Context::new(&plan);
    match run(signature, call, &mut context) {
        Ok(value) => {
            context.warnings.iter().fold(format(value), |all, it| format!("{all} ({})", it.code))
        }
        Err(Error::Sql { code, message }) => format!("{code}: {message}"),
        Err(other) => other.to_string(),
    }
}

fn run(signature: ScalarFuncSig, mut call: Call<'_>, context: &mut Context) -> Result<Value> {
    let kernel = signature::compile(signature, &mut call)?;
    let batch = Batch::from_columns(1, Vec::new());
    Ok(kernel(&evaluate_all(&call.arguments, &batch, context)?, 1, context)?.get(0))
}

fn parse(literal: &str) -> (SqlType, Value) {
    let text = |bytes: Vec<u8>| (SqlType::Text, Value::Bytes(Bytes::from(bytes)));
    match literal.strip_suffix('\'').and_then(|it| it.split_once('\'')) {
        Some(("x", hex)) => {
            let bytes =
                (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16));
            text(bytes.map(|it| it.unwrap()).collect())
        }
        Some(("json", text)) => {
            (SqlType::Json, Value::Bytes(json::parse(text.as_bytes()).unwrap()))
        }
        Some(("vector", text)) => {
            let elements = text.split_whitespace().map(|it| it.parse::<f32>().unwrap().to_bits());
            let words = [elements.clone().count() as u32].into_iter().chain(elements);
            (SqlType::Vector, Value::Bytes(words.flat_map(u32::to_le_bytes).collect()))
        }
        Some((_, string)) => text(string.into()),
        None if literal == "NULL" => (SqlType::Text, Value::Null),
        None if literal.contains('e') => (SqlType::Double, Value::Real(literal.parse().unwrap())),
        None if literal.contains('.') => {
            (SqlType::Decimal, Value::Decimal(Decimal::parse(literal).unwrap()))
        }
        None => (SqlType::Int, Value::Int(literal.parse().unwrap())),
    }
}

fn format(value: Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Int(int) => int.to_string(),
        Value::Real(real) => format!("{real:e}"),
        Value::Decimal(decimal) => decimal.to_string(),
        Value::Bytes(bytes) => match str::from_utf8(&bytes) {
            Ok(text) => format!("'{text}'"),
            Err(_) => {
                format!("x'{}'", String::from_iter(bytes.iter().map(|it| format!("{it:02X}"))))
            }
        },
    }
}
