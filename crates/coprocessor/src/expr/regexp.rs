//! Regular expressions: `REGEXP_LIKE`, `REGEXP_INSTR`, `REGEXP_SUBSTR` and `REGEXP_REPLACE`.
//!
//! Positions count characters from 1. The text before a start position is cut off, so `^` matches
//! there.

use std::borrow::Cow;

use regex::{Captures, Regex};

use super::EvalType::{self, Int};
use super::kernel::{Call, Kernel};
use super::row::{Row, StringWriter, build_nullable, strict};
use crate::charset;
use crate::collation::Collation;
use crate::column::Value;
use crate::context::Context;
use crate::error::Result;
use crate::regexp::{MatchFlags, error};
use crate::tipb::ScalarFuncSig::{self, *};

const TEXT: EvalType = EvalType::String;

/// Compiles a function; `None` if it belongs to another module.
pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Option<Kernel>> {
    let (required, types, build): (_, &[_], fn(Patterns) -> Kernel) = match signature {
        RegexpLikeSig => (2, &[TEXT; 3], is_match),
        RegexpInStrSig => (2, &[TEXT, TEXT, Int, Int, Int, TEXT], position),
        RegexpReplaceSig => (3, &[TEXT, TEXT, TEXT, Int, Int, TEXT], replace),
        RegexpSubstrSig => (2, &[TEXT, TEXT, Int, Int, TEXT], substring),
        _ => return Ok(None),
    };
    call.expect_at_least(required, types)?;
    let is_case_insensitive = Collation::is_case_insensitive_id(call.result.collation_id);
    let patterns = Patterns { is_case_insensitive, flags_position: types.len() - 1 };
    let kernel = build(patterns);
    if !patterns.are_constant(call) {
        return Ok(Some(kernel));
    }
    // As in TiDB, a filter fails for an invalid constant pattern even if all texts are `NULL`.
    Ok(Some(Box::new(move |columns, rows, context| {
        if context.is_filtering && rows > 0 {
            patterns.get(Row::new(columns, 0), context)?;
        }
        kernel(columns, rows, context)
    })))
}

/// Source of the regular expressions of a call: its second argument, with the last as flags.
#[derive(Clone, Copy)]
struct Patterns {
    is_case_insensitive: bool,
    flags_position: usize,
}

impl Patterns {
    /// Returns true if pattern and flags are constants, and no argument is the constant `NULL`.
    fn are_constant(self, call: &Call<'_>) -> bool {
        call.arguments.iter().enumerate().all(|(position, argument)| match argument.as_constant() {
            Some(value) => value != Value::Null,
            None => position != 1 && position != self.flags_position,
        })
    }

    fn get<'a>(self, row: Row<'_>, context: &'a mut Context) -> Result<&'a Regex> {
        let flags = MatchFlags::parse(row.text(self.flags_position)?, self.is_case_insensitive)?;
        context.regexps.get(row.text(1)?, flags)
    }
}

/// Returns a text for matching, in which each byte that is not UTF-8 is one character. Unlike
/// U+FFFD, ASCII's substitute keeps the positions.
fn haystack(text: &[u8]) -> Cow<'_, str> {
    charset::repaired(text, '\x1A')
}

/// Returns the byte at which the character at a position begins.
fn start_of(text: &str, position: i64) -> Result<usize> {
    let skipped = usize::try_from(position.saturating_sub(1)).ok();
    let start = skipped.and_then(|count| text.char_indices().nth(count)).map(|it| it.0);
    let start = start.or((position == 1).then_some(0));
    start.ok_or_else(|| error("Index out of bounds in regular expression search"))
}

/// Returns the number of matches before an occurrence.
fn matches_before(occurrence: i64) -> usize {
    occurrence.max(1) as usize - 1
}

/// Takes text, pattern and flags.
fn is_match(patterns: Patterns) -> Kernel {
    strict(move |row, context| {
        Ok(Some(i64::from(patterns.get(row, context)?.is_match(&haystack(row.text(0)?)))))
    })
}

/// Takes text, pattern, start position, occurrence and flags.
fn substring(patterns: Patterns) -> Kernel {
    strict(move |row, context| {
        let bytes = row.text(0)?;
        let skipped = matches_before(row.int_or(3, 1)?);
        let text = haystack(bytes);
        let start = start_of(&text, row.int_or(2, 1)?)?;
        let found = patterns.get(row, context)?.find_iter(&text[start..]).nth(skipped);
        Ok(found.map(|it| bytes.slice(start + it.start()..start + it.end())))
    })
}

/// Takes text, pattern, start position, occurrence, 1 for the end of the match, and flags.
fn position(patterns: Patterns) -> Kernel {
    strict(move |row, context| {
        let text = haystack(row.text(0)?);
        let skipped = matches_before(row.int_or(3, 1)?);
        let start = start_of(&text, row.int_or(2, 1)?)?;
        let side @ (0 | 1) = row.int_or(4, 0)? else {
            return Err(error("Incorrect arguments to regexp_instr: return_option must be 1 or 0"));
        };
        let found = patterns.get(row, context)?.find_iter(&text[start..]).nth(skipped);
        let at = found.map(|it| start + if side == 0 { it.start() } else { it.end() });
        Ok(Some(at.map_or(0, |at| text[..at].chars().count() as i64 + 1)))
    })
}

/// Takes text, pattern, replacement, start position, occurrence or 0 for all, and flags.
fn replace(patterns: Patterns) -> Kernel {
    build_nullable(move |row, out, context| {
        if row.has_null() {
            return Ok(None);
        }
        let text = haystack(row.text(0)?);
        let occurrence = row.int_or(4, 0)?;
        let start = start_of(&text, row.int_or(3, 1)?)?;
        let (before, bytes) = row.text(0)?.split_at(start);
        let regex = patterns.get(row, context)?;
        let matches = regex.captures_iter(&text[start..]).skip(matches_before(occurrence));
        let mut copied = 0;
        out.write(before)?;
        for groups in matches.take(if occurrence == 0 { usize::MAX } else { 1 }) {
            let whole = groups.get_match();
            out.write(&bytes[copied..whole.start()])?;
            expand(row.text(2)?, &groups, bytes, out)?;
            copied = whole.end();
        }
        out.write(&bytes[copied..]).map(Some)
    })
}

/// Writes a replacement. After a backslash, a digit is a group, and any other byte is itself.
fn expand(
    mut replacement: &[u8],
    groups: &Captures<'_>,
    text: &[u8],
    out: &mut StringWriter,
) -> Result<()> {
    while let Some(backslash) = memchr::memchr(b'\\', replacement) {
        out.write(&replacement[..backslash])?;
        let Some((escaped, rest)) = replacement[backslash + 1..].split_first() else {
            return Ok(());
        };
        match char::from(*escaped).to_digit(10).map(|it| it as usize) {
            Some(number) if number >= groups.len() => {
                return Err(error("Substitution number is out of range"));
            }
            Some(number) => out.write(groups.get(number).map_or(&[], |it| &text[it.range()]))?,
            None => out.write(&[*escaped])?,
        }
        replacement = rest;
    }
    out.write(replacement)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{check, check_in};
    use crate::tipb::ScalarFuncSig::*;

    #[test]
    fn patterns_have_the_syntax_of_re2() {
        check(&[
            (RegexpLikeSig, r"'٣', '\d'", "0"),
            (RegexpLikeSig, r"'é', '^[\W]$'", "1"),
            (RegexpLikeSig, r"'éa', '\ba'", "1"),
            (RegexpLikeSig, r"'a{,2}', '^a{,2}$'", "1"),
            (RegexpLikeSig, r"'[&', '^[[&&]+$'", "1"),
            (RegexpLikeSig, r"']-', '^[]-]+$'", "1"),
            (RegexpLikeSig, r"'<a.>', '\<\Qa.\E\76'", "1"),
            (RegexpLikeSig, r"'αb', '\p{Greek}\P{^Ll}'", "1"),
            (RegexpLikeSig, r"'aB', '(?P<x>a)(?ii-s:b)'", "1"),
            (RegexpLikeSig, r"x'61FF62', '^a.b$'", "1"),
        ]);
    }

    #[test]
    fn the_last_flag_overrides_the_collation() {
        check(&[(RegexpLikeSig, "'É', 'é'", "0"), (RegexpLikeSig, "'a\nB', '^b', 'cim'", "1")]);
        let examples = [
            (RegexpLikeSig, "'É', 'é'", "1"),
            (RegexpLikeSig, "'É', 'é', 'ic'", "0"),
            (RegexpLikeSig, "'a', ''", "1139: Got error 'Empty pattern is invalid' from regexp"),
            (RegexpLikeSig, "'a', 'a', 'x'", "1139: Got error 'Invalid match type' from regexp"),
        ];
        check_in("utf8mb4", -224, &examples);
    }

    #[test]
    fn positions_count_characters() {
        let beyond =
            "1139: Got error 'Index out of bounds in regular expression search' from regexp";
        check(&[
            (RegexpInStrSig, "'äb äb äb', 'äb', 2, 2, 1", "9"),
            (RegexpInStrSig, "'abc', 'x'", "0"),
            (RegexpSubstrSig, "'äb öc', '^.c', 4", "'öc'"),
            (RegexpSubstrSig, "'abc', '.', 1, 4", "NULL"),
            (RegexpSubstrSig, "'', 'a*', 1", "''"),
            (RegexpSubstrSig, "'äb', '.', 3", beyond),
            (RegexpSubstrSig, "'äb', '.', -9223372036854775808", beyond),
        ]);
    }

    #[test]
    fn replacements_refer_to_groups() {
        let missing = "1139: Got error 'Substitution number is out of range' from regexp";
        check(&[
            (RegexpReplaceSig, r"'ab cd', '(\w)(\w)', '\2\1$1\\\'", r"'ba$1\ dc$1\'"),
            (RegexpReplaceSig, "'äaaa', 'a', 'x', 3, 2", "'äaax'"),
            (RegexpReplaceSig, "'baac', 'a*', '-'", "'-b-c-'"),
            (RegexpReplaceSig, r"'b', '(a)?b', '[\1]'", "'[]'"),
            (RegexpReplaceSig, r"'a', 'a', '\1'", missing),
        ]);
    }
}
