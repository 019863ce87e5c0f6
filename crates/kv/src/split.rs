//! Split keys, and the split of a region on request.

pub(crate) mod pieces;

use bytes::Bytes;
use kiva_base::api_version::KeyMode;
use kiva_base::{Key, Region, codec};

use crate::command::CommandContext;
use crate::error::Error;
use crate::executor::Executor;

/// Returns the split key for a stored key: the encoded user key without timestamp.
///
/// The stored bytes do not tell raw keys from transactional ones. A raw key that looks like an
/// encoded key with a suffix yields a slightly smaller split key, so that the versions of a key are
/// never split.
pub fn boundary(stored: &Bytes) -> Bytes {
    stored.slice(..codec::without_suffix(stored).len())
}

impl Executor {
    /// Splits the region in `ctx` at these user keys. Returns the resulting regions in key order.
    pub async fn split(
        &self,
        ctx: &CommandContext,
        mode: KeyMode,
        keys: &[Key],
    ) -> Result<Vec<Region>, Error> {
        let replica = self.router().replica(&ctx.request_context(false))?;
        let region = replica.region().id;
        let version = replica.region().epoch.version;
        let stored = keys.iter().map(|key| self.api().stored(mode, key).0).collect();
        Ok(self.router().split(region, version, stored).await?)
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::Timestamp;

    use super::*;

    /// Covers 3B-split-mvcc-key: all versions of a key stay in one region.
    #[test]
    fn all_versions_of_a_key_have_the_same_split_key() {
        for user in ["", "k", "eight...", "longer than eight"] {
            let encoded = Key::from(user).encode();
            let raw = [encoded.as_bytes(), b"behind it"].concat();
            for stored in [encoded.0.to_vec(), encoded.append_ts(Timestamp(7)), raw] {
                assert_eq!(boundary(&stored.into()), encoded.0, "{user}");
            }
        }
        for raw in ["", "k", "a raw key of some length"] {
            assert_eq!(boundary(&raw.into()), raw);
        }
    }
}
