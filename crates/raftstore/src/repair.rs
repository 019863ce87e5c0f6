//! Repair of [lost ranges](kiva_engine::Engine::lost_ranges) in place, from any other replica.
//!
//! ```text
//!   damaged replica   Request ─┐                    ┌─▶ patch + own entries after S
//!   each other one             └─▶ view at entry S ─┘
//! ```
//!
//! Log entries are blind puts and deletes. So the pairs of a range as of entry S, followed by the
//! later entries as far as they touch the range, are that range as of the receiver's applied index.
//! It writes both in one batch. Nobody pauses for that, no leader is needed, and a patch may be
//! late, repeated or lost. A source leaves out what it has lost itself, so all replicas may be
//! damaged at once.
//!
//! Replicas collect garbage independently. The receiver therefore takes over the source's
//! [GC watermark](crate::gc_watermark), and a patch has all records of a key below it, or none:
//! otherwise the source might lack a delete, while the receiver keeps the put that it has hidden.
//!
//! The same messages repair the [entries] of the log.

pub(crate) mod entries;
mod message;
pub(crate) mod receiver;
pub(crate) mod source;

use bytes::Bytes;
use kiva_base::{EncodedKey, KeyRange, Timestamp, codec, successor};
use kiva_engine::Cf;

pub use self::message::{Patch, PatchRequest, RepairMsg};

/// Extends a range so that it has all or none of each key's write records up to a timestamp.
pub fn widen(cf: Cf, range: &KeyRange, collected: Timestamp) -> KeyRange {
    let divided = [range.start(), range.end()].map(|bound| divided_records(cf, bound, collected));
    divided.iter().flatten().fold(range.clone(), |wide, records| wide.hull(records))
}

/// Returns the range of a key's write records up to a timestamp, if the bound lies within it.
fn divided_records(cf: Cf, bound: &Bytes, collected: Timestamp) -> Option<KeyRange> {
    let len = codec::encoded_prefix_len(bound).filter(|_| cf == Cf::Write)?;
    let key = EncodedKey(bound.slice(..len));
    let records =
        KeyRange::new(key.append_ts(collected), successor(&key.append_ts(Timestamp::ZERO)))?;
    (records.contains(bound) && records.start() != bound).then_some(records)
}
