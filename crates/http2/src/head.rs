//! Rules for the fields of requests, responses and trailers.

use http::header::{CONNECTION, CONTENT_LENGTH, TE, TRANSFER_ENCODING, UPGRADE};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, Method, Request, StatusCode, Uri, Version};

use crate::frame::ErrorCode;
use crate::hpack::{HeaderField, HpackDecoder};
use crate::limits::HEADER_FIELDS_MAX;

/// Decoded header block.
#[derive(Default)]
pub(crate) struct MessageHead {
    method: Option<Method>,
    scheme: Option<Scheme>,
    /// An invalid value is ignored: Go's clients send URLs, lists of them, and paths of sockets.
    authority: Option<Option<Authority>>,
    path: Option<PathAndQuery>,
    status: Option<StatusCode>,
    pseudo_fields: usize,
    headers: HeaderMap,
    pub(crate) content_length: Option<u64>,
    pub(crate) is_malformed: bool,
    pub(crate) is_oversized: bool,
}

impl MessageHead {
    /// Reads a block to its end, and keeps its fields up to `size_max` bytes and
    /// [`HEADER_FIELDS_MAX`].
    pub(crate) fn read(
        &mut self,
        decoder: &mut HpackDecoder,
        block: &[u8],
        size_max: usize,
    ) -> Result<(), ErrorCode> {
        let mut total = 0;
        let mut count = 0;
        let decoded = decoder.decode(block, |field, size| {
            total += size;
            count += 1;
            // The decoded size counts (§6.5.2): one byte of a block can stand for a field of
            // kilobytes. Beyond the limit nothing is kept, but decoding goes on (§10.5.1).
            self.is_oversized = total > size_max || count > HEADER_FIELDS_MAX;
            self.is_malformed |= self.is_oversized || self.add(field).is_none();
        });
        // The two tables may differ now, so this is the end of the connection (§4.3).
        decoded.ok_or(ErrorCode::Compression)
    }

    /// Keeps a field; `None` if it makes the message malformed (§8.1.1).
    fn add(&mut self, field: &HeaderField) -> Option<()> {
        let is_first = match field {
            HeaderField::Method(it) => self.method.replace(it.clone()?).is_none(),
            HeaderField::Scheme(it) => self.scheme.replace(it.clone()?).is_none(),
            HeaderField::Authority(it) => self.authority.replace(it.clone()).is_none(),
            HeaderField::Path(it) => self.path.replace(it.clone()?).is_none(),
            HeaderField::Status(it) => self.status.replace((*it)?).is_none(),
            HeaderField::Regular(name, Some(value)) => {
                // A proxy to HTTP/1.1 would take these as orders for its own connection (§8.2.2).
                if is_hop_by_hop(name) || (name == TE && value != "trailers") {
                    return None;
                }
                if name == CONTENT_LENGTH {
                    // The field has digits only, but `parse` accepts a sign. With two different
                    // lengths, a proxy and we could disagree on the end of the body.
                    let digits = value.to_str().ok().filter(|it| !it.starts_with('+'))?;
                    let length = digits.parse().ok()?;
                    (*self.content_length.get_or_insert(length) == length).then_some(())?;
                }
                return self.headers.try_append(name, value.clone()).ok().map(drop);
            }
            HeaderField::Regular(_, None) | HeaderField::InvalidName => return None,
        };
        self.pseudo_fields += 1;
        // A pseudo-field occurs once, and before all regular ones (§8.3).
        (is_first && self.headers.is_empty()).then_some(())
    }

    pub(crate) fn into_request<B>(self, body: B) -> Option<Request<B>> {
        // A request has a method, a scheme and a path, and no status (§8.3, §8.3.1).
        if self.is_malformed || self.status.is_some() {
            return None;
        }
        let mut uri = http::uri::Parts::default();
        uri.authority = self.authority.flatten();
        // `Uri` rejects a scheme without an authority.
        uri.scheme = Some(self.scheme?).filter(|_| uri.authority.is_some());
        uri.path_and_query = Some(self.path?);
        let mut request = Request::new(body);
        *request.method_mut() = self.method?;
        *request.uri_mut() = Uri::from_parts(uri).ok()?;
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = self.headers;
        Some(request)
    }

    pub(crate) fn into_response(self) -> Option<(StatusCode, HeaderMap)> {
        // The status is the only pseudo-field of a response (§8.3.2), and trailers have none
        // (§8.1).
        (!self.is_malformed && self.pseudo_fields == 1).then_some((self.status?, self.headers))
    }

    pub(crate) fn into_trailers(self) -> Option<HeaderMap> {
        (!self.is_malformed && self.pseudo_fields == 0).then_some(self.headers)
    }
}

/// Returns true for a field of HTTP/1.1 that HTTP/2 forbids (§8.2.2).
pub(crate) fn is_hop_by_hop(name: &HeaderName) -> bool {
    name == CONNECTION
        || name == TRANSFER_ENCODING
        || name == UPGRADE
        || matches!(name.as_str(), "keep-alive" | "proxy-connection")
}
