//! Key encodings: user keys, keys in requests, and region boundaries.
//!
//! | | in requests | in boundaries |
//! |---|---|---|
//! | raw, versions 1 and 1ttl | unchanged | unchanged |
//! | transactional, version 1 | unchanged | memcomparable |
//! | version 2 | mode byte, keyspace, key | memcomparable form of that |
//!
//! The mode byte is `r` for raw and `x` for transactional keys. The keyspace id has three bytes,
//! big-endian. So a cluster with version 2 can hold both modes and many keyspaces without
//! collisions.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::codec::{self, DecodeError};
use kiva_base::key::prefix_end;
use kiva_base::{Key, KeyRange};

/// Key encoding of one mode.
///
/// Invariant: user keys, wire keys and boundaries have the same order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyCodec {
    api_version: ApiVersion,
    /// Key prefix, only under version 2.
    prefix: Bytes,
    /// True if boundaries are memcomparable.
    is_memcomparable: bool,
}

impl KeyCodec {
    /// Returns the codec for an API version and, under version 2, a keyspace id below 2^24.
    pub(crate) fn new(api_version: ApiVersion, mode: KeyMode, keyspace: u32) -> Self {
        let byte = match mode {
            KeyMode::Raw => b'r',
            KeyMode::Txn => b'x',
        };
        let prefix = match api_version {
            ApiVersion::V1 | ApiVersion::V1Ttl => Bytes::new(),
            ApiVersion::V2 => {
                let [_, high, middle, low] = keyspace.to_be_bytes();
                Bytes::copy_from_slice(&[byte, high, middle, low])
            }
        };
        let is_memcomparable = mode == KeyMode::Txn || api_version == ApiVersion::V2;
        Self { api_version, prefix, is_memcomparable }
    }

    /// Returns the API version for the request context.
    pub(crate) fn api_version(&self) -> ApiVersion {
        self.api_version
    }

    /// Converts a user key to its wire form.
    pub(crate) fn wire(&self, key: &Key) -> Bytes {
        if self.prefix.is_empty() {
            return key.0.clone();
        }
        let mut out = BytesMut::with_capacity(self.prefix.len() + key.0.len());
        out.put_slice(&self.prefix);
        out.put_slice(&key.0);
        out.freeze()
    }

    /// Converts a range to wire form. An unbounded range ends with the keyspace.
    pub(crate) fn wire_range(&self, range: &KeyRange) -> (Bytes, Bytes) {
        if self.prefix.is_empty() {
            return (range.start().clone(), range.end().clone());
        }
        let end = if range.end().is_empty() {
            prefix_end(&self.prefix)
        } else {
            self.wire(&Key(range.end().clone()))
        };
        (self.wire(&Key(range.start().clone())), end)
    }

    /// Returns the user keys within a range of wire keys, if there are any.
    pub(crate) fn user_range(&self, wire: &KeyRange) -> Option<KeyRange> {
        let own = Some(wire.intersect(&KeyRange::prefix(self.prefix.clone())));
        let own = own.filter(|own| !own.is_empty())?;
        let user = |key: &Bytes| self.user(key.clone()).unwrap_or_default().0;
        KeyRange::new(user(own.start()), user(own.end()))
    }

    /// Converts a wire key to the user's key.
    pub(crate) fn user(&self, mut wire: Bytes) -> Result<Key, DecodeError> {
        // Comparing with an empty slice reads its dangling address under a mask, which is slow.
        if self.prefix.is_empty() || wire.starts_with(&self.prefix) {
            wire.advance(self.prefix.len());
            Ok(Key(wire))
        } else {
            Err(DecodeError::Malformed("the keyspace of a key"))
        }
    }

    /// Converts a wire key to boundary form, the form of region ranges.
    pub(crate) fn boundary(&self, wire: &Bytes) -> Bytes {
        if !self.is_memcomparable {
            return wire.clone();
        }
        let mut out = Vec::with_capacity(codec::encoded_len(wire.len()));
        codec::encode_bytes(wire, &mut out);
        out.into()
    }

    /// Converts the upper bound of a range to boundary form; empty stays unbounded.
    pub(crate) fn upper_boundary(&self, wire: &Bytes) -> Bytes {
        if wire.is_empty() { Bytes::new() } else { self.boundary(wire) }
    }

    /// Returns the smallest wire key at or above a region boundary; empty stays unbounded.
    ///
    /// The boundary may be a raw key even if this codec is memcomparable: under API version 1 both
    /// kinds of keys share one key space.
    pub(crate) fn first_wire(&self, boundary: &Bytes) -> Bytes {
        if self.is_memcomparable && !boundary.is_empty() {
            codec::first_key_from(boundary).into()
        } else {
            boundary.clone()
        }
    }

    /// Converts a boundary to a wire key, or returns `None` if it is no key of this mode.
    pub(crate) fn boundary_to_wire(&self, boundary: &Bytes) -> Option<Bytes> {
        let wire = self.first_wire(boundary);
        (self.upper_boundary(&wire) == *boundary).then_some(wire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_one_leaves_keys_alone_and_encodes_transactional_boundaries() {
        let raw = KeyCodec::new(ApiVersion::V1, KeyMode::Raw, 7);
        let txn = KeyCodec::new(ApiVersion::V1, KeyMode::Txn, 7);
        let key = Key::from("k");
        assert_eq!(raw.wire(&key), "k");
        assert_eq!(raw.boundary(&raw.wire(&key)), "k");
        assert_eq!(txn.wire(&key), "k");
        assert_eq!(txn.boundary(&txn.wire(&key)), key.encode().0);
        assert_eq!(txn.upper_boundary(&Bytes::new()), "");
        assert_eq!(txn.first_wire(&Bytes::new()), "");
    }

    #[test]
    fn a_raw_boundary_stands_for_the_first_transactional_key_behind_it() {
        let raw = KeyCodec::new(ApiVersion::V1, KeyMode::Raw, 0);
        let txn = KeyCodec::new(ApiVersion::V1, KeyMode::Txn, 0);
        let boundary = Bytes::from_static(b"user:1042");
        assert_eq!(raw.first_wire(&boundary), boundary);
        assert_eq!(txn.first_wire(&boundary), "user:104");
        assert_eq!(raw.boundary_to_wire(&boundary), Some(boundary.clone()));
        assert_eq!(txn.boundary_to_wire(&boundary), None);
    }

    #[test]
    fn version_two_keeps_every_key_and_range_in_its_keyspace() {
        let codec = KeyCodec::new(ApiVersion::V2, KeyMode::Raw, 0x01_02_FF);
        let wire = codec.wire(&Key::from("k"));
        assert_eq!(wire, &b"r\x01\x02\xFFk"[..]);
        assert_eq!(codec.user(wire.clone()), Ok(Key::from("k")));
        assert_eq!(codec.boundary_to_wire(&codec.boundary(&wire)), Some(wire));
        assert!(codec.user(Bytes::from_static(b"r\x01\x02\xFEk")).is_err());
        let (start, end) = codec.wire_range(&KeyRange::ALL);
        assert_eq!((&start[..], &end[..]), (&b"r\x01\x02\xFF"[..], &b"r\x01\x03"[..]));
        let last = KeyCodec::new(ApiVersion::V2, KeyMode::Txn, 0xFF_FF_FF);
        assert_eq!(last.wire_range(&KeyRange::ALL).1, "y");
    }
}
