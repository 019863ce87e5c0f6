//! Scrub: reads all data in turn from the device, so that damage in cold files is found while other
//! copies exist.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{IgnorePoison, split_mix};

use crate::Order;
use crate::knobs::SCRUB_STEP_BYTES_MIN;
use crate::limits::{MANIFEST_SCRUB_INTERVAL, SCRUB_STEP_BYTES_MAX};
use crate::tree::Shared;
use crate::tree::error::Result;
use crate::tree::files::reader::BlockReader;
use crate::tree::format::table::ScanState;
use crate::tree::read::cursor::RunCursor;
use crate::tree::span::KeySpan;
use crate::tree::version::{Height, TreeVersion, VersionBuilder};

/// Progress of the scrub.
#[derive(Default)]
pub(crate) struct Scrub {
    /// Next entry; `None` before the first step.
    position: Option<ScrubPosition>,
    /// Bytes that it may read.
    credit: f64,
    since_manifest: Duration,
}

/// Position in the order of [`TreeVersion::tables`]. That goes downward like the data, so a
/// compaction hides nothing from the scrub.
#[derive(Clone)]
struct ScrubPosition {
    family: usize,
    height: Height,
    key: Bytes,
}

impl Shared {
    /// Reads the share of the data that is due after this much time.
    pub(crate) fn scrub(&self, elapsed: Duration) -> Result<()> {
        let interval = self.store.options.scrub_interval;
        if interval.is_zero() || !self.quarantines_damage() {
            return Ok(());
        }
        let version = self.views.current().version.clone();
        let bytes = version.data_bytes() as f64;
        let mut scrub = self.scrub.lock().ignore_poison();
        scrub.since_manifest += elapsed;
        if scrub.since_manifest >= interval.min(MANIFEST_SCRUB_INTERVAL) {
            scrub.since_manifest = Duration::ZERO;
            self.scrub_manifest()?;
        }
        let earned = bytes * elapsed.div_duration_f64(interval);
        scrub.credit = (scrub.credit + earned).min(SCRUB_STEP_BYTES_MAX as f64).min(bytes);
        if scrub.credit < SCRUB_STEP_BYTES_MIN.cap(version.data_bytes()) as f64 {
            return Ok(());
        }
        // Restarts may be more frequent than rounds, so the first one begins anywhere.
        let seed = self.store.next_id.load(Ordering::Relaxed);
        let mut position = scrub.position.take().or_else(|| random_position(&version, seed));
        // The limit also ends a round whose tables are smaller than their estimates.
        let mut tables_left = version.tables().count() + 1;
        while scrub.credit > 0.0 && tables_left > 0 {
            let Some(from) = position.take() else { break };
            position = self.scrub_table(&version, &from, &mut scrub.credit)?;
            tables_left -= 1;
        }
        scrub.credit = scrub.credit.min(0.0);
        scrub.position = position;
        Ok(())
    }

    /// Writes the manifest anew if it cannot be read. Its only other copy is in memory.
    fn scrub_manifest(&self) -> Result<()> {
        let Err(error) = self.manifest.lock().ignore_poison().verify() else { return Ok(()) };
        tracing::error!(%error, "the manifest cannot be read: writing it anew");
        let mut versions = self.versions.lock().ignore_poison();
        let unchanged = VersionBuilder::new(&versions.current);
        self.commit(&mut versions, unchanged, 0)
    }

    /// Reads the next table, as far as the credit goes. Returns the position after that.
    fn scrub_table(
        &self,
        version: &TreeVersion,
        from: &ScrubPosition,
        credit: &mut f64,
    ) -> Result<Option<ScrubPosition>> {
        let Some(mut at) = next_table(version, from) else { return Ok(None) };
        let table = version.table_at(at.height, &at.key).expect("the position is in a table");
        let rest = KeySpan { start: at.key.clone(), end: table.span.end.clone() };
        let mut scan = ScanState::new(rest, Order::Forward, BlockReader::from_device());
        let before = *credit;
        let mut read = || -> Result<Option<Bytes>> {
            let Some(mut cursor) = RunCursor::of_table(table, &mut scan)? else { return Ok(None) };
            while *credit > 0.0 {
                cursor.read_value(&mut scan.reader)?;
                *credit -= cursor.file_bytes()?.iter().sum::<f64>();
                if !cursor.advance(&mut scan)? {
                    return Ok(None);
                }
            }
            Ok(Some(Bytes::copy_from_slice(cursor.key())))
        };
        let stopped_at = read().or_else(|error| {
            // The repair reads the rest of the table, or else the next round.
            self.store.reports.on_error(&error);
            if error.is_unreadable() { Ok(None) } else { Err(error) }
        })?;
        self.scrubbed_bytes.fetch_add((before - *credit) as u64, Ordering::Relaxed);
        at.key = stopped_at.unwrap_or_else(|| table.span.end.clone());
        Ok(Some(at))
    }
}

/// Returns the first position within a table from this one on, and starts over after the last.
fn next_table(version: &TreeVersion, from: &ScrubPosition) -> Option<ScrubPosition> {
    let families = version.families.iter().enumerate().skip(from.family);
    let mut runs = families.flat_map(|(family, it)| it.0.iter().map(move |run| (family, run)));
    let later = runs.find_map(|(family, (height, run))| {
        let is_passed = family == from.family && *height > from.height;
        let is_current = family == from.family && *height == from.height;
        let start = if is_current { from.key.clone() } else { Bytes::new() };
        let table = run.first_from(&start).filter(|_| !is_passed)?;
        Some(ScrubPosition { family, height: *height, key: start.max(table.span.start.clone()) })
    });
    later.or_else(|| position_of(version, 0))
}

fn random_position(version: &TreeVersion, seed: u64) -> Option<ScrubPosition> {
    let count = version.tables().count().max(1) as u64;
    position_of(version, (split_mix::mix(seed) % count) as usize)
}

fn position_of(version: &TreeVersion, number: usize) -> Option<ScrubPosition> {
    let (height, table) = version.tables().nth(number)?;
    let key = table.span.start.clone();
    Some(ScrubPosition { family: version.family_index(&key), height, key })
}
