//! Functions of UUIDs (RFC 9562).

use bytes::Bytes;

use super::EvalType;
use super::kernel::{Call, Kernel, per_row, unary};
use crate::column::Element;
use crate::context::Context;
use crate::decimal::Decimal;
use crate::error::{Error, Result, code};
use crate::tipb::ScalarFuncSig::{self, *};

/// Start of Unix time, in units of 100 ns since 1582-10-15.
const UNIX_EPOCH: i64 = 122_192_928_000_000_000;

/// Compiles a function; `None` if it belongs to another module.
pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Option<Kernel>> {
    let kernel = match signature {
        UUID => call.expect([]).map(|_| per_row(|_, _, context| Ok(Some(generate(context))))),
        UUIDVersion => inspect(call, "uuid_version", |uuid| Some(bits(uuid, 48, 4))),
        UUIDTimestamp => inspect(call, "uuid_timestamp", timestamp),
        _ => return Ok(None),
    };
    kernel.map(Some)
}

/// Returns a UUID of version 1. Its clock sequence and node are random, so it needs no state.
fn generate(context: &mut Context) -> Bytes {
    const MULTICAST: u64 = 1 << 40;
    let time = context.now_micros.wrapping_mul(10).wrapping_add(UNIX_EPOCH);
    let low = time as u32;
    let middle = (time >> 32) as u16;
    let high = time >> 48 & 0xFFF;
    let random = context.random();
    let sequence = 0x8000 | random >> 50;
    let node = random & 0xFFFF_FFFF_FFFF | MULTICAST;
    format!("{low:08x}-{middle:04x}-1{high:03x}-{sequence:04x}-{node:012x}").into()
}

fn inspect<R: Element>(
    call: &mut Call<'_>,
    name: &'static str,
    property: fn(u128) -> Option<R>,
) -> Result<Kernel> {
    call.expect([EvalType::String])?;
    Ok(unary(move |text: &Bytes, _| {
        parse(text).map(property).ok_or_else(|| {
            let text = String::from_utf8_lossy(text);
            let message = format!("Incorrect string value: '{text:.128}' for function {name}");
            Error::sql(code::WRONG_VALUE_FOR_TYPE, message)
        })
    }))
}

/// Parses 32 digits, or the usual form: alone, as a URN, or between any two bytes such as braces.
fn parse(text: &[u8]) -> Option<u128> {
    const DASHES: [usize; 4] = [8, 13, 18, 23];
    let text = match text.len() {
        32 | 36 => text,
        38 => &text[1..37],
        45 if text[..9].eq_ignore_ascii_case(b"urn:uuid:") => &text[9..],
        _ => return None,
    };
    text.iter().enumerate().try_fold(0, |uuid, (position, byte)| {
        if text.len() == 36 && DASHES.contains(&position) {
            (*byte == b'-').then_some(uuid)
        } else {
            Some(uuid << 4 | u128::from(char::from(*byte).to_digit(16)?))
        }
    })
}

/// Returns a field. Bits are counted from the left, as in the RFC.
fn bits(uuid: u128, start: u32, count: u32) -> i64 {
    (uuid << start >> (128 - count)) as i64
}

/// Returns the Unix time in seconds, for the versions that have one.
fn timestamp(uuid: u128) -> Option<Decimal> {
    let bits = |start, count| bits(uuid, start, count);
    let micros = match bits(48, 4) {
        1 => ((bits(52, 12) << 48 | bits(32, 16) << 32 | bits(0, 32)) - UNIX_EPOCH) / 10,
        6 => ((bits(0, 48) << 12 | bits(52, 12)) - UNIX_EPOCH) / 10,
        7 => bits(0, 48) * 1000,
        _ => return None,
    };
    Decimal::parse(&format!("{micros}e-6"))
}

#[cfg(test)]
mod tests {
    use super::super::tests::check;
    use super::*;

    #[test]
    fn the_examples_of_the_rfc_have_their_time() {
        check(&[
            (UUIDTimestamp, "'C232AB00-9414-11EC-B3C8-9F6BDECED846'", "1645557742.000000"),
            (UUIDTimestamp, "'{1EC9414C-232A-6B00-B3C8-9F6BDECED846}'", "1645557742.000000"),
            (UUIDTimestamp, "'017f22e279b07cc398c4dc0c0c07398f'", "1645557742.000000"),
            (UUIDTimestamp, "'919108f7-52d1-4320-9bac-f847db4148a8'", "NULL"),
            (UUIDVersion, "'urn:uuid:919108f7-52d1-4320-9bac-f847db4148a8'", "4"),
            (UUIDVersion, "'abc'", "1411: Incorrect string value: 'abc' for function uuid_version"),
        ]);
    }

    #[test]
    fn new_uuids_differ_and_have_the_time_of_the_request() {
        let mut context = Context::new(&Default::default());
        context.now_micros = 1_645_557_742_123_456;
        let [one, other] = [(); 2].map(|()| parse(&generate(&mut context)).unwrap());
        assert_ne!(one, other);
        assert_eq!(timestamp(one).unwrap().to_string(), "1645557742.123456");
        assert_eq!(bits(one, 64, 2), 0b10);
    }
}
