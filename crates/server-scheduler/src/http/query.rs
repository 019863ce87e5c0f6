//! Query parameters of a URL. Keys are arbitrary bytes, percent-encoded; `+` is a space.

use std::borrow::Cow;

use axum::http::Uri;
use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_scheduler::RequestError;
use kiva_scheduler::wire::WireError;

/// Names and values of the query, in their order.
pub(super) struct UrlQuery(Vec<(Vec<u8>, Vec<u8>)>);

impl UrlQuery {
    pub(super) fn of(uri: &Uri) -> Result<Self, RequestError> {
        let parts = uri.query().unwrap_or_default().split('&').filter(|part| !part.is_empty());
        let pair = |part: &str| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            Ok((unescape(name)?, unescape(value)?))
        };
        parts.map(pair).collect::<Result<_, RequestError>>().map(Self)
    }

    /// First value of a name; `None` without one.
    pub(super) fn get(&self, name: &str) -> Option<&[u8]> {
        let mut pairs = self.0.iter();
        pairs.find(|(other, _)| other == name.as_bytes()).map(|(_, value)| &value[..])
    }

    /// All values of a name as text.
    pub(super) fn all(&self, name: &str) -> Vec<Cow<'_, str>> {
        let pairs = self.0.iter().filter(|(other, _)| other == name.as_bytes());
        pairs.map(|(_, value)| String::from_utf8_lossy(value)).collect()
    }

    /// Fails if the query has a parameter of PD that cannot be honoured.
    pub(super) fn refuse(&self, name: &'static str) -> Result<(), RequestError> {
        self.get(name).map_or(Ok(()), |_| Err(invalid(name, "is not supported: leave it out")))
    }

    /// First value as text; empty without one or if it is not UTF-8.
    pub(super) fn text(&self, name: &str) -> &str {
        self.get(name).and_then(|value| std::str::from_utf8(value).ok()).unwrap_or_default()
    }

    /// First value as a number; `None` without one.
    pub(super) fn number(&self, name: &'static str) -> Result<Option<u64>, RequestError> {
        let number =
            |_: &[u8]| self.text(name).parse().map_err(|_| invalid(name, "is not a number"));
        self.get(name).map(number).transpose()
    }

    /// Decodes a key: raw bytes, or hexadecimal digits with `format=hex`.
    pub(super) fn key(&self, bytes: &[u8]) -> Result<Bytes, RequestError> {
        match self.text("format") {
            "hex" => from_hex(bytes),
            _ => Ok(Bytes::copy_from_slice(bytes)),
        }
    }

    /// Range between two parameters. A missing one leaves its side unbounded.
    pub(super) fn range(&self, start: &str, end: &str) -> Result<KeyRange, RequestError> {
        let key = |name| self.key(self.get(name).unwrap_or_default());
        range(key(start)?, key(end)?)
    }
}

/// Range between two keys in hexadecimal digits.
pub(super) fn hex_range(start: &str, end: &str) -> Result<KeyRange, RequestError> {
    range(from_hex(start.as_bytes())?, from_hex(end.as_bytes())?)
}

fn range(start: Bytes, end: Bytes) -> Result<KeyRange, RequestError> {
    KeyRange::new(start, end).ok_or(invalid("end_key", "is below the start"))
}

fn from_hex(text: &[u8]) -> Result<Bytes, RequestError> {
    let digits = |pair: &[u8]| match *pair {
        [high, low] => byte(high, low),
        _ => None,
    };
    let key: Option<Bytes> = text.chunks(2).map(digits).collect();
    key.ok_or(invalid("key", "is not hex"))
}

/// Last segment of the path, which may have any bytes.
pub(super) fn last_part(uri: &Uri) -> Result<Vec<u8>, RequestError> {
    unescape(uri.path().rsplit('/').next().unwrap_or_default())
}

fn unescape(text: &str) -> Result<Vec<u8>, RequestError> {
    let mut found = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(next) = rest.next() {
        found.push(match next {
            b'+' => b' ',
            b'%' => {
                let digits = rest.next().zip(rest.next());
                let escaped = digits.and_then(|(high, low)| byte(high, low));
                escaped.ok_or(invalid("url", "has a % without two hexadecimal digits"))?
            }
            other => other,
        });
    }
    Ok(found)
}

fn byte(high: u8, low: u8) -> Option<u8> {
    let digit = |digit: u8| char::from(digit).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

pub(super) fn invalid(field: &'static str, reason: &'static str) -> RequestError {
    RequestError::Malformed(WireError { field, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(text: &'static str) -> UrlQuery {
        UrlQuery::of(&Uri::from_static(text)).expect("can be read")
    }

    #[test]
    fn keys_may_contain_any_byte() {
        let uri = Uri::from_static("/region/key/t%80%00%2F+%2b%FF");
        assert_eq!(last_part(&uri).expect("can be read"), b"t\x80\0/ +\xff");
        let found =
            query("/stats?start_key=%00%ff&end_key=%FF%00&count").range("start_key", "end_key");
        let range = found.expect("is one");
        assert_eq!((&range.start()[..], &range.end()[..]), (&b"\0\xff"[..], &b"\xff\0"[..]));
    }

    #[test]
    fn hexadecimal_keys_need_a_format_parameter() {
        let found = query("/stats?format=hex&start_key=00ff&end_key=FF00");
        let range = found.range("start_key", "end_key").expect("is one");
        assert_eq!((&range.start()[..], &range.end()[..]), (&b"\0\xff"[..], &b"\xff\0"[..]));
        for bad in ["abc", "zz", "+1"] {
            assert!(found.key(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    #[test]
    fn malformed_queries_are_refused() {
        for bad in ["/a?b=%", "/a?b=%4", "/a?%zz=1", "/a?b=%+1"] {
            assert!(UrlQuery::of(&Uri::from_static(bad)).is_err(), "{bad}");
        }
        assert!(query("/a?start=b&end=a").range("start", "end").is_err());
        assert!(query("/a?limit=-1").number("limit").is_err());
    }
}
