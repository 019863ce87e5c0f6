//! `LIKE`.

use bytes::Bytes;
use memchr::memmem::Finder;

use super::EvalType;
use super::kernel::{Call, Kernel, collect};
use crate::charset;
use crate::collation::Collation;
use crate::column::Element;
use crate::error::Result;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    Literal(char),
    /// `_`.
    One,
    /// `%`.
    Any,
}

/// Parsed pattern.
enum Pattern {
    /// Bytes around each `%`, for a pattern without `_` in a collation that needs no weights.
    Parts(Vec<Finder<'static>>),
    Tokens(Vec<Token>),
}

/// Most `%` of [`Pattern::Parts`], each of which takes some hundred bytes.
const PARTS_MAX: usize = 64;

/// Takes the text, the pattern and the escape character.
pub(super) fn compile(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::String, EvalType::String, EvalType::Int])?;
    let collation = call.result.collation()?;
    Ok(Box::new(move |columns, rows, _| {
        let texts = Bytes::values(&columns[0])?;
        let patterns = Bytes::values(&columns[1])?;
        let escapes = i64::values(&columns[2])?;
        let mut characters = Vec::new();
        let mut parsed = Pattern::Tokens(vec![]);
        let mut source = None;
        collect(rows, |row| {
            let (Some(text), Some(pattern)) =
                (texts.get(row), patterns.get(row).zip(escapes.get(row)))
            else {
                return Ok(None);
            };
            if source.replace(pattern) != Some(pattern) {
                parsed = Pattern::new(pattern.0, char::from(*pattern.1 as u8), collation);
            }
            Ok(Some(i64::from(match &parsed {
                Pattern::Parts(parts) => has_parts(text, parts),
                Pattern::Tokens(tokens) => {
                    matches(split(text, collation, &mut characters), tokens, collation)
                }
            })))
        })
    }))
}

impl Pattern {
    fn new(pattern: &[u8], escape: char, collation: Collation) -> Self {
        let tokens = parse(split(pattern, collation, &mut Vec::new()), escape);
        // A literal U+FFFD also matches an invalid byte.
        let needs_characters = collation.is_case_insensitive()
            || tokens.contains(&Token::One)
            || tokens.contains(&Token::Literal(char::REPLACEMENT_CHARACTER));
        let parts = tokens.split(|token| *token == Token::Any);
        if needs_characters || parts.clone().count() > PARTS_MAX {
            return Self::Tokens(tokens);
        }
        let finder = |part: &[Token]| {
            let literals = part.iter().filter_map(|token| match token {
                Token::Literal(character) => Some(*character),
                _ => None,
            });
            let bytes = if matches_bytes(collation) {
                literals.map(|it| it as u8).collect()
            } else {
                String::from_iter(literals).into_bytes()
            };
            Finder::new(&bytes).into_owned()
        };
        Self::Parts(parts.map(finder).collect())
    }
}

/// Returns true if `_` stands for a byte. In TiDB it also does in `gb18030_bin`.
fn matches_bytes(collation: Collation) -> bool {
    matches!(collation, Collation::Binary | Collation::Gb18030Bin)
}

/// Splits a text into the units that `_` stands for.
fn split<'a>(text: &[u8], collation: Collation, buffer: &'a mut Vec<char>) -> &'a [char] {
    buffer.clear();
    if matches_bytes(collation) || text.is_ascii() {
        buffer.extend(text.iter().copied().map(char::from))
    } else {
        buffer.extend(charset::characters(text))
    }
    buffer
}

/// Returns true if a text has the first and last part at its ends, and the others in between.
fn has_parts(text: &[u8], parts: &[Finder<'_>]) -> bool {
    let [first, middle @ .., last] = parts else {
        return parts.iter().all(|only| only.needle() == text);
    };
    let inner = text.strip_prefix(first.needle()).and_then(|it| it.strip_suffix(last.needle()));
    let after = |rest: &'_ [u8], part: &Finder<'_>| Some(part.find(rest)? + part.needle().len());
    inner
        .and_then(|inner| middle.iter().try_fold(inner, |rest, it| Some(&rest[after(rest, it)?..])))
        .is_some()
}

fn parse(pattern: &[char], escape: char) -> Vec<Token> {
    let mut characters = pattern.iter().copied();
    let mut tokens = Vec::new();
    while let Some(character) = characters.next() {
        tokens.push(match character {
            _ if character == escape => Token::Literal(characters.next().unwrap_or(escape)),
            '_' => Token::One,
            '%' => Token::Any,
            _ => Token::Literal(character),
        });
    }
    tokens
}

/// Matches from the left. After a mismatch only the last `%` has to take one more character.
fn matches(text: &[char], tokens: &[Token], collation: Collation) -> bool {
    let mut at = 0;
    let mut next = 0;
    let mut retry = None;
    while at < text.len() {
        (at, next) = match (tokens.get(next), retry) {
            (Some(Token::Any), _) => *retry.insert((at, next + 1)),
            (Some(Token::One), _) => (at + 1, next + 1),
            (Some(Token::Literal(it)), _) if collation.is_same_character(*it, text[at]) => {
                (at + 1, next + 1)
            }
            (_, Some((from, after_any))) => *retry.insert((from + 1, after_any)),
            (_, None) => return false,
        };
    }
    tokens[next..].iter().all(|token| *token == Token::Any)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{check, check_in};
    use crate::tipb::ScalarFuncSig::*;

    #[test]
    fn patterns_match_whole_texts() {
        check(&[
            (LikeSig, "'', '%', 92", "1"),
            (LikeSig, "'', '_', 92", "0"),
            (LikeSig, "'abab', '%ab', 92", "1"),
            (LikeSig, "'aba', 'ab%ba', 92", "0"),
            (LikeSig, "'xbyaz', '%a%b%', 92", "0"),
            (LikeSig, "'xäybz', '%ä%%b%', 92", "1"),
            (LikeSig, "'abac', '%a_%b', 92", "0"),
            (LikeSig, "'ä', '_', 92", "1"),
            (LikeSig, "'a ', 'a', 92", "0"),
            (LikeSig, r"'50%', '50\%', 92", "1"),
            (LikeSig, r"'500', '50\%', 92", "0"),
            (LikeSig, r"'a\', 'a\', 92", "1"),
        ]);
    }

    #[test]
    fn collations_compare_single_characters() {
        check_in(
            "binary",
            -63,
            &[(LikeSig, "'ä', '__', 92", "1"), (LikeSig, "'ä', x'C325', 92", "1")],
        );
        check_in("gbk", -28, &[(LikeSig, "'中A', '_a', 92", "1")]);
        let examples = [
            (LikeSig, "'Ä', 'a', 92", "1"),
            (LikeSig, "'ß', 'ss', 92", "0"),
            (LikeSig, "'😀', '😎', 92", "0"),
        ];
        check_in("utf8mb4", -224, &examples);
        check_in("utf8mb4", -255, &examples);
    }
}
