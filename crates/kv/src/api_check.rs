//! API version checks: which requests and which keys a cluster accepts.

use bytes::Bytes;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{EncodedKey, KeyRange, codec};

use crate::error::Refusal;
use crate::limits::KEY_SIZE_MAX;

/// Check of one request against the API version of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct ApiCheck {
    /// API version of the cluster.
    pub cluster: ApiVersion,
    /// API version of the request.
    pub requested: ApiVersion,
    /// Raw or transactional request.
    pub mode: KeyMode,
}

impl ApiCheck {
    /// Rejects a request whose API version or mode the cluster does not accept.
    pub fn check_request(self) -> Result<(), Refusal> {
        let Self { cluster, requested, mode } = self;
        let fits = match cluster {
            ApiVersion::V1 => requested == ApiVersion::V1,
            ApiVersion::V1Ttl => requested == ApiVersion::V1 && mode == KeyMode::Raw,
            ApiVersion::V2 => {
                requested == ApiVersion::V2 || (requested == ApiVersion::V1 && mode == KeyMode::Txn)
            }
        };
        if fits { Ok(()) } else { Err(Refusal::ApiVersion { cluster, requested, mode }) }
    }

    /// Rejects a key that is too long or has the wrong prefix.
    pub fn check_key(self, key: &[u8]) -> Result<(), Refusal> {
        let size = match self.mode {
            KeyMode::Raw => key.len(),
            KeyMode::Txn => codec::encoded_len(key.len()),
        };
        if size > KEY_SIZE_MAX {
            return Err(Refusal::KeyTooLarge { size });
        }
        if self.allows_prefix(key.first().copied()) { Ok(()) } else { Err(self.wrong_prefix()) }
    }

    /// Rejects a range whose bounds are too long, or that exceeds the prefix of its mode.
    pub fn check_range(self, start: &[u8], end: &[u8]) -> Result<(), Refusal> {
        let size = start.len().max(end.len());
        // A scan continues after a key by appending a zero byte to it.
        if size > KEY_SIZE_MAX + 1 {
            return Err(Refusal::KeyTooLarge { size });
        }
        if self.cluster != ApiVersion::V2 {
            return Ok(());
        }
        let first = start.first().copied();
        let inside = end.first().copied() == first
            || first.is_some_and(|first| end == [first.saturating_add(1)]);
        if inside && self.allows_prefix(first) { Ok(()) } else { Err(self.wrong_prefix()) }
    }

    /// Like [`ApiCheck::check_range`], for an encoded range of transactional keys.
    pub fn check_stored_range(self, range: &KeyRange) -> Result<(), Refusal> {
        // An invalid bound decodes to an empty key, which is rejected where a prefix is required.
        let bound = |bound: &Bytes| EncodedKey(bound.clone()).decode().unwrap_or_default();
        let start = bound(range.start());
        let end = bound(range.end());
        self.check_range(start.as_bytes(), end.as_bytes())
    }

    fn allows_prefix(self, first: Option<u8>) -> bool {
        match (self.cluster, self.requested, self.mode) {
            (ApiVersion::V2, ApiVersion::V2, KeyMode::Raw) => first == Some(b'r'),
            (ApiVersion::V2, ApiVersion::V2, KeyMode::Txn) => first == Some(b'x'),
            (ApiVersion::V2, ..) => matches!(first, Some(b'm' | b't')),
            _ => true,
        }
    }

    fn wrong_prefix(self) -> Refusal {
        Refusal::KeyPrefix { requested: self.requested, mode: self.mode }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ApiVersion::{V1, V1Ttl, V2};
    use KeyMode::{Raw, Txn};

    fn gate(cluster: ApiVersion, requested: ApiVersion, mode: KeyMode) -> ApiCheck {
        ApiCheck { cluster, requested, mode }
    }

    #[test]
    fn each_api_version_accepts_its_own_requests() {
        let taken =
            |cluster, requested, mode| gate(cluster, requested, mode).check_request().is_ok();
        assert!(taken(V1, V1, Raw) && taken(V1, V1, Txn));
        assert!(!taken(V1, V2, Raw) && !taken(V1, V1Ttl, Raw));
        assert!(taken(V1Ttl, V1, Raw));
        assert!(!taken(V1Ttl, V1, Txn) && !taken(V1Ttl, V1Ttl, Raw));
        assert!(taken(V2, V2, Raw) && taken(V2, V2, Txn) && taken(V2, V1, Txn));
        assert!(!taken(V2, V1, Raw));
    }

    #[test]
    fn version_two_keys_begin_with_their_mode() {
        let raw = gate(V2, V2, Raw);
        assert!(raw.check_key(b"rabc").is_ok());
        assert!(raw.check_key(b"xabc").is_err());
        assert!(raw.check_key(b"").is_err());
        assert!(gate(V2, V1, Txn).check_key(b"t").is_ok());
        assert!(gate(V2, V1, Txn).check_key(b"x").is_err());
        let txn = gate(V2, V2, Txn);
        assert!(txn.check_range(b"x\0\0\0", b"x\0\0\x01").is_ok());
        assert!(txn.check_range(b"x\0\0\0", b"y").is_ok());
        assert!(txn.check_range(b"x\0\0\0", b"ya").is_err());
        assert!(txn.check_range(b"x\0\0\0", b"").is_err());
    }

    #[test]
    fn a_range_may_begin_after_the_longest_key() {
        let start = kiva_base::successor(&[b'k'; KEY_SIZE_MAX]);
        assert!(gate(V1, V1, Raw).check_range(&start, b"").is_ok());
        assert!(gate(V1, V1, Raw).check_range(&kiva_base::successor(&start), b"").is_err());
    }

    #[test]
    fn transactional_keys_are_measured_as_encoded() {
        let key = vec![b'k'; 7_300];
        assert!(gate(V1, V1, Raw).check_key(&key).is_ok());
        let refusal = gate(V1, V1, Txn).check_key(&key);
        assert_eq!(refusal, Err(Refusal::KeyTooLarge { size: 8_217 }));
    }
}
