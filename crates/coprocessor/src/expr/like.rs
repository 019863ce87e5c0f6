//! `LIKE`.

use bytes::Bytes;

use super::EvalType;
use super::kernel::{Call, Kernel, collect};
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

/// Takes the text, the pattern and the escape character.
pub(super) fn compile(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::String, EvalType::String, EvalType::Int])?;
    let collation = call.result.collation()?;
    Ok(Box::new(move |columns, rows, _| {
        let (texts, patterns) = (Bytes::values(&columns[0])?, Bytes::values(&columns[1])?);
        let escapes = i64::values(&columns[2])?;
        let (mut characters, mut tokens, mut parsed) = (Vec::new(), Vec::new(), None);
        collect(rows, |row| {
            let (Some(text), Some(pattern)) =
                (texts.get(row), patterns.get(row).zip(escapes.get(row)))
            else {
                return Ok(None);
            };
            if parsed.replace(pattern) != Some(pattern) {
                collation.characters(pattern.0, &mut characters);
                tokens = parse(&characters, char::from(*pattern.1 as u8));
            }
            collation.characters(text, &mut characters);
            Ok(Some(i64::from(matches(&characters, &tokens, collation))))
        })
    }))
}

fn parse(pattern: &[char], escape: char) -> Vec<Token> {
    let (mut characters, mut tokens) = (pattern.iter().copied(), Vec::new());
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
    let (mut at, mut next, mut retry) = (0, 0, None);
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
    use super::*;

    #[test]
    fn patterns_match_whole_texts() {
        for (text, pattern, is_match) in [
            ("", "%", true),
            ("", "_", false),
            ("abab", "%ab", true),
            ("abac", "%a_%b", false),
            ("ä", "_", true),
            ("a ", "a", false),
            ("50%", "50\\%", true),
            ("500", "50\\%", false),
            ("a\\", "a\\", true),
        ] {
            let [characters, pattern] = [text, pattern].map(|it| Vec::from_iter(it.chars()));
            let found = matches(&characters, &parse(&pattern, '\\'), Collation::Padded);
            assert_eq!(found, is_match, "{text} {pattern:?}");
        }
    }
}
