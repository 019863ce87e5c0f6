//! Functions of strings.
//!
//! Those that count in characters turn each byte that is not UTF-8 into U+FFFD, as in TiDB.

use std::ops::Range;

use bytes::Bytes;
use memchr::memmem;

use super::EvalType::{self, Int, Real, String};
use super::kernel::{Call, Kernel, binary, total};
use super::row::{build, build_nullable, nullable};
use crate::charset::{self, Charset};
use crate::collation::without_trailing_blanks;
use crate::column::Element;
use crate::error::{Error, Result, code};
use crate::tipb::ScalarFuncSig::{self, *};

/// Longest result of `SPACE`.
const BLANKS_MAX: i64 = 16 * 1024 * 1024;
/// Default of `max_allowed_packet`, whose value TiDB does not send.
const PACKET_SIZE_MAX: i64 = 64 * 1024 * 1024;

/// Unit of positions and lengths.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Byte,
    Character,
}

/// Compiles a function; `None` if it belongs to another module.
pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Option<Kernel>> {
    let kernel = match signature {
        BitLength => measure(call, |text| 8 * text.len()),
        ASCII => measure(call, |text| text.first().map_or(0, |byte| (*byte).into())),
        CharLengthUTF8 => measure(call, count_characters),
        Length | CharLength => measure(call, <[u8]>::len),

        LTrim => part(call, |text| &text[text.iter().take_while(|it| **it == b' ').count()..]),
        RTrim => part(call, without_trailing_blanks),
        RightUTF8 => right(call, Unit::Character),
        Right => right(call, Unit::Byte),
        Substring2ArgsUTF8 | Substring3ArgsUTF8 => substring(call, Unit::Character),
        Substring2Args | Substring3Args => substring(call, Unit::Byte),

        Concat => concat(call),
        ConcatWS => concat_with_separator(call),
        HexIntArg => hex_of_int(call),
        HexStrArg => hex(call),
        Replace => replace(call),
        ReverseUTF8 => reverse(call, Unit::Character),
        Reverse => reverse(call, Unit::Byte),
        Space => space(call),

        // Binary strings have no case.
        Lower | Upper => part(call, |text| text),
        UpperUTF8 => change_case(call, u8::to_ascii_uppercase, Charset::to_upper),
        LowerUTF8 => change_case(call, u8::to_ascii_lowercase, Charset::to_lower),
        ToBinary => to_binary(call),
        FromBinary => from_binary(call),

        Elt => element(call),
        FieldInt => field(call, Int, i64::eq),
        FieldReal => field(call, Real, f64::eq),
        FieldString => {
            let collation = call.result.collation()?;
            field(call, String, move |one: &Bytes, other| {
                collation.compare_operands(one, other).is_eq()
            })
        }
        Strcmp => compare(call),
        _ => return Ok(None),
    };
    kernel.map(Some)
}

/// Returns the positions of the characters of UTF-8. Each invalid byte counts as one.
pub(super) fn character_starts(text: &[u8]) -> impl Iterator<Item = usize> {
    let sizes = text.utf8_chunks().flat_map(|chunk| {
        chunk.valid().chars().map(char::len_utf8).chain(chunk.invalid().iter().map(|_| 1))
    });
    sizes.scan(0, |end, size| Some(std::mem::replace(end, *end + size)))
}

fn count_characters(text: &[u8]) -> usize {
    str::from_utf8(text).map_or_else(|_| character_starts(text).count(), |it| it.chars().count())
}

pub(super) fn measure(call: &mut Call<'_>, measure: fn(&[u8]) -> usize) -> Result<Kernel> {
    call.expect([String])?;
    Ok(total(move |text: &Bytes| measure(text) as i64))
}

fn part(call: &mut Call<'_>, part: fn(&[u8]) -> &[u8]) -> Result<Kernel> {
    call.expect([String])?;
    Ok(total(move |text: &Bytes| text.slice_ref(part(text))))
}

fn right(call: &mut Call<'_>, unit: Unit) -> Result<Kernel> {
    call.expect([String, Int])?;
    Ok(slice(unit, |count, length, _| count - length.clamp(0, count)..count))
}

/// Takes a text, a position from 1 or from the end, and perhaps a length. As in TiDB, both
/// numbers are signed, and the result is empty if their sum overflows.
fn substring(call: &mut Call<'_>, unit: Unit) -> Result<Kernel> {
    call.expect_at_least(2, &[String, Int, Int])?;
    Ok(slice(unit, |count, position, length| {
        let start = if position > 0 { position - 1 } else { count + position };
        let start = if start < 0 { count } else { start.min(count) };
        start..length.map_or(count, |it| start.wrapping_add(it).clamp(start, count))
    }))
}

/// Cuts a range out of a text. It depends on the number of units and on the other arguments.
fn slice(unit: Unit, range: fn(i64, i64, Option<i64>) -> Range<i64>) -> Kernel {
    build(move |row, out| {
        let text = row.text(0)?;
        let first = row.int_or(1, 0)?;
        let second = row.get(2)?.copied();
        let range = |count: usize| {
            let Range { start, end } = range(count as i64, first, second);
            start as usize..end as usize
        };
        if unit == Unit::Byte || text.is_ascii() {
            return out.write(&text[range(text.len())]);
        }
        let range = range(count_characters(text));
        let characters = charset::characters(text).skip(range.start);
        characters.take(range.len()).try_for_each(|it| out.write_character(it))
    })
}

fn concat(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect_all(String)?;
    Ok(build(|row, out| (0..row.count()).try_for_each(|at| out.write(row.text(at)?))))
}

/// `CONCAT_WS`, which skips `NULL` after the separator.
fn concat_with_separator(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect_all(String)?;
    Ok(build_nullable(|row, out, _| {
        let Some(separator) = row.get::<Bytes>(0)? else { return Ok(None) };
        let mut before = &[][..];
        for position in 1..row.count() {
            let Some(part) = row.get::<Bytes>(position)? else { continue };
            out.write(before)?;
            out.write(part)?;
            before = separator;
        }
        Ok(Some(()))
    }))
}

fn hex_of_int(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([Int])?;
    Ok(total(|bits: &i64| Bytes::from(format!("{bits:X}"))))
}

fn hex(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([String])?;
    Ok(build(|row, out| out.write_hex(row.text(0)?, b"0123456789ABCDEF")))
}

/// Replaces bytes, whatever the collation.
fn replace(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([String; 3])?;
    Ok(build(|row, out| {
        let mut rest = &row.text(0)?[..];
        let old = row.text(1)?;
        let new = row.text(2)?;
        while let Some(position) = memmem::find(rest, old).filter(|_| !old.is_empty()) {
            out.write(&rest[..position])?;
            out.write(new)?;
            rest = &rest[position + old.len()..];
        }
        out.write(rest)
    }))
}

fn reverse(call: &mut Call<'_>, unit: Unit) -> Result<Kernel> {
    call.expect([String])?;
    Ok(build(move |row, out| {
        let text = row.text(0)?;
        if unit == Unit::Character && !text.is_ascii() {
            let text = charset::repaired(text, char::REPLACEMENT_CHARACTER);
            return text.chars().rev().try_for_each(|it| out.write_character(it));
        }
        for (to, it) in out.grow(text.len())?.iter_mut().zip(text.iter().rev()) {
            *to = *it;
        }
        Ok(())
    }))
}

fn space(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([Int])?;
    Ok(build_nullable(|row, out, context| match row.get::<i64>(0)?.copied() {
        Some(count @ ..=BLANKS_MAX) => {
            out.grow(count.max(0) as usize)?.fill(b' ');
            Ok(Some(()))
        }
        None | Some(..=PACKET_SIZE_MAX) => Ok(None),
        Some(_) => {
            let message = format!(
                "Result of space() was larger than max_allowed_packet ({PACKET_SIZE_MAX}) - \
                 truncated"
            );
            context.truncated(code::PACKET_OVERFLOW, message).map(|()| None)
        }
    }))
}

fn change_case(
    call: &mut Call<'_>,
    of_ascii: impl Fn(&u8) -> u8 + 'static,
    of_character: fn(Charset, char) -> char,
) -> Result<Kernel> {
    let [charset] = call.expect([String])?.map(|it| it.charset);
    Ok(build(move |row, out| {
        let text = row.text(0)?;
        if !text.is_ascii() {
            let mut changed = charset::characters(text).map(|it| of_character(charset, it));
            return changed.try_for_each(|it| out.write_character(it));
        }
        for (to, byte) in out.grow(text.len())?.iter_mut().zip(text) {
            *to = of_ascii(byte);
        }
        Ok(())
    }))
}

/// Converts a text to the bytes of its character set.
fn to_binary(call: &mut Call<'_>) -> Result<Kernel> {
    let [charset] = call.expect([String])?.map(|it| it.charset);
    Ok(build(move |row, out| {
        out.write(&charset.encode(row.text(0)?).map_err(|character| {
            let utf8 = character.to_string().bytes().fold(0, |all, it| all << 8 | u32::from(it));
            let message = format!("Invalid {} character string: '{utf8:X}'", charset.name());
            Error::sql(code::INVALID_CHARACTER_STRING, message)
        })?)
    }))
}

/// Reads bytes as text in the character set of the result.
fn from_binary(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([String])?;
    let charset = call.result.charset;
    Ok(build(move |row, out| {
        let bytes = row.text(0)?;
        out.write(&charset.decode(bytes).ok_or_else(|| cannot_convert(bytes, charset))?)
    }))
}

fn cannot_convert(bytes: &[u8], to: Charset) -> Error {
    const SHOWN_MAX: usize = 6;
    let shown = bytes.iter().take(SHOWN_MAX).map(|byte| match byte {
        b' '..=b'~' => char::from(*byte).to_string(),
        0x7F => "".to_owned(),
        _ => format!("\\x{byte:02X}"),
    });
    let shown = std::string::String::from_iter(shown);
    let to = to.name();
    let more = if bytes.len() > SHOWN_MAX { "..." } else { "" };
    let message = format!("Cannot convert string '{shown}{more}' from binary to {to}");
    Error::sql(code::CANNOT_CONVERT_STRING, message)
}

/// `ELT`: the argument at the position that the first one names.
fn element(call: &mut Call<'_>) -> Result<Kernel> {
    call.require(!call.arguments.is_empty())?;
    call.convert(|at, it| it.into_type(if at == 0 { Int } else { String }))?;
    Ok(nullable(|row, _| match row.int_or(0, 0)? {
        position @ 1.. => Ok(row.get::<Bytes>(position as usize)?.cloned()),
        _ => Ok(None),
    }))
}

/// `FIELD`: the position of the first argument among the others, or 0.
fn field<T: Element>(
    call: &mut Call<'_>,
    of: EvalType,
    is_equal: impl Fn(&T, &T) -> bool + 'static,
) -> Result<Kernel> {
    call.expect_all(of)?;
    Ok(nullable(move |row, _| {
        let Some(wanted) = row.get(0)? else { return Ok(Some(0)) };
        for position in 1..row.count() {
            if row.get(position)?.is_some_and(|it| is_equal(wanted, it)) {
                return Ok(Some(position as i64));
            }
        }
        Ok(Some(0))
    }))
}

/// `STRCMP`.
fn compare(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([String; 2])?;
    let collation = call.result.collation()?;
    Ok(binary(move |left: &Bytes, right, _| {
        Ok(Some(collation.compare_operands(left, right) as i64))
    }))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Example, check, check_in, evaluate};
    use crate::tipb::ScalarFuncSig::*;

    #[test]
    fn parts_count_characters_or_bytes() {
        check(&[
            (Substring3ArgsUTF8, "'häuser', 2, 2", "'äu'"),
            (Substring3Args, "'häuser', 2, 2", "'ä'"),
            (Substring2ArgsUTF8, "'häuser', -5", "'äuser'"),
            (Substring2ArgsUTF8, "'häuser', -7", "''"),
            (Substring2ArgsUTF8, "'häuser', 0", "''"),
            (Substring3ArgsUTF8, "'abc', 2, -9223372036854775808", "''"),
            (Substring2ArgsUTF8, "x'61FF', 2", "'\u{FFFD}'"),
            (RightUTF8, "'süß', 2", "'üß'"),
            (Right, "'süß', 2", "'ß'"),
            (RightUTF8, "'abc', -1", "''"),
            (ReverseUTF8, "'a😀ü'", "'ü😀a'"),
            (Reverse, "'aü'", "x'BCC361'"),
            (LTrim, "'  \ta '", "'\ta '"),
            (RTrim, "' a\t  '", "' a\t'"),
            (CharLengthUTF8, "x'F09F98C3A4'", "4"),
        ]);
    }

    #[test]
    fn null_has_its_own_rule_in_some_functions() {
        check(&[
            (Concat, "'a', NULL", "NULL"),
            (ConcatWS, "'-', NULL, '', NULL, 'b'", "'-b'"),
            (ConcatWS, "NULL, 'a'", "NULL"),
            (Elt, "2, NULL, 'b'", "'b'"),
            (Elt, "3, 'a', 'b'", "NULL"),
            (Elt, "0, 'a'", "NULL"),
            (FieldInt, "NULL, NULL", "0"),
            (FieldInt, "7, NULL, 7, 7", "2"),
            (FieldString, "'a', 'A', 'a '", "2"),
        ]);
    }

    #[test]
    fn new_strings_are_built() {
        check(&[
            (Replace, "'aaaAa', 'aa', 'b'", "'baAa'"),
            (Replace, "'abc', '', 'x'", "'abc'"),
            (HexIntArg, "-1", "'FFFFFFFFFFFFFFFF'"),
            (HexStrArg, "x'000AFF'", "'000AFF'"),
            (Space, "-1", "''"),
            (Space, "16777217", "NULL"),
            (Space, "67108865", "NULL (1301)"),
            (UpperUTF8, "'straße é'", "'STRAßE É'"),
            (LowerUTF8, "'İSTANBUL Σ'", "'istanbul σ'"),
            (Upper, "'a'", "'a'"),
        ]);
    }

    #[test]
    fn gbk_is_converted() {
        let examples: &[Example] = &[
            (UpperUTF8, "'éë'", "'éË'"),
            (ToBinary, "'a中'", "x'61D6D0'"),
            (ToBinary, "'€'", "1300: Invalid gbk character string: 'E282AC'"),
            (FromBinary, "x'D2BB'", "'一'"),
            (FromBinary, "x'3FFF'", r"3854: Cannot convert string '?\xFF' from binary to gbk"),
            (
                FromBinary,
                "x'FF7F7F7F7F7F7F'",
                r"3854: Cannot convert string '\xFF...' from binary to gbk",
            ),
        ];
        check_in("gbk", -28, examples);
    }

    #[test]
    fn a_result_is_refused_before_it_exceeds_the_memory() {
        let text = "a".repeat(4096);
        let refusal = "the result of a function";
        let result =
            evaluate(Replace, &format!("'{text}', 'a', '{}'", text.repeat(17)), ("utf8mb4", -46));
        assert!(result.starts_with(refusal), "{}", &result[..30]);
    }
}
