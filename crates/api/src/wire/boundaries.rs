//! Region boundaries in the form that each kind of client can read.
//!
//! In a cluster of API version 1, raw keys are stored unencoded and transactional ones in their
//! memcomparable encoding, in one order, and a region may begin at either. A raw client compares
//! the boundaries of a region with its keys. A transactional client decodes them first, and fails
//! permanently if that is impossible. So it gets the first encoded key at or after the boundary
//! instead: both separate the same transactional keys.
//!
//! | boundary | for raw clients | for transactional clients |
//! |---|---|---|
//! | `user:1042` | `user:1042` | encoded `user:104`, which has the same encoded keys before it |
//! | encoded `k` | unchanged | unchanged |
//!
//! Regions without room for an encoded key between their boundaries are hidden from transactional
//! clients. Kiva's own client reads both forms: the message also contains the stored range.

use bytes::Bytes;
use kiva_base::Region;
use kiva_base::api_version::KeyMode;
use kiva_base::codec::{encode_bytes, encoded_len, first_key_from, is_encoded};
use kiva_proto::metapb;

use super::encode_region;

/// Likely mode of a client, by the key that it looks up in the scheduler. Transactional clients
/// encode every key, the empty one too, but a raw key may look encoded.
pub fn mode_of_key(key: &Bytes) -> KeyMode {
    if is_encoded(key) { KeyMode::Txn } else { KeyMode::Raw }
}

/// Region with its boundaries for a client of this mode.
pub fn region_for(mode: KeyMode, region: &Region) -> metapb::Region {
    wire_region_for(mode, encode_region(region))
}

/// Converts the boundaries of an encoded region for a client of this mode.
pub fn wire_region_for(mode: KeyMode, region: metapb::Region) -> metapb::Region {
    let start_key = bound_for(mode, &region.start_key);
    let end_key = bound_for(mode, &region.end_key);
    if (&start_key, &end_key) == (&region.start_key, &region.end_key) {
        return region;
    }
    let stored = metapb::StoredRange { start_key: region.start_key, end_key: region.end_key };
    metapb::Region { start_key, end_key, stored_range: Some(stored.into()), ..region }
}

/// Converts one boundary for a client of this mode. An empty one stays unbounded.
pub fn bound_for(mode: KeyMode, stored: &Bytes) -> Bytes {
    if mode == KeyMode::Raw || stored.is_empty() || is_encoded(stored) {
        return stored.clone();
    }
    let key = first_key_from(stored);
    let mut encoded = Vec::with_capacity(encoded_len(key.len()));
    encode_bytes(&key, &mut encoded);
    encoded.into()
}

/// True when a region can contain keys of this mode.
pub fn has_keys_of(mode: KeyMode, region: &Region) -> bool {
    let start = region.range.start();
    let end = region.range.end();
    mode == KeyMode::Raw || end.is_empty() || bound_for(mode, start) != bound_for(mode, end)
}

#[cfg(test)]
mod tests {
    use kiva_base::{Epoch, Key, fixtures};

    use super::*;

    fn region(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Region {
        fixtures::region(2, start.into(), end.into(), Epoch::FIRST, Vec::new())
    }

    #[test]
    fn transactional_clients_can_decode_every_boundary_and_raw_ones_read_it_as_it_is() {
        let found = region("user:1042", "user:2");
        let converted = region_for(KeyMode::Txn, &found);
        assert_eq!(converted.start_key, Key::from("user:104").encode().0);
        assert_eq!(converted.end_key, Key::from("user:2").encode().0);
        let stored = converted.stored_range.expect("the boundaries were converted");
        assert_eq!((&stored.start_key, &stored.end_key), (found.range.start(), found.range.end()));
        assert_eq!(region_for(KeyMode::Raw, &found), encode_region(&found));
        let encoded = region(Key::from("k").encode().0, "");
        assert_eq!(region_for(KeyMode::Txn, &encoded), encode_region(&encoded));
    }

    #[test]
    fn a_region_in_the_middle_of_a_group_has_raw_keys_only() {
        // Eight equal bytes are one group of the encoding, whose marker sorts after all text.
        let narrow = region("user:1042", "user:1049");
        assert!(has_keys_of(KeyMode::Raw, &narrow) && !has_keys_of(KeyMode::Txn, &narrow));
        assert!(has_keys_of(KeyMode::Txn, &region("user:1042", "user:2")));
        assert!(has_keys_of(KeyMode::Txn, &region("user:1042", "")));
    }

    #[test]
    fn the_mode_of_a_client_is_detected_from_its_keys() {
        let encoded = Key::from("k").encode().0;
        let raw = Bytes::from("k");
        let empty = Bytes::new();
        assert_eq!(mode_of_key(&encoded), KeyMode::Txn);
        assert_eq!((mode_of_key(&raw), mode_of_key(&empty)), (KeyMode::Raw, KeyMode::Raw));
    }
}
