//! Functions of strings.

use bytes::Bytes;
use md5::{Digest, Md5};

use super::EvalType;
use super::kernel::{Call, Kernel, binary, collect, per_row, total};
use crate::column::Element;
use crate::error::{Error, Result};
use crate::limits::MEMORY_MAX;

/// Unit of positions and lengths.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Byte,
    Character,
}

/// Returns the positions of the characters of UTF-8. Each invalid byte counts as one.
pub(super) fn character_starts(text: &[u8]) -> impl Iterator<Item = usize> {
    let sizes = text.utf8_chunks().flat_map(|chunk| {
        chunk.valid().chars().map(char::len_utf8).chain(chunk.invalid().iter().map(|_| 1))
    });
    sizes.scan(0, |end, size| Some(std::mem::replace(end, *end + size)))
}

pub(super) fn measure(call: &mut Call<'_>, measure: fn(&[u8]) -> usize) -> Result<Kernel> {
    call.expect([EvalType::String])?;
    Ok(total(move |text: &Bytes| measure(text) as i64))
}

pub(super) fn md5(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::String])?;
    Ok(total(|text: &Bytes| {
        Bytes::from(format!("{:032x}", u128::from_be_bytes(Md5::digest(text).into())))
    }))
}

/// `STRCMP`.
pub(super) fn compare(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::String; 2])?;
    let collation = call.result.collation()?;
    Ok(binary(move |left: &Bytes, right, _| Ok(Some(collation.compare(left, right) as i64))))
}

pub(super) fn concat(call: &mut Call<'_>) -> Result<Kernel> {
    join(call, |parts| Some((&[], parts.iter().copied().collect::<Option<_>>()?)))
}

/// `CONCAT_WS`, which skips `NULL` after the separator.
pub(super) fn concat_with_separator(call: &mut Call<'_>) -> Result<Kernel> {
    join(call, |parts| Some((parts[0]?, parts[1..].iter().copied().flatten().collect())))
}

/// Function that returns the separator and the parts of a result.
type JoinRule = for<'a> fn(&[Option<&'a [u8]>]) -> Option<(&'a [u8], Vec<&'a [u8]>)>;

fn join(call: &mut Call<'_>, rule: JoinRule) -> Result<Kernel> {
    call.expect_all(EvalType::String)?;
    Ok(Box::new(move |columns, rows, _| {
        let columns = columns.iter().map(|it| Bytes::values(it)).collect::<Result<Vec<_>>>()?;
        let mut size = 0;
        collect(rows, |row| {
            let parts = Vec::from_iter(columns.iter().map(|it| it.get(row).map(|part| &part[..])));
            let Some((separator, parts)) = rule(&parts) else { return Ok(None) };
            size += parts.iter().map(|part| part.len() + separator.len()).sum::<usize>();
            if size > MEMORY_MAX {
                return Err(Error::TooLarge { what: "result of CONCAT", limit: MEMORY_MAX });
            }
            Ok(Some(Bytes::from(parts.join(separator))))
        })
    }))
}

/// Takes a text, a position from 1 or from the end, and perhaps a length. As in TiDB, both
/// numbers are signed.
pub(super) fn substring(call: &mut Call<'_>, unit: Unit) -> Result<Kernel> {
    call.require((2..=3).contains(&call.arguments.len()))?;
    call.convert(|at, it| it.into_type(if at == 0 { EvalType::String } else { EvalType::Int }))?;
    Ok(per_row(move |columns, row, _| {
        let number = |at: usize| match columns.get(at) {
            Some(column) => i64::values(column).map(|it| it.get(row).copied().map(i128::from)),
            None => Ok(Some(u64::MAX.into())),
        };
        let text = Bytes::values(&columns[0])?.get(row);
        let (Some(text), Some(position), Some(length)) = (text, number(1)?, number(2)?) else {
            return Ok(None);
        };
        let is_plain = unit == Unit::Byte || text.is_ascii();
        let count = if is_plain { text.len() } else { character_starts(text).count() } as i128;
        let first = if position > 0 { position - 1 } else { count + position };
        let first = if first < 0 { count } else { first.min(count) };
        let [start, end] = [first, (first + length.max(0)).min(count)].map(|at| match is_plain {
            true => at as usize,
            false => character_starts(text).nth(at as usize).unwrap_or(text.len()),
        });
        Ok(Some(text.slice(start..end)))
    }))
}
