//! Paths, such as `$.a[last-1]`, `$[1 to 3].*` and `$**.b`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::parse::unquote;
use super::{Container, HEADER_SIZE, Json, array, check_count};
use crate::error::{Error, Result, code};

/// Steps from the root of a document to some of its values.
#[derive(Clone, Debug)]
pub(crate) struct Path(Vec<Leg>);

/// Step of a path. A negative index counts from the end: -1 is `last`.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Leg {
    Key(Vec<u8>),
    Index(i64),
    /// `.*`.
    AnyKey,
    /// `[*]`.
    AnyIndex,
    /// First and last index.
    Range(i64, i64),
    /// `**`: a value and all that are inside it.
    Descendants,
}

/// Result of a step from one value.
pub(super) enum Selection<'a> {
    Children(Container<'a>, Range<usize>),
    /// The value stands for an array of itself.
    Itself,
    Nothing,
}

/// Value with its identity: the address of its container, and its position there.
type Match<'a> = ((usize, usize), Json<'a>);

impl Path {
    pub(crate) fn parse(text: &[u8]) -> Result<Self> {
        let text = String::from_utf8_lossy(text);
        let mut parser = Parser(text.trim_start());
        let has_root = parser.take("$");
        has_root.then(|| parser.legs()).flatten().map(Self).ok_or_else(|| {
            let read = &text[..text.len() - parser.0.len()];
            let at = if has_root { read.chars().count() } else { 1 };
            let message = format!(
                "Invalid JSON path expression. The error is around character position {at}."
            );
            Error::sql(code::INVALID_JSON_PATH, message)
        })
    }

    fn is_definite(&self) -> bool {
        self.0.iter().all(|leg| matches!(leg, Leg::Key(_) | Leg::Index(_)))
    }

    /// Returns the legs, unless the path can match several values.
    pub(super) fn definite_legs(&self) -> Result<&[Leg]> {
        let message = "In this situation, path expressions may not contain the * and ** tokens or \
                       an array range.";
        if self.is_definite() {
            Ok(&self.0)
        } else {
            Err(Error::sql(code::JSON_PATH_WILDCARD, message))
        }
    }

    /// Returns the value at a path without wildcards and ranges.
    pub(crate) fn find<'a>(&self, root: Json<'a>) -> Result<Option<Json<'a>>> {
        descend(root, self.definite_legs()?, |_, _| {})
    }

    /// Returns each match once. One leg at a time, so that several `**` do not multiply the work.
    fn find_all<'a>(&self, root: Json<'a>) -> Result<Vec<Match<'a>>> {
        let mut matches = vec![((0, 0), root)];
        for leg in &self.0 {
            let mut next = Matches::default();
            matches.into_iter().try_for_each(|found| next.follow(leg, found))?;
            matches = next.in_order;
        }
        Ok(matches)
    }
}

/// `JSON_EXTRACT`: the value at a definite path, or else an array of all matches.
pub(crate) fn extract(root: Json<'_>, paths: &[Cow<'_, Path>]) -> Result<Option<Bytes>> {
    if let [path] = paths
        && path.is_definite()
    {
        return Ok(path.find(root)?.map(Json::encode));
    }
    let mut values = Vec::new();
    for path in paths {
        values.extend(path.find_all(root)?.into_iter().map(|(_, value)| value));
        check_count(values.len())?;
    }
    (!values.is_empty()).then(|| array(&values)).transpose()
}

/// Follows definite legs, and tells of each container that it enters, with the position in it.
pub(super) fn descend<'a>(
    mut value: Json<'a>,
    legs: &[Leg],
    mut enter: impl FnMut(Json<'a>, usize),
) -> Result<Option<Json<'a>>> {
    for leg in legs {
        match leg.select(value)? {
            Selection::Children(container, positions) => {
                enter(value, positions.start);
                value = container.value(positions.start)?;
            }
            Selection::Itself => {}
            Selection::Nothing => return Ok(None),
        }
    }
    Ok(Some(value))
}

impl Leg {
    pub(super) fn select<'a>(&self, value: Json<'a>) -> Result<Selection<'a>> {
        let between = |container: Container<'a>, first: i64, last: i64| {
            let count = container.count as i64;
            let [first, last] = [first, last].map(|it| if it < 0 { count + it } else { it });
            match first..count.min(last + 1) {
                Range { start, end } if (0..end).contains(&start) => {
                    Selection::Children(container, start as usize..end as usize)
                }
                _ => Selection::Nothing,
            }
        };
        Ok(match (self, value) {
            (Self::Key(key), Json::Object(object)) => match object.position(key)? {
                Some(position) => Selection::Children(object, position..position + 1),
                None => Selection::Nothing,
            },
            (Self::AnyKey | Self::Descendants, Json::Object(it))
            | (Self::AnyIndex | Self::Descendants, Json::Array(it)) => between(it, 0, -1),
            (Self::Index(index), Json::Array(array)) => between(array, *index, *index),
            (Self::Range(first, last), Json::Array(array)) => between(array, *first, *last),
            (Self::Index(0 | -1) | Self::Range(0, -1..), _) => Selection::Itself,
            _ => Selection::Nothing,
        })
    }
}

#[derive(Default)]
struct Matches<'a> {
    in_order: Vec<Match<'a>>,
    seen: BTreeSet<(usize, usize)>,
}

impl<'a> Matches<'a> {
    fn follow(&mut self, leg: &Leg, from: Match<'a>) -> Result<()> {
        check_count(self.in_order.len())?;
        if *leg == Leg::Descendants && !self.add(from) {
            return Ok(());
        }
        match leg.select(from.1)? {
            Selection::Children(container, positions) => {
                let mut free = HEADER_SIZE;
                for position in positions {
                    let identity = (container.bytes.as_ptr().addr(), position);
                    let child = (identity, container.value_from(position, &mut free)?);
                    match leg {
                        Leg::Descendants => self.follow(leg, child)?,
                        _ => _ = self.add(child),
                    }
                }
            }
            Selection::Itself => _ = self.add(from),
            Selection::Nothing => {}
        }
        Ok(())
    }

    /// Returns false for a match that is known.
    fn add(&mut self, found: Match<'a>) -> bool {
        let is_new = self.seen.insert(found.0);
        self.in_order.extend(is_new.then_some(found));
        is_new
    }
}

/// Rest of the text of a path. After a failure it starts at the position that TiDB reports.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn legs(&mut self) -> Option<Vec<Leg>> {
        let mut legs = Vec::new();
        while !self.skip_blanks().0.is_empty() {
            legs.push(if self.take(".") {
                self.skip_blanks().member()?
            } else if self.take("[") {
                let leg = self.skip_blanks().cell()?;
                (self.skip_blanks().next()? == ']').then_some(leg)?
            } else {
                let is_double = self.take("*") && self.next()? == '*' && !self.0.starts_with('*');
                is_double.then_some(Leg::Descendants)?
            });
        }
        (legs.last() != Some(&Leg::Descendants)).then_some(legs)
    }

    fn member(&mut self) -> Option<Leg> {
        if self.take("*") {
            return Some(Leg::AnyKey);
        }
        let is_quoted = self.take("\"");
        let size = if is_quoted {
            closing_quote(self.0.as_bytes())
        } else {
            self.0.find(|it: char| it.is_whitespace() || ".[*".contains(it))
        };
        let quoted = format!("\"{}\"", self.advance(size));
        let is_complete = !is_quoted || self.take("\"");
        let key = unquote(quoted.as_bytes()).ok()?;
        (is_complete && (is_quoted || is_identifier(&key))).then(|| Leg::Key(key.into()))
    }

    fn cell(&mut self) -> Option<Leg> {
        if self.take("*") {
            return Some(Leg::AnyIndex);
        }
        let first = self.index()?;
        if !(self.has_blank() && self.skip_blanks().take("to") && self.has_blank()) {
            return Some(Leg::Index(first));
        }
        let last = self.skip_blanks().index()?;
        (first <= last || (first < 0) != (last < 0)).then_some(Leg::Range(first, last))
    }

    /// Reads an index that does not end the text, or nothing.
    fn index(&mut self) -> Option<i64> {
        let mut ahead = Self(self.0);
        let index = if !ahead.take("last") {
            ahead.number()?
        } else if ahead.skip_blanks().take("-") {
            -1 - ahead.skip_blanks().number()?
        } else {
            -1
        };
        self.0 = Some(ahead.0).filter(|rest| !rest.is_empty())?;
        Some(index)
    }

    fn number(&mut self) -> Option<i64> {
        let digits = self.advance(self.0.find(|it: char| !it.is_ascii_digit()));
        digits.parse::<u32>().ok().map(i64::from)
    }

    /// Reads so many bytes, or all.
    fn advance(&mut self, size: Option<usize>) -> &'a str {
        let read;
        (read, self.0) = self.0.split_at(size.unwrap_or(self.0.len()));
        read
    }

    fn next(&mut self) -> Option<char> {
        self.0.chars().next().inspect(|it| self.0 = &self.0[it.len_utf8()..])
    }

    fn take(&mut self, word: &str) -> bool {
        self.0.strip_prefix(word).inspect(|rest| self.0 = rest).is_some()
    }

    fn has_blank(&self) -> bool {
        self.0.starts_with(char::is_whitespace)
    }

    fn skip_blanks(&mut self) -> &mut Self {
        self.0 = self.0.trim_start();
        self
    }
}

/// Returns the position of the first quote that is not escaped.
fn closing_quote(text: &[u8]) -> Option<usize> {
    let mut is_escaped = false;
    text.iter().position(|byte| {
        let is_end = *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_end
    })
}

/// Tells whether a key needs no quotes. TiDB reads each byte as a character of Latin-1.
fn is_identifier(key: &[u8]) -> bool {
    let is_part =
        |it: &u8| it.is_ascii_digit() || b"$_".contains(it) || char::from(*it).is_alphabetic();
    key.first().is_some_and(|it| !it.is_ascii_digit()) && key.iter().all(is_part)
}
