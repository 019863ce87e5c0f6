//! Point reads of raw values.

use std::convert::identity;

use bytes::Bytes;
use kiva_api::store::{RawBatchGet, RawGet, RawGetTtl, RawPair};
use kiva_base::KeyRange;
use kiva_base::api_version::{ApiVersion, KeyMode};

use super::family::family;
use super::pair_stats;
use super::scan::visit_sizes;
use crate::command::{
    Command, KeyAccess, KeyVisitor, PairVisitor, ReadCommand, ReadStats, RegionView,
};
use crate::error::{Error, Refusal};
use crate::knobs::SHORT_BATCH_MAX;
use crate::metrics::CommandKind;

impl Command for RawGet {
    type Reply = Option<Bytes>;
    const MODE: KeyMode = KeyMode::Raw;

    fn kind(&self) -> CommandKind {
        CommandKind::RawGet
    }

    fn column_family(&self) -> &str {
        &self.cf
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Key(&self.key))
    }
}

impl ReadCommand for RawGet {
    fn stats(value: &Option<Bytes>) -> ReadStats {
        ReadStats::from_sizes(value.iter().map(Bytes::len))
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Option<Bytes>, Error> {
        let cf = family(view.api, &self.cf)?;
        Ok(view.raw_value(cf, &self.key)?.map(|value| value.value))
    }
}

impl Command for RawBatchGet {
    type Reply = Vec<RawPair>;
    const MODE: KeyMode = KeyMode::Raw;

    fn kind(&self) -> CommandKind {
        CommandKind::RawBatchGet
    }

    fn column_family(&self) -> &str {
        &self.cf
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Keys(&self.keys))
    }
}

impl ReadCommand for RawBatchGet {
    fn is_long(&self) -> bool {
        self.keys.len() > SHORT_BATCH_MAX.get()
    }

    fn stats(pairs: &Vec<RawPair>) -> ReadStats {
        pair_stats(pairs)
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Vec<RawPair>, Error> {
        let cf = family(view.api, &self.cf)?;
        let mut pairs = Vec::new();
        let mut size = ReadStats::default();
        for key in &self.keys {
            if let Some(value) = view.raw_value(cf, key)? {
                size = size.with_pair(key.as_bytes().len() + value.value.len());
                view.check_response_size(size)?;
                pairs.push((key.clone(), value.value));
            }
        }
        Ok(pairs)
    }

    fn visit_pairs(
        &self,
        view: &RegionView<'_>,
        range: &KeyRange,
        visit: PairVisitor<'_>,
    ) -> Result<(), Error> {
        visit_sizes(view, &self.cf, range, identity, visit)
    }
}

impl Command for RawGetTtl {
    type Reply = Option<u64>;
    const MODE: KeyMode = KeyMode::Raw;

    fn column_family(&self) -> &str {
        &self.cf
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Key(&self.key))
    }

    fn check(&self, api: ApiVersion) -> Result<(), Refusal> {
        if api.has_ttl() { Ok(()) } else { Err(Refusal::NoTtl { cluster: api }) }
    }
}

impl ReadCommand for RawGetTtl {
    fn read(&self, view: &RegionView<'_>) -> Result<Option<u64>, Error> {
        let cf = family(view.api, &self.cf)?;
        Ok(view.raw_value(cf, &self.key)?.map(|value| value.ttl_s(view.now_s)))
    }
}
