//! Regular expressions with TiDB's syntax, flags and errors, searched in linear time.

mod syntax;

use std::borrow::Cow;

use bytes::Bytes;
use regex::{Regex, RegexBuilder};

use crate::error::{Error, Result, code};
use crate::limits::{REGEXP_MEMORY_MAX, REGEXP_PATTERN_SIZE_MAX, REGEXPS_MAX};
use syntax::SyntaxError;

/// Flags of a match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct MatchFlags {
    is_case_insensitive: bool,
    is_multi_line: bool,
    dot_matches_newline: bool,
}

impl MatchFlags {
    /// Parses MySQL's match type. The last `c` or `i` overrides the case of the collation.
    pub(crate) fn parse(letters: &[u8], is_case_insensitive: bool) -> Result<Self> {
        let mut flags =
            Self { is_case_insensitive, is_multi_line: false, dot_matches_newline: false };
        for letter in letters {
            match letter {
                b'c' | b'i' => flags.is_case_insensitive = *letter == b'i',
                b'm' => flags.is_multi_line = true,
                b's' => flags.dot_matches_newline = true,
                _ => return Err(error("Invalid match type")),
            }
        }
        Ok(flags)
    }

    /// Puts the flags before a pattern, as TiDB does, whose errors quote them.
    fn prefix(self, pattern: &[u8]) -> Vec<u8> {
        let states = [self.is_case_insensitive, self.is_multi_line, self.dot_matches_newline];
        let letters = b"ims".iter().zip(states).filter_map(|(it, is_set)| is_set.then_some(*it));
        match Vec::from_iter(letters)[..] {
            [] => pattern.to_vec(),
            ref letters => [b"(?", letters, b")", pattern].concat(),
        }
    }
}

/// Expressions that a request has compiled last, the newest first.
#[derive(Default)]
pub(crate) struct RegexpCache(Vec<(Bytes, MatchFlags, Regex)>);

impl RegexpCache {
    pub(crate) fn get(&mut self, pattern: &Bytes, flags: MatchFlags) -> Result<&Regex> {
        if let Some(position) = self.0.iter().position(|it| it.1 == flags && it.0 == pattern) {
            return Ok(&self.0[position].2);
        }
        if pattern.is_empty() {
            return Err(error("Empty pattern is invalid"));
        }
        self.0.truncate(REGEXPS_MAX - 1);
        let regex = compile(&flags.prefix(pattern))?;
        Ok(&self.0.insert_mut(0, (Bytes::copy_from_slice(pattern), flags, regex)).2)
    }
}

fn compile(pattern: &[u8]) -> Result<Regex> {
    let text = String::from_utf8_lossy(pattern);
    let too_large = || invalid(SyntaxError("expression too large", &text));
    let translation = match text {
        _ if text.len() > REGEXP_PATTERN_SIZE_MAX => return Err(too_large()),
        Cow::Owned(_) => return Err(invalid(SyntaxError("invalid UTF-8", &text))),
        Cow::Borrowed(text) => syntax::translate(text).map_err(invalid)?,
    };
    RegexBuilder::new(&translation).size_limit(REGEXP_MEMORY_MAX).build().map_err(|_| too_large())
}

/// Creates the error of a function of regular expressions.
pub(crate) fn error(message: &str) -> Error {
    Error::sql(code::REGEXP, format!("Got error '{message:.64}' from regexp"))
}

fn invalid(SyntaxError(description, part): SyntaxError<'_>) -> Error {
    error(&format!("error parsing regexp: {description}: `{part}`"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn mistakes_have_the_descriptions_of_tidb() {
        for (pattern, description) in [
            ("(a", "missing closing ): `(a`"),
            ("a)", "unexpected ): `a)`"),
            ("a[b", "missing closing ]: `[b`"),
            ("a*+", "invalid nested repetition operator: `*+`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("[z-a]", "invalid character class range: `z-a`"),
            (r"\p{Dash}", r"invalid character class range: `\p{Dash}`"),
            (r"\p{gc=L}", r"invalid character class range: `\p{gc=L}`"),
            (r"(a)\1", r"invalid escape sequence: `\1`"),
            (r"(a{999}){999}", r"expression too large: `(a{999}){999}`"),
        ] {
            assert_eq!(
                compile(pattern.as_bytes()).unwrap_err().to_string(),
                format!("Got error 'error parsing regexp: {description}' from regexp"),
            );
        }
    }

    #[test]
    fn classes_of_unicode_are_categories_and_scripts() {
        let regex = compile(br"^\pL\p{Lu}\p{Greek}\p{^Greek}\P{Nd}\p{Any}$").unwrap();
        assert!(regex.is_match("aBγd-7"));
        assert!(!regex.is_match("aBcd-7"));
    }

    #[test]
    fn long_repetitions_compile_and_endless_nesting_is_refused() {
        let nested = |depth| format!("{}a{}", "(".repeat(depth), ")*".repeat(depth));
        assert!(compile(b".{1000}").is_ok() && compile(nested(100).as_bytes()).is_ok());
        assert!(compile(nested(20_000).as_bytes()).is_err());
    }

    #[test]
    fn the_cache_is_bounded_and_tells_flags_apart() {
        let mut cache = RegexpCache::default();
        for count in 1..=REGEXPS_MAX {
            for is_case_insensitive in [true, false, true] {
                let flags = MatchFlags::parse(b"", is_case_insensitive).unwrap();
                let regex = cache.get(&"a".repeat(count).into(), flags).unwrap();
                assert_eq!(regex.is_match(&"A".repeat(count)), is_case_insensitive);
            }
            assert_eq!(cache.0.len(), REGEXPS_MAX.min(2 * count));
        }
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
