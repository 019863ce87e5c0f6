//! Rows of a response as text, which is equal if TiDB reads equal values.
//!
//! The decoders here share no code with the encoders under test.

use kiva_base::codec::{decode_bytes, decode_varint};
use kiva_coprocessor::tipb::{EncodeType, Expr, PlanStep, RowChunk};

const FLOAT: i32 = 4;
const DOUBLE: i32 = 5;
const TIMES: [i32; 3] = [7, 10, 12];
const INTEGERS: [i32; 7] = [1, 2, 3, 8, 9, 11, 13];
const JSON: i32 = 245;
const DECIMAL: i32 = 246;

/// Returns the type of each column that the last executor produces.
pub(crate) fn result_types(executors: &[PlanStep]) -> Vec<i32> {
    let type_of = |expr: &Expr| expr.field_type.as_ref().unwrap().tp;
    let mut types = Vec::new();
    for step in executors {
        let scanned = step.tbl_scan.as_ref().map(|it| &it.columns);
        if let Some(columns) = scanned.or(step.idx_scan.as_ref().map(|it| &it.columns)) {
            types = columns.iter().map(|it| it.tp).collect();
        } else if let Some(projection) = &step.projection {
            types = projection.exprs.iter().map(type_of).collect();
        } else if let Some(it) = &step.aggregation {
            types = it.agg_func.iter().chain(&it.group_by).map(type_of).collect();
        }
    }
    types
}

/// Formats rows with columns of these types.
pub(crate) fn format(chunks: &[RowChunk], encode_type: i32, types: &[i32]) -> Vec<String> {
    let mut rows = Vec::new();
    for chunk in chunks {
        let input = &mut &chunk.rows_data[..];
        if encode_type == EncodeType::TypeChunk as i32 && !input.is_empty() {
            let columns = Vec::from_iter(types.iter().map(|tp| column(input, *tp)));
            let row = |at: usize| Vec::from_iter(columns.iter().map(|it| &it[at][..])).join(" | ");
            rows.extend((0..columns[0].len()).map(row));
            assert!(input.is_empty());
        }
        while !input.is_empty() {
            rows.push(Vec::from_iter(types.iter().map(|_| datum(input))).join(" | "));
        }
    }
    rows
}

fn take<'a>(input: &mut &'a [u8], size: usize) -> &'a [u8] {
    input.split_off(..size).unwrap()
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn varint(input: &mut &[u8]) -> u64 {
    let number;
    (number, *input) = decode_varint(input).unwrap();
    number
}

fn signed_varint(input: &mut &[u8]) -> i64 {
    let bits = varint(input);
    (bits >> 1) as i64 ^ -((bits & 1) as i64)
}

fn string(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("b\"{}\"", bytes.escape_ascii()),
    }
}

fn column(input: &mut &[u8], tp: i32) -> Vec<String> {
    let [rows, nulls] = [(); 2].map(|()| little_endian(take(input, 4)) as usize);
    let bitmap = take(input, if nulls > 0 { rows.div_ceil(8) } else { 0 });
    let sizes = match tp {
        FLOAT => vec![4; rows],
        DECIMAL => vec![40; rows],
        _ if tp == DOUBLE || TIMES.contains(&tp) || INTEGERS.contains(&tp) => vec![8; rows],
        _ => {
            let ends = Vec::from_iter(take(input, 8 * rows + 8).chunks(8).map(little_endian));
            ends.windows(2).map(|it| (it[1] - it[0]) as usize).collect()
        }
    };
    let cell = |(row, size): (usize, usize)| match take(input, size) {
        _ if nulls > 0 && bitmap[row / 8] >> (row % 8) & 1 == 0 => "NULL".to_owned(),
        bytes => cell(bytes, tp),
    };
    sizes.into_iter().enumerate().map(cell).collect()
}

fn cell(mut bytes: &[u8], tp: i32) -> String {
    match tp {
        FLOAT => format!("{:?}", f32::from_bits(little_endian(bytes) as u32)),
        DOUBLE => format!("{:?}", f64::from_bits(little_endian(bytes))),
        DECIMAL => decimal_cell(bytes),
        JSON => json(&mut bytes),
        _ if TIMES.contains(&tp) => time_cell(little_endian(bytes)),
        _ if INTEGERS.contains(&tp) => (little_endian(bytes) as i64).to_string(),
        _ => string(bytes),
    }
}

fn time_cell(bits: u64) -> String {
    let fields = [(50, 14), (46, 4), (41, 5), (36, 5), (30, 6), (24, 6), (4, 20), (0, 4)];
    let [year, month, day, hour, minute, second, micros, kind] =
        fields.map(|(shift, width)| bits >> shift & ((1 << width) - 1));
    let kind = match kind {
        14 => "date".to_owned(),
        // TiDB does not round the zero time, and so leaves it with the digits of its source.
        _ if bits >> 4 == 0 => "zero".to_owned(),
        _ => format!("{}({})", ["datetime", "timestamp"][kind as usize & 1], kind >> 1),
    };
    format!("{kind} {year}-{month}-{day} {hour}:{minute}:{second}.{micros:06}")
}

/// Formats a decimal with the number of digits that TiDB shows after the point.
fn decimal_cell(bytes: &[u8]) -> String {
    let [whole, fraction, shown, is_negative] = [0, 1, 2, 3].map(|at| usize::from(bytes[at]));
    let digits =
        String::from_iter(bytes[4..].chunks(4).map(|it| format!("{:09}", little_endian(it))));
    let (whole, rest) = digits.split_at(9 * whole.div_ceil(9));
    format!("{}({shown})", decimal(is_negative == 1, whole, &rest[..fraction.min(rest.len())]))
}

fn decimal(is_negative: bool, whole: &str, fraction: &str) -> String {
    let digits = format!("{whole}.{fraction}");
    match digits.trim_matches('0') {
        "." => "0.".to_owned(),
        digits => format!("{}{digits}", if is_negative { "-" } else { "" }),
    }
}

fn decimal_datum(input: &mut &[u8]) -> String {
    let [precision, scale] = [(); 2].map(|()| usize::from(take(input, 1)[0]));
    let whole = precision - scale;
    let is_negative = input[0] < 0x80;
    let groups = [vec![whole % 9], vec![9; whole / 9 + scale / 9], vec![scale % 9]].concat();
    let mut digits = String::new();
    for width in groups.into_iter().filter(|width| *width > 0) {
        let mut bytes = take(input, [0, 1, 1, 2, 2, 3, 3, 4, 4, 4][width]).to_vec();
        bytes[0] ^= if digits.is_empty() { 0x80 } else { 0 };
        for byte in bytes.iter_mut().filter(|_| is_negative) {
            *byte = !*byte;
        }
        digits += &format!("{:0width$}", big_endian(&bytes));
    }
    decimal(is_negative, &digits[..whole], &digits[whole..])
}

/// Formats the type and the bytes of a JSON value.
fn json(input: &mut &[u8]) -> String {
    let kind = take(input, 1)[0];
    let mut after_size = &input[usize::from(kind == 0x0D)..];
    let size = match kind {
        0x01 | 0x03 => little_endian(&input[4..8]) as usize,
        0x04 => 1,
        0x0C | 0x0D => varint(&mut after_size) as usize + input.len() - after_size.len(),
        0x11 => 12,
        _ => 8,
    };
    format!("json {kind} {}", take(input, size).escape_ascii()).replace("\\x00", "·")
}

fn datum(input: &mut &[u8]) -> String {
    const SIGN: u64 = 1 << 63;
    match take(input, 1)[0] {
        0 => "NULL".to_owned(),
        1 => {
            let bytes;
            (bytes, *input) = decode_bytes(input).unwrap();
            string(&bytes)
        }
        2 => {
            let size = signed_varint(input);
            string(take(input, size as usize))
        }
        3 | 7 => ((big_endian(take(input, 8)) ^ SIGN) as i64).to_string(),
        4 => (big_endian(take(input, 8)) as i64).to_string(),
        5 => {
            let bits = big_endian(take(input, 8));
            format!("{:?}", f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN }))
        }
        6 => decimal_datum(input),
        8 => signed_varint(input).to_string(),
        9 => (varint(input) as i64).to_string(),
        10 => json(input),
        20 => {
            let size = 4 + 4 * little_endian(&input[..4]) as usize;
            string(take(input, size))
        }
        flag => panic!("datum with the flag {flag}"),
    }
}
