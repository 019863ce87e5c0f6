//! Raw commands: one value per key and column family, without transactions.
//!
//! Every write needs latches, even a plain put: a compare-and-swap is linearizable only if no write
//! comes between its read and its apply.

pub mod checksum;
pub mod compare_and_swap;
pub mod delete;
pub mod delete_range;
pub mod family;
pub mod get;
pub(crate) mod layout;
pub mod put;
pub mod scan;
pub mod value;

pub(crate) use value::{HEADER_SIZE_MAX, expiry_of_pair};
pub use value::{RawValue, has_expired};

use kiva_api::store::RawPair;
use kiva_base::Key;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_engine::Cf;

use crate::command::{LatchKeys, ReadStats, RegionView};
use crate::error::{Error, Refusal};

impl RegionView<'_> {
    /// Returns the raw value of `key`, unless it has expired.
    fn raw_value(&self, cf: Cf, key: &Key) -> Result<Option<RawValue>, Error> {
        let stored = self.api.stored(KeyMode::Raw, key);
        let Some(bytes) = self.raw_bytes(cf, stored.as_bytes())? else {
            return Ok(None);
        };
        let value = RawValue::decode(self.api, &bytes)?;
        Ok((!value.is_expired(self.now_s)).then_some(value))
    }
}

fn pair_stats(pairs: &[RawPair]) -> ReadStats {
    ReadStats::from_sizes(pairs.iter().map(|(key, value)| key.as_bytes().len() + value.len()))
}

/// Returns the latches for a write to these keys.
fn latches<'a>(api: ApiVersion, keys: impl IntoIterator<Item = &'a Key>) -> LatchKeys {
    layout::latches(api, keys.into_iter().map(|key| api.stored(KeyMode::Raw, key)).collect())
}

fn check_ttl(api: ApiVersion, ttl_s: u64) -> Result<(), Refusal> {
    if ttl_s > 0 && !api.has_ttl() { Err(Refusal::NoTtl { cluster: api }) } else { Ok(()) }
}
