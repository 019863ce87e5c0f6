//! Checksum over all pairs of some ranges, independent of their storage format.

use crc::{CRC_64_XZ, Crc};
use kiva_api::store::{Checksum, RawChecksum};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_engine::Cf;

use super::layout::StoredScan;
use super::scan::scan_live;
use crate::command::{Command, KeyAccess, KeyVisitor, ReadCommand, RegionView};
use crate::error::{Error, Refusal};

const CRC: Crc<u64> = Crc::<u64>::new(&CRC_64_XZ);

impl Command for RawChecksum {
    type Reply = Checksum;
    const MODE: KeyMode = KeyMode::Raw;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        self.ranges.iter().try_for_each(|(start, end)| check(KeyAccess::Range(start, end)))
    }

    fn check(&self, _api: ApiVersion) -> Result<(), Refusal> {
        match self.algorithm {
            Self::CRC64_XOR => Ok(()),
            other => Err(Refusal::UnknownChecksum(other)),
        }
    }
}

impl ReadCommand for RawChecksum {
    fn is_long(&self) -> bool {
        true
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Checksum, Error> {
        let mut reply = Checksum::default();
        for (start, end) in &self.ranges {
            let range = view.api.stored_range(KeyMode::Raw, start, end);
            let Some(range) = range.map(|range| range.intersect(view.range)) else {
                continue;
            };
            scan_live(view, StoredScan::new(Cf::Default, &range), usize::MAX, |key, record| {
                let key = view.api.raw_user_key(&key)?;
                let mut digest = CRC.digest();
                digest.update(key.as_bytes());
                digest.update(&record.value);
                reply.crc64_xor ^= digest.finalize();
                reply.pairs += 1;
                reply.bytes += (key.as_bytes().len() + record.value.len()) as u64;
                Ok(())
            })?;
        }
        Ok(reply)
    }
}
