//! Translation of patterns from the syntax of RE2, which TiDB has, to that of the `regex` crate.
//!
//! The two look alike, but in RE2 `\d`, `\s`, `\w` and `\b` know only ASCII; `\Q…\E` and octal
//! escapes exist; and `\<`, a `{` without a count, and `[`, `&&` and `--` in a class are literal.
//! Unlike RE2, the translation refuses a repetition right after a group of flags, as in `a(?i)*`.

use std::fmt::Write;

/// Largest count of a repetition.
const COUNT_MAX: u32 = 1000;

const INVALID_RANGE: &str = "invalid character class range";

#[rustfmt::skip]
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];

/// Mistake in a pattern: TiDB's description, and the part that has it.
pub(super) struct SyntaxError<'a>(pub(super) &'static str, pub(super) &'a str);

type Result<'a, T> = std::result::Result<T, SyntaxError<'a>>;

/// Item before a repetition operator.
#[derive(Clone, Copy)]
enum Previous<'a> {
    Nothing,
    Operand,
    /// Another operator, with which this part of the pattern begins.
    Repetition(&'a str),
}

struct Translator<'a> {
    /// Part of the pattern that has not been read.
    rest: &'a str,
    out: String,
}

pub(super) fn translate(pattern: &str) -> Result<'_, String> {
    let mut this = Translator { rest: pattern, out: String::new() };
    let mut open_groups = 0_usize;
    let mut previous = Previous::Nothing;
    loop {
        let start = this.rest;
        if this.repetition(previous)? {
            previous = Previous::Repetition(start);
            continue;
        }
        let Some(character) = this.next() else { break };
        previous = if "(|".contains(character) { Previous::Nothing } else { Previous::Operand };
        match character {
            '(' => open_groups += usize::from(this.group(start)?),
            ')' => {
                open_groups =
                    open_groups.checked_sub(1).ok_or(SyntaxError("unexpected )", pattern))?;
                this.out.push(')');
            }
            '[' => this.class(start)?,
            '\\' => this.escape(start)?,
            '|' | '^' | '$' | '.' => this.out.push(character),
            _ => this.literal(character),
        }
    }
    if open_groups == 0 { Ok(this.out) } else { Err(SyntaxError("missing closing )", pattern)) }
}

impl<'a> Translator<'a> {
    fn next(&mut self) -> Option<char> {
        let character = self.rest.chars().next()?;
        self.rest = &self.rest[character.len_utf8()..];
        Some(character)
    }

    /// Skips a prefix, if it is there.
    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Reads up to a terminator, if there is one, and skips it.
    fn until(&mut self, terminator: &str) -> Option<&'a str> {
        let (before, after) = self.rest.split_once(terminator)?;
        self.rest = after;
        Some(before)
    }

    /// Returns the part that has been read since `start` was the rest.
    fn since(&self, start: &'a str) -> &'a str {
        &start[..start.len() - self.rest.len()]
    }

    fn literal(&mut self, character: char) {
        if character.is_alphanumeric() {
            self.out.push(character)
        } else {
            _ = write!(self.out, r"\x{{{:X}}}", u32::from(character))
        }
    }

    /// Translates a repetition operator, if one comes next.
    fn repetition(&mut self, previous: Previous<'a>) -> Result<'a, bool> {
        let start = self.rest;
        if let Some((min, max, rest)) = counts(start) {
            self.rest = rest;
            if min > max || max > COUNT_MAX {
                return Err(SyntaxError("invalid repeat count", self.since(start)));
            }
        } else if !["*", "+", "?"].iter().any(|it| self.skip(it)) {
            return Ok(false);
        }
        self.skip("?");
        self.out += self.since(start);
        match previous {
            Previous::Operand => Ok(true),
            Previous::Nothing => {
                Err(SyntaxError("missing argument to repetition operator", self.since(start)))
            }
            Previous::Repetition(first) => {
                Err(SyntaxError("invalid nested repetition operator", self.since(first)))
            }
        }
    }

    /// Translates the start of a group. Returns false if it only sets flags, and has ended.
    fn group(&mut self, start: &'a str) -> Result<'a, bool> {
        // Replacements refer to groups by number, so names are dropped.
        if self.skip("?P<") || self.skip("?<") {
            let name = self.until(">").ok_or(SyntaxError("invalid named capture", start))?;
            if name.is_empty() || !name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_') {
                return Err(SyntaxError("invalid named capture", self.since(start)));
            }
        } else if self.skip("?") {
            return self.flags(start);
        }
        self.out.push('(');
        Ok(true)
    }

    fn flags(&mut self, start: &'a str) -> Result<'a, bool> {
        const FLAGS: &str = "imsU";
        let letters = |this: &mut Self| {
            let from = this.rest;
            this.rest = from.trim_start_matches(|it| FLAGS.contains(it));
            this.since(from)
        };
        let set = letters(self);
        let cleared = self.skip("-").then(|| letters(self));
        let (Some(end @ (':' | ')')), false) = (self.next(), cleared == Some("")) else {
            return Err(SyntaxError("invalid or unsupported Perl syntax", self.since(start)));
        };
        // The crate wants at least one flag, and none twice. `u` is set anyway.
        let cleared = cleared.unwrap_or_default();
        self.out += "(?u";
        self.out.extend(FLAGS.chars().filter(|it| set.contains(*it) && !cleared.contains(*it)));
        self.out.extend((!cleared.is_empty()).then_some('-'));
        self.out.extend(FLAGS.chars().filter(|it| cleared.contains(*it)));
        self.out.push(end);
        Ok(end == ':')
    }

    /// Translates an escape outside of a class, after its backslash.
    fn escape(&mut self, start: &'a str) -> Result<'a, ()> {
        if self.skip("Q") {
            let quoted = self.until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            for character in quoted.chars() {
                self.literal(character);
            }
        } else if ["A", "z", "b", "B"].iter().any(|it| self.skip(it)) {
            _ = write!(self.out, "(?-u:{})", self.since(start));
        } else {
            self.rest = start;
            if !self.escaped_class()? {
                let character = self.character(start)?;
                self.literal(character);
            }
        }
        Ok(())
    }

    /// Translates a class such as `\d` or `\p{Greek}`, if one comes next.
    fn escaped_class(&mut self) -> Result<'a, bool> {
        let start = self.rest;
        let &[b'\\', letter, ..] = start.as_bytes() else { return Ok(false) };
        let negation = if letter.is_ascii_uppercase() { "^" } else { "" };
        let members = match letter.to_ascii_lowercase() {
            b'd' => "0-9",
            b's' => r"\t\n\f\r ",
            b'w' => "0-9A-Za-z_",
            b'p' => "",
            _ => return Ok(false),
        };
        self.rest = &start[2..];
        _ = write!(self.out, "[{negation}{members}");
        if members.is_empty() {
            self.property(start)?;
        }
        self.out.push(']');
        Ok(true)
    }

    /// Translates the name of a category or a script of Unicode.
    fn property(&mut self, start: &'a str) -> Result<'a, ()> {
        let letter = self.rest;
        let name = match self.next() {
            Some('{') => self.until("}").ok_or(SyntaxError(INVALID_RANGE, start))?,
            _ => self.since(letter),
        };
        let (kind, name) = name.strip_prefix('^').map_or(('p', name), |name| ('P', name));
        // With features that another package of the build may enable, the crate also knows
        // properties that RE2 lacks, such as `Alphabetic`.
        let is_value_of = |property| {
            let class = format!(r"\p{{{property}={name}}}");
            regex_syntax::parse(&class).is_ok()
        };
        if !is_value_of("General_Category") && !is_value_of("Script") {
            return Err(SyntaxError(INVALID_RANGE, self.since(start)));
        }
        _ = write!(self.out, r"\{kind}{{{name}}}");
        Ok(())
    }

    /// Translates a class, after its bracket.
    fn class(&mut self, start: &'a str) -> Result<'a, ()> {
        let opening = if self.skip("^") { "[^" } else { "[" };
        self.out += opening;
        // The first member may be `]`.
        loop {
            if !self.posix_class()? && !self.escaped_class()? {
                self.range(start)?;
            }
            if self.skip("]") {
                self.out.push(']');
                return Ok(());
            }
        }
    }

    /// Translates a member such as `[:alpha:]`, if one comes next.
    fn posix_class(&mut self) -> Result<'a, bool> {
        let start = self.rest;
        let Some(name) = self.skip("[:").then(|| self.until(":]")).flatten() else {
            self.rest = start;
            return Ok(false);
        };
        if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            return Err(SyntaxError(INVALID_RANGE, self.since(start)));
        }
        self.out += self.since(start);
        Ok(true)
    }

    /// Translates a character or a range in a class.
    fn range(&mut self, class: &'a str) -> Result<'a, ()> {
        let start = self.rest;
        let first = self.character(class)?;
        self.literal(first);
        if self.rest.len() >= 2 && !self.rest.starts_with("-]") && self.skip("-") {
            let last = self.character(class)?;
            if last < first {
                return Err(SyntaxError(INVALID_RANGE, self.since(start)));
            }
            self.out.push('-');
            self.literal(last);
        }
        Ok(())
    }

    /// Reads a character, which may be escaped. Only in a class can it be missing.
    fn character(&mut self, class: &'a str) -> Result<'a, char> {
        let start = self.rest;
        let first = self.next().ok_or(SyntaxError("missing closing ]", class))?;
        if first != '\\' {
            return Ok(first);
        }
        let escaped = match self.next() {
            None => return Err(SyntaxError("trailing backslash at end of expression", "")),
            Some(digit @ '0'..='7') => self.octal(digit),
            Some('x') => self.hexadecimal(),
            Some(sign) if sign.is_ascii() && !sign.is_ascii_alphanumeric() => Some(sign),
            Some(letter) => "afnrtv".find(letter).map(|at| b"\x07\x0C\n\r\t\x0B"[at].into()),
        };
        escaped.ok_or_else(|| SyntaxError("invalid escape sequence", self.since(start)))
    }

    /// Reads up to two more digits. One from 1 to 7 alone would be a backreference.
    fn octal(&mut self, first: char) -> Option<char> {
        let more = self.rest.bytes().take(2).take_while(|it| matches!(it, b'0'..=b'7')).count();
        let digits = format!("{first}{}", &self.rest[..more]);
        self.rest = &self.rest[more..];
        char::from_u32(u32::from_str_radix(&digits, 8).ok().filter(|_| more > 0 || first == '0')?)
    }

    /// Reads two digits, or any number of them in braces.
    fn hexadecimal(&mut self) -> Option<char> {
        if !self.skip("{") {
            let high = self.next()?;
            let low = self.next()?;
            return char::from_u32(high.to_digit(16)? << 4 | low.to_digit(16)?);
        }
        let mut point = self.next()?.to_digit(16)?;
        while !self.skip("}") {
            point = Some(point << 4 | self.next()?.to_digit(16)?).filter(|it| *it <= 0x10_FFFF)?;
        }
        char::from_u32(point)
    }
}

/// Parses `{n}`, `{n,}` or `{n,m}`. Returns the counts that are written, and the rest.
fn counts(text: &str) -> Option<(u32, u32, &str)> {
    let inside = text.strip_prefix('{')?;
    let (inside, rest) = inside.split_at(inside.find(|it| !matches!(it, '0'..='9' | ','))?);
    let count = |digits: &str| match digits.as_bytes() {
        [b'0'] | [b'1'..=b'9', ..] if !digits.contains(',') => {
            Some(digits.parse().unwrap_or(u32::MAX))
        }
        _ => None,
    };
    let (min, max) = inside.split_once(',').unwrap_or((inside, ""));
    Some((count(min)?, count(if max.is_empty() { min } else { max })?, rest.strip_prefix('}')?))
}
