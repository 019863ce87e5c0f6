//! The picker on trees of tables that have no files.

use std::time::Duration;

use super::*;
use crate::tree::background::runtime::now;
use crate::tree::files::{FileFormat, FileGuard, FileMeta, FileStore, TreeFile};
use crate::tree::format::table::Sstable;
use crate::tree::span::{KeySpan, stored_key};
use crate::tree::version::{TreeFormat, TreeVersion};

const MIB: u64 = 1024 * 1024;

/// Builds a tree of runs over the same keys: height, number of tables, and MiB per table.
fn tree(runs: &[(Height, u64, u64)]) -> VersionSet {
    let directory = tempfile::tempdir().unwrap().path().to_owned();
    let store = FileStore::new(directory, Options::default(), tempfile::tempfile().unwrap(), false);
    let mut version = TreeVersion::new(TreeFormat::Current);
    for &(height, count, size) in runs {
        let key = |at: u64| stored_key(crate::Cf::Default, &((at << 32) / count).to_be_bytes());
        for at in 0..count {
            let span = KeySpan { start: key(at).into(), end: key(at + 1).into() };
            let size = size * MIB;
            let meta =
                FileMeta { format: FileFormat::Legacy, size, checksum: 0, span: span.clone() };
            let file = Arc::new(TreeFile { meta, legacy: None, guard: FileGuard::new(&store) });
            let totals = TableTotals { bytes: size, entries: 1, ..TableTotals::default() };
            let (blobs, stats) = Default::default();
            version.insert(height, &Arc::new(Sstable { file, span, totals, blobs, stats }));
        }
    }
    VersionSet::new(version)
}

fn l0(runs: u64) -> Vec<(Height, u64, u64)> {
    (L0..L0 + runs).map(|height| (height, 1, 16)).collect()
}

/// Starts compactions as long as there is one, and returns their highest and their output heights.
fn start_all(versions: &mut VersionSet, threads: usize, space: u64) -> Vec<(Height, Height)> {
    let options = Options { threads, ..Options::default() };
    let next = || {
        let job = CompactionPicker::new(versions, &options, space).pick()?;
        let job = versions.start(job);
        Some((job.top(), job.output))
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn the_most_urgent_compaction_that_fits_comes_first() {
    for (runs, l5_tables, space, wanted) in [
        (3, 24, 9999, vec![]),
        (3, 26, 9999, vec![(1, 0)]),
        (4, 24, 9999, vec![(9, 1)]),
        // L5 is too large to be rewritten for L0, or the disk too small.
        (4, 30, 9999, vec![(1, 0), (9, 2)]),
        (4, 24, 100, vec![(9, 2)]),
        (4, 24, 40, vec![(7, 2)]),
        (4, 24, 0, vec![(6, 2)]),
        (8, 60, 9999, vec![(13, 2), (1, 0)]),
    ] {
        let mut versions = tree(&[l0(runs), vec![(1, l5_tables, 10), (0, 100, 20)]].concat());
        assert_eq!(start_all(&mut versions, 3, space * MIB), wanted, "{runs} {l5_tables} {space}");
    }
}

#[test]
fn threads_join_as_the_debt_grows_and_one_is_kept_for_l0() {
    let running = [130, 175, 400].map(|l5_tables| {
        start_all(&mut tree(&[(1, l5_tables, 64), (0, 1000, 64)]), 17, u64::MAX).len()
    });
    assert_eq!(running, [2, 8, 15]);
}

/// Also prints the time for the bookkeeping of a compaction, at 100 GiB and at 2 TiB.
#[test]
fn a_compaction_stays_small_in_a_tree_of_any_size() {
    for tables in [1_600, 32_000] {
        let mut versions = tree(&[(1, tables / 5, 64), (0, tables, 64)]);
        let options = Options::default();
        let mut times: Vec<Duration> = Vec::new();
        for _ in 0..100 {
            let began = now();
            let job = CompactionPicker::new(&versions, &options, u64::MAX).pick().unwrap();
            assert_eq!(job.cost(), 6 * 64 * MIB);
            let job = versions.start(job);
            let excised = versions.end(&job);
            let outputs = job.inputs[1].1.tables().cloned().collect();
            versions.install(versions.replace(&job, outputs, &excised));
            times.push(now() - began);
        }
        times.sort();
        println!("{tables} tables: {:?} to pick and install", times[50]);
    }
}
