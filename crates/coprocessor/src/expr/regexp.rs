//! Regular expressions: `REGEXP_LIKE`, `REGEXP_INSTR`, `REGEXP_SUBSTR` and `REGEXP_REPLACE`.
//!
//! A search takes time linear in the text. Positions count characters from 1, and the text before
//! a start position is cut off, so `^` matches there.

mod syntax;

use std::borrow::Cow;
use std::cell::{RefCell, RefMut};

use bytes::Bytes;
use regex::{Captures, Regex, RegexBuilder};

use super::EvalType::{self, Int};
use super::kernel::{Call, Kernel};
use super::row::{Row, StringWriter, build, strict};
use super::signature::unsupported;
use crate::charset;
use crate::collation::Collation;
use crate::error::{Error, Result, code};
use crate::limits::{REGEXP_MEMORY_MAX, REGEXP_PATTERN_SIZE_MAX};
use syntax::SyntaxError;

const TEXT: EvalType = EvalType::String;

/// Compiles the function with a number of `tipb.ScalarFuncSig`.
pub(super) fn compile(signature: i32, call: &mut Call<'_>) -> Result<Kernel> {
    match signature {
        4313 => is_match(call),
        4315 => position(call),
        4317 => replace(call),
        4319 => substring(call),
        _ => Err(unsupported(signature)),
    }
}

/// Compiler of the patterns of one call, which keeps the last.
struct PatternCache {
    is_case_insensitive: bool,
    /// Position of the argument with the flags.
    flags_at: usize,
    last: RefCell<Option<([Bytes; 2], Regex)>>,
}

impl PatternCache {
    /// Converts the arguments of a call. The pattern is the second one, and flags are the last.
    fn new(call: &mut Call<'_>, required: usize, types: &[EvalType]) -> Result<Self> {
        call.expect_at_least(required, types)?;
        let is_case_insensitive = Collation::is_case_insensitive_id(call.result.collation_id);
        Ok(Self { is_case_insensitive, flags_at: types.len() - 1, last: RefCell::default() })
    }

    fn get(&self, row: Row<'_>) -> Result<RefMut<'_, Regex>> {
        let source @ [pattern, flags] = [row.text(1)?, row.text(self.flags_at)?];
        let mut last = self.last.borrow_mut();
        let entry = match last.take() {
            Some(entry) if entry.0.each_ref() == source => entry,
            _ => (source.map(Bytes::clone), self.compile(pattern, flags)?),
        };
        Ok(RefMut::map(last, |last| &mut last.insert(entry).1))
    }

    fn compile(&self, pattern: &[u8], flags: &[u8]) -> Result<Regex> {
        if pattern.is_empty() {
            return Err(error("Empty pattern is invalid"));
        }
        if !flags.iter().all(|flag| b"cims".contains(flag)) {
            return Err(error("Invalid match type"));
        }
        let case = flags.iter().rfind(|flag| b"ci".contains(flag));
        let is_case_insensitive = case.map_or(self.is_case_insensitive, |flag| *flag == b'i');
        let is_set =
            |flag: &u8| if *flag == b'i' { is_case_insensitive } else { flags.contains(flag) };
        // As in TiDB, whose errors quote this prefix.
        match Vec::from_iter(b"ims".iter().copied().filter(is_set))[..] {
            [] => compile_pattern(pattern),
            ref flags => compile_pattern(&[b"(?", flags, b")", pattern].concat()),
        }
    }
}

fn compile_pattern(pattern: &[u8]) -> Result<Regex> {
    let text = String::from_utf8_lossy(pattern);
    let too_large = || invalid(SyntaxError("expression too large", &text));
    let translation = match text {
        _ if text.len() > REGEXP_PATTERN_SIZE_MAX => return Err(too_large()),
        Cow::Owned(_) => return Err(invalid(SyntaxError("invalid UTF-8", &text))),
        Cow::Borrowed(text) => syntax::translate(text).map_err(invalid)?,
    };
    RegexBuilder::new(&translation).size_limit(REGEXP_MEMORY_MAX).build().map_err(|_| too_large())
}

fn error(message: &str) -> Error {
    Error::sql(code::REGEXP, format!("Got error '{message:.64}' from regexp"))
}

fn invalid(SyntaxError(description, part): SyntaxError<'_>) -> Error {
    error(&format!("error parsing regexp: {description}: `{part}`"))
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
fn is_match(call: &mut Call<'_>) -> Result<Kernel> {
    let patterns = PatternCache::new(call, 2, &[TEXT; 3])?;
    Ok(strict(move |row, _| {
        Ok(Some(i64::from(patterns.get(row)?.is_match(&haystack(row.text(0)?)))))
    }))
}

/// Takes text, pattern, start position, occurrence and flags.
fn substring(call: &mut Call<'_>) -> Result<Kernel> {
    let patterns = PatternCache::new(call, 2, &[TEXT, TEXT, Int, Int, TEXT])?;
    Ok(strict(move |row, _| {
        let (bytes, skipped) = (row.text(0)?, matches_before(row.int_or(3, 1)?));
        let text = haystack(bytes);
        let start = start_of(&text, row.int_or(2, 1)?)?;
        let found = patterns.get(row)?.find_iter(&text[start..]).nth(skipped);
        Ok(found.map(|it| bytes.slice(start + it.start()..start + it.end())))
    }))
}

/// Takes text, pattern, start position, occurrence, 1 for the end of the match, and flags.
fn position(call: &mut Call<'_>) -> Result<Kernel> {
    let patterns = PatternCache::new(call, 2, &[TEXT, TEXT, Int, Int, Int, TEXT])?;
    Ok(strict(move |row, _| {
        let (text, skipped) = (haystack(row.text(0)?), matches_before(row.int_or(3, 1)?));
        let start = start_of(&text, row.int_or(2, 1)?)?;
        let side @ (0 | 1) = row.int_or(4, 0)? else {
            return Err(error("Incorrect arguments to regexp_instr: return_option must be 1 or 0"));
        };
        let found = patterns.get(row)?.find_iter(&text[start..]).nth(skipped);
        let at = found.map(|it| start + if side == 0 { it.start() } else { it.end() });
        Ok(Some(at.map_or(0, |at| text[..at].chars().count() as i64 + 1)))
    }))
}

/// Takes text, pattern, replacement, start position, occurrence or 0 for all, and flags.
fn replace(call: &mut Call<'_>) -> Result<Kernel> {
    let patterns = PatternCache::new(call, 3, &[TEXT, TEXT, TEXT, Int, Int, TEXT])?;
    Ok(build(move |row, out| {
        let (text, occurrence) = (haystack(row.text(0)?), row.int_or(4, 0)?);
        let start = start_of(&text, row.int_or(3, 1)?)?;
        let ((before, bytes), regex) = (row.text(0)?.split_at(start), patterns.get(row)?);
        let matches = regex.captures_iter(&text[start..]).skip(matches_before(occurrence));
        let mut copied = 0;
        out.write(before)?;
        for groups in matches.take(if occurrence == 0 { usize::MAX } else { 1 }) {
            let whole = groups.get_match();
            out.write(&bytes[copied..whole.start()])?;
            expand(row.text(2)?, &groups, bytes, out)?;
            copied = whole.end();
        }
        out.write(&bytes[copied..])
    }))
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
    use proptest::prelude::*;

    use super::super::examples::{check, check_in, evaluate};
    use super::*;

    #[test]
    fn patterns_have_the_syntax_of_re2() {
        check(&[
            (4313, r"'٣', '\d'", "0"),
            (4313, r"'é', '^[\W]$'", "1"),
            (4313, r"'éa', '\ba'", "1"),
            (4313, r"'a{,2}', '^a{,2}$'", "1"),
            (4313, r"'[&', '^[[&&]+$'", "1"),
            (4313, r"']-', '^[]-]+$'", "1"),
            (4313, r"'<a.>', '\<\Qa.\E\76'", "1"),
            (4313, r"'αb', '\p{Greek}\P{^Ll}'", "1"),
            (4313, r"'aB', '(?P<x>a)(?ii-s:b)'", "1"),
            (4313, r"x'61FF62', '^a.b$'", "1"),
        ]);
    }

    #[test]
    fn mistakes_have_the_descriptions_of_tidb() {
        for (pattern, description) in [
            ("(a", "missing closing ): `(a`"),
            ("a)", "unexpected ): `a)`"),
            ("a[b", "missing closing ]: `[b`"),
            ("a*+", "invalid nested repetition operator: `*+`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("[z-a]", "invalid character class range: `z-a`"),
            (r"(a)\1", r"invalid escape sequence: `\1`"),
            (r"(\pL{999}){999}", r"expression too large: `(\pL{999}){999}`"),
        ] {
            assert_eq!(
                evaluate(4313, &format!("'', '{pattern}'"), ("utf8mb4", -46)),
                format!("1139: Got error 'error parsing regexp: {description}' from regexp"),
            );
        }
    }

    #[test]
    fn the_last_flag_overrides_the_collation() {
        check(&[(4313, "'É', 'é'", "0"), (4313, "'a\nB', '^b', 'cim'", "1")]);
        let examples = [
            (4313, "'É', 'é'", "1"),
            (4313, "'É', 'é', 'ic'", "0"),
            (4313, "'a', ''", "1139: Got error 'Empty pattern is invalid' from regexp"),
            (4313, "'a', 'a', 'x'", "1139: Got error 'Invalid match type' from regexp"),
        ];
        check_in("utf8mb4", -224, &examples);
    }

    #[test]
    fn positions_count_characters() {
        let beyond =
            "1139: Got error 'Index out of bounds in regular expression search' from regexp";
        check(&[
            (4315, "'äb äb äb', 'äb', 2, 2, 1", "9"),
            (4315, "'abc', 'x'", "0"),
            (4319, "'äb öc', '^.c', 4", "'öc'"),
            (4319, "'abc', '.', 1, 4", "NULL"),
            (4319, "'', 'a*', 1", "''"),
            (4319, "'äb', '.', 3", beyond),
            (4319, "'äb', '.', -9223372036854775808", beyond),
        ]);
    }

    #[test]
    fn replacements_refer_to_groups() {
        let missing = "1139: Got error 'Substitution number is out of range' from regexp";
        check(&[
            (4317, r"'ab cd', '(\w)(\w)', '\2\1$1\\\'", r"'ba$1\ dc$1\'"),
            (4317, "'äaaa', 'a', 'x', 3, 2", "'äaax'"),
            (4317, "'baac', 'a*', '-'", "'-b-c-'"),
            (4317, r"'b', '(a)?b', '[\1]'", "'[]'"),
            (4317, r"'a', 'a', '\1'", missing),
        ]);
    }

    proptest! {
        #[test]
        fn the_crate_accepts_every_translation(
            pattern in r"([-\[\](){}?*+|^$:,&~<>01aiPé. \\]|\\[bdpQEx]|\(\?|\[:word:\]){1,8}",
        ) {
            if let Ok(translation) = syntax::translate(&pattern) {
                prop_assert!(regex_syntax::parse(&translation).is_ok(), "{translation}");
            }
        }
    }
}
