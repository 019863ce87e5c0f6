//! User keys, stored keys, and ranges of stored keys.

use std::fmt;

use bytes::Bytes;

use crate::codec::{self, DecodeError};
use crate::timestamp::Timestamp;

/// A user key. Under API version 2 it includes the mode byte and the keyspace.
///
/// `Debug` prints only the length: keys are user data and stay out of logs. Code that must show
/// them (a script, `ctl`) calls [`Key::escaped`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Key(pub Bytes);

impl Key {
    /// The stored form of a transactional key, and of every key under API version 2: memcomparable,
    /// so that a timestamp can follow.
    pub fn encode(&self) -> EncodedKey {
        let mut out = Vec::with_capacity(codec::encoded_len(self.0.len()));
        codec::encode_bytes(&self.0, &mut out);
        EncodedKey(out.into())
    }

    /// The stored form of a raw key under API versions 1 and 1ttl: the same bytes.
    pub fn as_stored(&self) -> EncodedKey {
        EncodedKey(self.0.clone())
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Printable form: ASCII as it is, other bytes as `\xNN`.
    pub fn escaped(&self) -> String {
        self.0.escape_ascii().to_string()
    }
}

impl<T: Into<Bytes>> From<T> for Key {
    fn from(bytes: T) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({} bytes)", self.0.len())
    }
}

/// A stored key, as in region boundaries: memcomparable for transactional data and under API
/// version 2, unchanged for raw data under versions 1 and 1ttl.
///
/// Invariant: two encoded keys of one cluster sort like their user keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EncodedKey(pub Bytes);

impl EncodedKey {
    /// Decodes the user key. Fails unless this is exactly one memcomparable key without a suffix.
    pub fn decode(&self) -> Result<Key, DecodeError> {
        let mut key = Vec::with_capacity(self.0.len());
        codec::decode_whole(&self.0, &mut key)?;
        Ok(Key(key.into()))
    }

    /// The key of the version at `ts`. Newer versions sort first.
    pub fn append_ts(&self, ts: Timestamp) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.0.len() + codec::TIMESTAMP_SIZE);
        out.extend_from_slice(&self.0);
        codec::encode_timestamp_desc(ts, &mut out);
        out
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for EncodedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncodedKey({} bytes)", self.0.len())
    }
}

/// Order of an iteration over keys.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Order {
    /// Ascending keys.
    #[default]
    Forward,
    /// Descending keys.
    Reverse,
}

impl Order {
    /// Converts the lower and upper bound of a scan to its start and end, or back.
    pub fn orient<T>(self, first: T, second: T) -> (T, T) {
        match self {
            Self::Forward => (first, second),
            Self::Reverse => (second, first),
        }
    }
}

/// A half-open range of stored keys, `start..end`. An empty `end` is unbounded.
///
/// Invariant: `end` is empty or not below `start`. A range with equal bounds is empty.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub struct KeyRange {
    start: Bytes,
    end: Bytes,
}

impl KeyRange {
    /// The whole key space.
    pub const ALL: Self = Self { start: Bytes::new(), end: Bytes::new() };

    /// A range without keys.
    pub const EMPTY: Self =
        Self { start: Bytes::from_static(b"\0"), end: Bytes::from_static(b"\0") };

    /// Creates `start..end`; `None` if `end` is below `start`.
    pub fn new(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Option<Self> {
        let start = start.into();
        let end = end.into();
        (end.is_empty() || start <= end).then_some(Self { start, end })
    }

    /// Range of all keys that begin with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let start = prefix.into();
        let end = prefix_end(&start);
        Self { start, end }
    }

    /// The inclusive start.
    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// The exclusive end; empty if unbounded.
    pub fn end(&self) -> &Bytes {
        &self.end
    }

    /// True if `key` is inside the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && (self.end.is_empty() || key < &self.end[..])
    }

    /// True if no key is inside the range.
    pub fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start == self.end
    }

    /// Splits the range into the parts before `at` and from `at` on; `None` if either would be
    /// empty, because `at` is a bound or outside.
    pub fn split_at(&self, at: &Bytes) -> Option<(Self, Self)> {
        (self.contains(at) && *at != self.start).then(|| {
            let before = Self { start: self.start.clone(), end: at.clone() };
            (before, Self { start: at.clone(), end: self.end.clone() })
        })
    }

    /// Merges two adjacent ranges; `None` if they are not adjacent.
    pub fn merge(&self, other: &Self) -> Option<Self> {
        let (left, right) = if self.start <= other.start { (self, other) } else { (other, self) };
        let meet = !left.end.is_empty() && left.end == right.start;
        meet.then(|| Self { start: left.start.clone(), end: right.end.clone() })
    }

    /// The intersection of both ranges. Without an overlap it is empty, at the larger of the two
    /// starts.
    #[must_use]
    pub fn intersect(&self, other: &Self) -> Self {
        let start = self.start.clone().max(other.start.clone());
        let end = match (self.end.is_empty(), other.end.is_empty()) {
            (true, _) => other.end.clone(),
            (_, true) => self.end.clone(),
            _ => self.end.clone().min(other.end.clone()),
        };
        if !end.is_empty() && end < start {
            return Self { start: start.clone(), end: if start.is_empty() { end } else { start } };
        }
        Self { start, end }
    }

    /// The smallest range that contains both.
    #[must_use]
    pub fn hull(&self, other: &Self) -> Self {
        let is_bounded = !self.end.is_empty() && !other.end.is_empty();
        let end = if is_bounded { (&self.end).max(&other.end).clone() } else { Bytes::new() };
        Self { start: (&self.start).min(&other.start).clone(), end }
    }

    /// True if a key is inside both ranges.
    pub fn overlaps(&self, other: &Self) -> bool {
        let start = (&self.start).max(&other.start);
        [&self.end, &other.end].iter().all(|end| end.is_empty() || start < *end)
    }
}

/// Former names: `kiva-client` exports these types, and programs written against it use them.
impl KeyRange {
    /// Former name of [`KeyRange::EMPTY`].
    #[deprecated(note = "renamed to `EMPTY`")]
    pub const NOTHING: Self = Self::EMPTY;

    /// Former name of [`KeyRange::split_at`].
    #[deprecated(note = "renamed to `split_at`")]
    pub fn cut(&self, at: &Bytes) -> Option<(Self, Self)> {
        self.split_at(at)
    }

    /// Former name of [`KeyRange::merge`].
    #[deprecated(note = "renamed to `merge`")]
    pub fn join(&self, other: &Self) -> Option<Self> {
        self.merge(other)
    }
}

/// Former names, as for [`KeyRange`].
impl EncodedKey {
    /// Former name of [`EncodedKey::append_ts`].
    #[deprecated(note = "renamed to `append_ts`")]
    pub fn at(&self, ts: Timestamp) -> Vec<u8> {
        self.append_ts(ts)
    }
}

/// The first key after all keys that begin with `prefix`; empty if there is none.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xFF {
            end.push(last + 1);
            break;
        }
    }
    end.into()
}

impl fmt::Debug for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end =
            if self.end.is_empty() { "∞".into() } else { format!("{} bytes", self.end.len()) };
        write!(f, "KeyRange({} bytes..{end})", self.start.len())
    }
}

/// Returns the smallest key above `key`.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(start, end).expect("test ranges run forward")
    }

    #[test]
    fn an_empty_end_is_unbounded() {
        assert!(range("b", "").contains(b"\xFF\xFF"));
        assert!(!range("b", "").contains(b"a"));
        assert!(range("b", "c").contains(b"b"));
        assert!(!range("b", "c").contains(b"c"));
        assert!(KeyRange::new("c", "b").is_none());
        assert!(range("b", "b").is_empty());
        assert!(!KeyRange::ALL.is_empty());
    }

    /// Covers 2B-key-in-region. A region's end is not inside it, and a region cannot be split at
    /// its start.
    #[test]
    fn a_range_includes_its_start_and_excludes_its_end() {
        let bounded = range("b", "d");
        let from = range("b", "");
        let upto = range("", "d");
        // The key; then for each range whether it contains the key, and whether it can be split
        // there.
        let cases = [
            ("", [false, false, true], [false, false, false]),
            ("a", [false, false, true], [false, false, true]),
            ("b", [true, true, true], [false, false, true]),
            ("b\0", [true, true, true], [true, true, true]),
            ("c~", [true, true, true], [true, true, true]),
            ("d", [false, true, false], [false, true, false]),
            ("zz", [false, true, false], [false, true, false]),
        ];
        for (key, holds, cuts) in cases {
            let ranges = [&bounded, &from, &upto];
            assert_eq!(ranges.map(|range| range.contains(key.as_bytes())), holds, "{key:?}");
            let cut = |range: &KeyRange| range.split_at(&Bytes::from(key));
            assert_eq!(ranges.map(|range| cut(range).is_some()), cuts, "{key:?}");
            let (before, behind) = cut(&KeyRange::ALL).unwrap_or((range("", ""), range("", "")));
            assert_eq!((before.end(), behind.start()), (&Bytes::from(key), &Bytes::from(key)));
        }
        // An intersection may end where the range ends, but not later.
        assert_eq!(bounded.intersect(&range("c", "d")), range("c", "d"));
        assert_eq!(bounded.intersect(&range("c", "e")), range("c", "d"));
    }

    #[test]
    fn an_intersection_contains_the_common_keys() {
        assert_eq!(range("a", "c").intersect(&range("b", "")), range("b", "c"));
        assert_eq!(range("a", "").intersect(&range("b", "")), range("b", ""));
        assert!(range("a", "b").intersect(&range("b", "c")).is_empty());
        assert!(range("a", "b").intersect(&range("c", "d")).is_empty());
        assert!(!range("a", "c").overlaps(&range("c", "")));
        assert!(range("a", "c").overlaps(&KeyRange::ALL));
    }

    #[test]
    fn a_prefix_ends_before_the_next_string() {
        assert_eq!(KeyRange::prefix("ab"), range("ab", "ac"));
        assert_eq!(prefix_end(b"a\xFF\xFF"), "b");
        assert_eq!(prefix_end(b"\xFF\xFF"), "");
    }

    #[test]
    fn keys_stay_out_of_debug_output() {
        assert_eq!(format!("{:?}", Key::from("secret")), "Key(6 bytes)");
        assert_eq!(format!("{:?}", Key::from("secret").encode()), "EncodedKey(9 bytes)");
        assert!(!format!("{:?}", range("secret", "tea")).contains("secret"));
    }

    #[test]
    fn a_version_follows_its_key_newest_first() {
        let key = Key::from("k").encode();
        assert!(key.append_ts(Timestamp(9)) < key.append_ts(Timestamp(8)));
        assert_eq!(
            codec::split_timestamp_desc(&key.append_ts(Timestamp(9))),
            Ok((key.as_bytes(), Timestamp(9)))
        );
        assert_eq!(key.decode(), Ok(Key::from("k")));
        assert!(EncodedKey(key.append_ts(Timestamp(9)).into()).decode().is_err());
    }
}
