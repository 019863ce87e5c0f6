//! Grammar of JSON text (RFC 8259). As in TiDB, strings need not be valid UTF-8.

use crate::limits::JSON_TEXT_DEPTH_MAX;

/// Checks a text without recursion, because it may nest more deeply than a document.
pub(crate) fn is_valid(text: &[u8]) -> bool {
    check(Tokens(text)).is_some()
}

fn check(mut tokens: Tokens<'_>) -> Option<()> {
    // Brackets that close the open arrays and objects.
    let mut open = Vec::new();
    loop {
        if open.last() == Some(&b"}") {
            (tokens.next()?.starts_with(b"\"") && tokens.accept(b":")).then_some(())?;
        }
        match tokens.next()? {
            bracket @ (b"[" | b"{") if open.len() < JSON_TEXT_DEPTH_MAX => {
                let end = if bracket == b"[" { b"]" } else { b"}" };
                if !tokens.accept(end) {
                    open.push(end);
                    continue;
                }
            }
            b"null" | b"true" | b"false" | [b'"', ..] => {}
            other => is_number(other).then_some(())?,
        }
        while open.pop_if(|end| tokens.accept(*end)).is_some() {}
        if open.is_empty() {
            return tokens.skip_blanks().is_empty().then_some(());
        }
        tokens.accept(b",").then_some(())?;
    }
}

/// Punctuation, valid strings with their quotes, and words. They end at anything else.
pub(super) struct Tokens<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let is_in_word = |it: &&u8| it.is_ascii_alphanumeric() || b"+-.".contains(it);
        let size = match self.skip_blanks() {
            [b'[' | b']' | b'{' | b'}' | b',' | b':', ..] => 1,
            [b'"', content @ ..] => string_size(content)? + 2,
            other => other.iter().take_while(is_in_word).count(),
        };
        self.0.split_off(..size).filter(|token| !token.is_empty())
    }
}

impl<'a> Tokens<'a> {
    /// Reads this punctuation if it is next.
    pub(super) fn accept(&mut self, mark: &[u8]) -> bool {
        self.skip_blanks().strip_prefix(mark).inspect(|rest| self.0 = rest).is_some()
    }

    fn skip_blanks(&mut self) -> &'a [u8] {
        while let [b' ' | b'\t' | b'\n' | b'\r', rest @ ..] = self.0 {
            self.0 = rest;
        }
        self.0
    }
}

/// Returns the position of the quote that ends a valid string.
fn string_size(content: &[u8]) -> Option<usize> {
    let mut rest = content;
    loop {
        rest = match rest {
            [b'"', ..] => return Some(content.len() - rest.len()),
            [b'\\', b'u', rest @ ..] if rest.get(..4)?.iter().all(u8::is_ascii_hexdigit) => rest,
            [b'\\', letter, rest @ ..] if br#""\/bfnrt"#.contains(letter) => rest,
            [] | [b'\\' | ..b' ', ..] => return None,
            [_, rest @ ..] => rest,
        };
    }
}

fn is_number(word: &[u8]) -> bool {
    let are_digits = |it: &[u8]| !it.is_empty() && it.iter().all(u8::is_ascii_digit);
    let mut parts = word.strip_prefix(b"-").unwrap_or(word).splitn(2, |it| b"eE".contains(it));
    let mut mantissa = parts.next().unwrap_or_default().splitn(2, |it| *it == b'.');
    mantissa.next().is_some_and(|whole| are_digits(whole) && !matches!(whole, [b'0', _, ..]))
        && mantissa.all(are_digits)
        && parts.all(|exponent| match exponent {
            [b'+' | b'-', digits @ ..] | digits => are_digits(digits),
        })
}
