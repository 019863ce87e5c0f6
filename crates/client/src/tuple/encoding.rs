//! Bytes of a tuple: for each element a type code, and a form that sorts like its value.

use super::TupleError::{self, IntTooLarge, Malformed};
use super::{Element, Tuple};

const NULL: u8 = 0x00;
const BYTES: u8 = 0x01;
const TEXT: u8 = 0x02;
const NESTED: u8 = 0x05;
/// The code of an integer is this, plus or minus the number of its bytes.
const ZERO: u8 = 0x14;
/// From this many bytes on, their number follows the code.
const LONG: u8 = 9;
const FLOAT32: u8 = 0x20;
const FLOAT64: u8 = 0x21;
const FALSE: u8 = 0x26;
const TRUE: u8 = 0x27;
const UUID: u8 = 0x30;
const VERSIONSTAMP: u8 = 0x33;
/// Follows a zero byte that does not end a string or a nested tuple.
const ESCAPE: u8 = 0xFF;
const SIGN: u8 = 0x80;

/// Rest of a key.
struct TupleReader<'a>(&'a [u8]);

pub(super) fn encode(tuple: &Tuple) -> Vec<u8> {
    let mut out = Vec::new();
    for element in &tuple.0 {
        put_element(element, &mut out);
    }
    out
}

pub(super) fn decode(key: &[u8]) -> Result<Tuple, TupleError> {
    let mut reader = TupleReader(key);
    let mut elements = Vec::new();
    while !reader.0.is_empty() {
        elements.push(reader.element(0)?);
    }
    Ok(Tuple(elements))
}

fn put_element(element: &Element, out: &mut Vec<u8>) {
    match element {
        Element::Null => out.push(NULL),
        Element::Bytes(bytes) => put_string(BYTES, bytes, out),
        Element::Text(text) => put_string(TEXT, text.as_bytes(), out),
        Element::Nested(tuple) => {
            out.push(NESTED);
            for element in &tuple.0 {
                put_element(element, out);
                out.extend((*element == Element::Null).then_some(ESCAPE));
            }
            out.push(NULL);
        }
        Element::Int(number) => put_int(*number, out),
        Element::Float32(number) => put_float(FLOAT32, number.to_be_bytes(), out),
        Element::Float64(number) => put_float(FLOAT64, number.to_be_bytes(), out),
        Element::Bool(is_true) => out.push(if *is_true { TRUE } else { FALSE }),
        Element::Uuid(bytes) => out.extend([UUID].iter().chain(bytes)),
        Element::Versionstamp(bytes) => out.extend([VERSIONSTAMP].iter().chain(bytes)),
    }
}

fn put_string(code: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(code);
    for &byte in bytes {
        out.push(byte);
        out.extend((byte == NULL).then_some(ESCAPE));
    }
    out.push(NULL);
}

fn put_int(number: i128, out: &mut Vec<u8>) {
    let magnitude = number.unsigned_abs();
    let digits = &magnitude.to_be_bytes()[magnitude.leading_zeros() as usize / 8..];
    let size = digits.len() as u8;
    out.push(if number < 0 { ZERO - size.min(LONG) } else { ZERO + size.min(LONG) });
    let bytes = (size >= LONG).then_some(&size).into_iter().chain(digits);
    out.extend(bytes.map(|&byte| if number < 0 { !byte } else { byte }));
}

fn put_float<const N: usize>(code: u8, bits: [u8; N], out: &mut Vec<u8>) {
    out.push(code);
    out.extend(if bits[0] & SIGN == 0 { other_sign(bits) } else { bits.map(|byte| !byte) });
}

fn other_sign<const N: usize>(mut bits: [u8; N]) -> [u8; N] {
    bits[0] ^= SIGN;
    bits
}

impl TupleReader<'_> {
    fn element(&mut self, depth: usize) -> Result<Element, TupleError> {
        Ok(match self.byte()? {
            NULL => Element::Null,
            BYTES => Element::Bytes(self.until_end(&0, Self::byte)?),
            TEXT => {
                let text = String::from_utf8(self.until_end(&0, Self::byte)?);
                Element::Text(text.map_err(|_| Malformed("a string is not UTF-8"))?)
            }
            NESTED if depth == Tuple::DEPTH_MAX => return Err(Malformed("it is nested too deep")),
            NESTED => Tuple(self.until_end(&Element::Null, |it| it.element(depth + 1))?).into(),
            code if code.abs_diff(ZERO) <= LONG => Element::Int(self.int(code)?),
            FLOAT32 => Element::Float32(f32::from_be_bytes(self.float_bits()?)),
            FLOAT64 => Element::Float64(f64::from_be_bytes(self.float_bits()?)),
            code @ (FALSE | TRUE) => Element::Bool(code == TRUE),
            UUID => Element::Uuid(self.take()?),
            VERSIONSTAMP => Element::Versionstamp(self.take()?),
            _ => return Err(Malformed("it has an unknown type code")),
        })
    }

    /// Reads items up to a zero byte. An escaped one stands for `zero`.
    fn until_end<T: Clone>(
        &mut self,
        zero: &T,
        next: impl Fn(&mut Self) -> Result<T, TupleError>,
    ) -> Result<Vec<T>, TupleError> {
        let mut items = Vec::new();
        loop {
            match self.0 {
                [NULL, ESCAPE, rest @ ..] => {
                    self.0 = rest;
                    items.push(zero.clone());
                }
                [NULL, rest @ ..] => {
                    self.0 = rest;
                    return Ok(items);
                }
                _ => items.push(next(self)?),
            }
        }
    }

    fn int(&mut self, code: u8) -> Result<i128, TupleError> {
        let is_negative = code < ZERO;
        let mut digit = || self.byte().map(|byte| if is_negative { !byte } else { byte });
        let size = match code.abs_diff(ZERO) {
            LONG => digit()?,
            size => size,
        };
        let sign = if is_negative { -1 } else { 1 };
        (0..size).try_fold(0, |number: i128, _| {
            let last = sign * i128::from(digit()?);
            number.checked_mul(256).and_then(|it| it.checked_add(last)).ok_or(IntTooLarge)
        })
    }

    fn float_bits<const N: usize>(&mut self) -> Result<[u8; N], TupleError> {
        let stored = self.take::<N>()?;
        Ok(if stored[0] & SIGN == 0 { stored.map(|byte| !byte) } else { other_sign(stored) })
    }

    fn byte(&mut self) -> Result<u8, TupleError> {
        self.take().map(|[byte]| byte)
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], TupleError> {
        let split = self.0.split_first_chunk();
        let (bytes, rest) = split.ok_or(Malformed("it ends within an element"))?;
        self.0 = rest;
        Ok(*bytes)
    }
}
