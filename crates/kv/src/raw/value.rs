//! Storage format of raw values, with their expiry.
//!
//! ```text
//! API version 1        value
//! API versions 1ttl, 2 0 value                        no expiry
//!                      1 expiry(8, big-endian) value  expired from this Unix second on
//! ```
//!
//! The store that proposes the write calculates the expiry, so all replicas have the same bytes. An
//! expired value is invisible at once; a compaction reclaims its space later.

use bytes::Bytes;
use kiva_base::api_version::ApiVersion;
use kiva_base::codec::DecodeError;
use kiva_engine::Cf;

const NEVER: u8 = 0;
const EXPIRES: u8 = 1;
const EXPIRY_SIZE: usize = 8;
/// Size of the kind and the expiry: all that [`has_expired`] reads.
pub(crate) const HEADER_SIZE_MAX: usize = 1 + EXPIRY_SIZE;

/// Raw value with its expiry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RawValue {
    /// Value as sent by the client.
    pub value: Bytes,
    /// Unix time in seconds at which the value expires; zero for no expiry.
    pub expiry_s: u64,
}

impl RawValue {
    /// Creates a value that expires `ttl_s` seconds after `now_s`; zero for no expiry.
    pub fn new(value: Bytes, ttl_s: u64, now_s: u64) -> Self {
        let expiry_s = if ttl_s == 0 { 0 } else { now_s.saturating_add(ttl_s) };
        Self { value, expiry_s }
    }

    /// Returns true if the value is expired at `now_s`.
    pub fn is_expired(&self, now_s: u64) -> bool {
        self.expiry_s != 0 && self.expiry_s <= now_s
    }

    /// Returns the remaining seconds at `now_s`; zero without expiry.
    pub fn ttl_s(&self, now_s: u64) -> u64 {
        self.expiry_s.saturating_sub(now_s)
    }

    /// Encodes the value.
    pub fn encode(&self, api: ApiVersion) -> Bytes {
        if !api.has_ttl() {
            return self.value.clone();
        }
        let mut bytes = Vec::with_capacity(HEADER_SIZE_MAX + self.value.len());
        if self.expiry_s == 0 {
            bytes.push(NEVER);
        } else {
            bytes.push(EXPIRES);
            bytes.extend_from_slice(&self.expiry_s.to_be_bytes());
        }
        bytes.extend_from_slice(&self.value);
        bytes.into()
    }

    /// Decodes a value, which shares the buffer.
    pub fn decode(api: ApiVersion, bytes: &Bytes) -> Result<Self, DecodeError> {
        if !api.has_ttl() {
            return Ok(Self { value: bytes.clone(), expiry_s: 0 });
        }
        let expiry_s = decode_expiry(bytes)?;
        let header = if expiry_s == 0 { 1 } else { HEADER_SIZE_MAX };
        Ok(Self { value: bytes.slice(header..), expiry_s })
    }
}

fn decode_expiry(bytes: &[u8]) -> Result<u64, DecodeError> {
    match bytes {
        [NEVER, ..] => Ok(0),
        [EXPIRES, rest @ ..] => {
            match rest.first_chunk::<EXPIRY_SIZE>().map(|b| u64::from_be_bytes(*b)) {
                Some(0) => Err(DecodeError::Malformed("the expiry of a raw value")),
                Some(expiry_s) => Ok(expiry_s),
                None => Err(DecodeError::Truncated("the expiry of a raw value")),
            }
        }
        [] => Err(DecodeError::Truncated("a raw value")),
        _ => Err(DecodeError::Malformed("the kind of a raw value")),
    }
}

/// Returns true if a stored pair is a raw value that is expired at this Unix second.
pub fn has_expired(api: ApiVersion, cf: Cf, key: &[u8], value: &[u8], now_s: u64) -> bool {
    expiry_of_pair(api, cf, key, value).is_some_and(|expiry_s| expiry_s <= now_s)
}

/// Returns the Unix second at which a stored pair expires, if it is a raw value with a TTL.
pub(crate) fn expiry_of_pair(api: ApiVersion, cf: Cf, key: &[u8], value: &[u8]) -> Option<u64> {
    // In API version 1ttl all client families hold raw values. In version 2 only the default family
    // does, beside values of transactions.
    let is_raw = match api {
        ApiVersion::V1 => false,
        ApiVersion::V1Ttl => cf != Cf::Local,
        ApiVersion::V2 => cf == Cf::Default && key.first() == Some(&b'r'),
    };
    expiry_of_value(value).filter(|_| is_raw)
}

/// Returns the expiry in the header of a raw value; `None` also if that cannot be decoded, because
/// garbage collection must not destroy evidence of a fault.
pub(super) fn expiry_of_value(header: &[u8]) -> Option<u64> {
    decode_expiry(header).ok().filter(|expiry_s| *expiry_s != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoded_record_is_decoded() {
        for api in [ApiVersion::V1Ttl, ApiVersion::V2] {
            for (ttl_s, now_s) in [(0, 5), (7, 5), (u64::MAX, 5)] {
                for value in ["", "v"] {
                    let record = RawValue::new(value.into(), ttl_s, now_s);
                    assert_eq!(RawValue::decode(api, &record.encode(api)), Ok(record));
                }
            }
        }
        let plain = RawValue::new("\x01plain".into(), 0, 5);
        assert_eq!(plain.encode(ApiVersion::V1), "\x01plain");
        assert_eq!(RawValue::decode(ApiVersion::V1, &"\x01plain".into()), Ok(plain));
    }

    #[test]
    fn a_value_expires_when_the_clock_reaches_its_expiry() {
        let record = RawValue::new("v".into(), 10, 100);
        assert!(!record.is_expired(109) && record.is_expired(110));
        assert_eq!(record.ttl_s(103), 7);
        assert!(!RawValue::new("v".into(), 0, 100).is_expired(u64::MAX));
    }

    #[test]
    fn damaged_records_are_errors() {
        for bytes in ["", "\x01", "\x01\0\0\0\0\0\0\0", "\x01\0\0\0\0\0\0\0\0", "\x02"] {
            assert!(RawValue::decode(ApiVersion::V2, &bytes.into()).is_err(), "{bytes:?}");
        }
    }
}
