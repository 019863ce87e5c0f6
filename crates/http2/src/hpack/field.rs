//! Fields of a header block, and the static table.

use std::sync::LazyLock;

use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderName, HeaderValue, Method, StatusCode};

use super::FIELD_OVERHEAD;

/// Appendix A of RFC 7541.
const STATIC_FIELDS: &str = ":authority;:method=GET;:method=POST;:path=/;:path=/index.html;\
    :scheme=http;:scheme=https;:status=200;:status=204;:status=206;:status=304;:status=400;\
    :status=404;:status=500;accept-charset;accept-encoding=gzip, deflate;accept-language;\
    accept-ranges;accept;access-control-allow-origin;age;allow;authorization;cache-control;\
    content-disposition;content-encoding;content-language;content-length;content-location;\
    content-range;content-type;cookie;date;etag;expect;expires;from;host;if-match;\
    if-modified-since;if-none-match;if-range;if-unmodified-since;last-modified;link;location;\
    max-forwards;proxy-authenticate;proxy-authorization;range;referer;refresh;retry-after;server;\
    set-cookie;strict-transport-security;transfer-encoding;user-agent;vary;via;www-authenticate";

pub(super) static STATIC_TABLE: LazyLock<Vec<HpackEntry>> = LazyLock::new(|| {
    let fields = STATIC_FIELDS.split(';').map(|it| it.split_once('=').unwrap_or((it, "")));
    fields.map(|(name, value)| HpackEntry::named(name.as_bytes()).with(value.as_bytes())).collect()
});

/// Parsed field. An invalid value is `None`.
#[derive(Clone)]
pub(crate) enum HeaderField {
    Method(Option<Method>),
    Scheme(Option<Scheme>),
    Authority(Option<Authority>),
    Path(Option<PathAndQuery>),
    Status(Option<StatusCode>),
    Regular(HeaderName, Option<HeaderValue>),
    InvalidName,
}

/// Field with the sizes that it has in a table.
pub(super) struct HpackEntry {
    pub(super) field: HeaderField,
    name_size: usize,
    pub(super) size: usize,
}

impl HpackEntry {
    /// Returns an entry without a value.
    pub(super) fn named(name: &[u8]) -> Self {
        let field = match name {
            b":method" => HeaderField::Method(None),
            b":scheme" => HeaderField::Scheme(None),
            b":authority" => HeaderField::Authority(None),
            b":path" => HeaderField::Path(None),
            b":status" => HeaderField::Status(None),
            b"grpc-status" => HeaderField::Regular(tonic::Status::GRPC_STATUS, None),
            // Upper case makes a message malformed, and so does an unknown pseudo-field (RFC 9113
            // §8.2.1, §8.3).
            _ => HeaderName::from_lowercase(name)
                .map_or(HeaderField::InvalidName, |name| HeaderField::Regular(name, None)),
        };
        Self { field, name_size: name.len(), size: 0 }
    }

    /// Returns an entry with the same name and another value.
    pub(super) fn with(&self, value: &[u8]) -> Self {
        let field = match &self.field {
            HeaderField::Method(_) => HeaderField::Method(value.try_into().ok()),
            HeaderField::Scheme(_) => HeaderField::Scheme(value.try_into().ok()),
            HeaderField::Authority(_) => HeaderField::Authority(value.try_into().ok()),
            HeaderField::Path(_) => {
                // RFC 9113 §8.3.1 allows an absolute path, or the asterisk of `OPTIONS`.
                let is_path = value.starts_with(b"/") || value == b"*";
                HeaderField::Path(value.try_into().ok().filter(|_| is_path))
            }
            HeaderField::Status(_) => HeaderField::Status(value.try_into().ok()),
            HeaderField::Regular(name, _) => HeaderField::Regular(name.clone(), parse(value)),
            HeaderField::InvalidName => HeaderField::InvalidName,
        };
        let size = self.name_size + value.len() + FIELD_OVERHEAD;
        Self { field, name_size: self.name_size, size }
    }
}

/// Parses a value. Those of every call are static, so that clones count no references.
fn parse(value: &[u8]) -> Option<HeaderValue> {
    match ["application/grpc", "trailers", "0", ""].iter().find(|it| it.as_bytes() == value) {
        Some(known) => Some(HeaderValue::from_static(known)),
        None => HeaderValue::from_bytes(value).ok(),
    }
}
