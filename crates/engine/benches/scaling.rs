//! Startup, parallelism and write amplification of a tree with 32,000 tables, on any machine.
//!
//! Tables and memtables have 1/4096 of their size, so 512 MiB have the levels and the number of
//! tables of 2 TiB. A sleep stands for the work on a table. It needs no core, so threads overlap as
//! far as the picker and the locks let them.
//!
//! `TMPDIR=/dev/shm cargo bench -p kiva-engine --bench scaling`

#![expect(clippy::print_stdout, clippy::disallowed_methods, reason = "it times and tells")]

use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kiva_base::split_mix;
use kiva_engine::stats::WriteJob;
use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{Cf, Engine, EngineError, WriteBatch};

const TABLE_BYTES: u64 = 16 * 1024;
const VALUE_SIZE: u64 = 256;
const KEYS_PER_TABLE: u64 = TABLE_BYTES / VALUE_SIZE;
const KEYS: u64 = 32_000 * KEYS_PER_TABLE;
const TABLE_DELAY: Duration = Duration::from_millis(30);

fn main() -> Result<(), EngineError> {
    let directory = tempfile::tempdir().expect("makes a directory");
    let random = &mut 1;
    let engine = open(directory.path(), 2, Duration::ZERO)?;
    engine.upgrade_format()?;
    // Tables get their full size once the tree has some. Four runs make a backlog above them.
    let last_level = [(0..KEYS / 150, 1), (KEYS / 150..KEYS, 1)];
    for (keys, step) in last_level.into_iter().chain((0..4).map(|first| (first..KEYS, 17))) {
        let mut ingestion = engine.begin_ingestion();
        for key in keys.step_by(step) {
            ingestion.add(Cf::Default, &key.to_be_bytes(), Some(&value(random)))?;
        }
        ingestion.commit(&[])?;
    }
    while engine.stats().l0_runs > 0 {
        sleep(TABLE_DELAY);
    }
    drop(engine);

    println!("threads   tables   open in ms   busy threads");
    for threads in [2, 4, 8, 16, 32] {
        let began = Instant::now();
        let engine = open(directory.path(), threads, TABLE_DELAY)?;
        let open_ms = began.elapsed().as_millis();
        let began = Instant::now();
        while began.elapsed() < 100 * TABLE_DELAY {
            overwrite(&engine, KEYS_PER_TABLE, random)?;
            sleep(30 * TABLE_DELAY / threads as u32);
        }
        let stats = engine.stats();
        let tables: u64 = stats.levels.iter().map(|level| level.tables).sum();
        let written = (stats.written_bytes[WriteJob::Compaction as usize] / TABLE_BYTES) as u32;
        let busy = (written * TABLE_DELAY).div_duration_f64(began.elapsed());
        println!("{threads:>7}{tables:>9}{open_ms:>13}{busy:>15.1}");
    }

    // The first round works off the backlog, and fills the upper levels.
    let engine = open(directory.path(), 2, Duration::ZERO)?;
    let mut written = [0; 2];
    for written in &mut written {
        for _ in 0..200 {
            overwrite(&engine, 4 * KEYS_PER_TABLE, random)?;
            engine.wait_for_compactions();
        }
        let bytes = engine.stats().written_bytes;
        *written = bytes[WriteJob::Flush as usize] + bytes[WriteJob::Compaction as usize];
    }
    let amplification = (written[1] - written[0]) as f64 / (800 * TABLE_BYTES) as f64;
    println!("bytes written to tables per byte overwritten: {amplification:.1}");
    Ok(())
}

fn open(
    path: &Path,
    compaction_threads: usize,
    delay: Duration,
) -> Result<TreeEngine, EngineError> {
    let hook = move |action, _: &Path| {
        if action == "create" {
            sleep(delay);
        }
        Ok(())
    };
    let options = Options {
        table_bytes: TABLE_BYTES,
        memtable_bytes: 4 * TABLE_BYTES,
        threads: 1 + compaction_threads,
        io_hook: Some(Arc::new(hook)),
        ..Options::default()
    };
    TreeEngine::open(path, options)
}

fn overwrite(engine: &TreeEngine, count: u64, random: &mut u64) -> Result<(), EngineError> {
    (0..count).try_for_each(|_| {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, &(split_mix::next(random) % KEYS).to_be_bytes(), &value(random));
        engine.write(&batch)
    })
}

fn value(random: &mut u64) -> Vec<u8> {
    (0..VALUE_SIZE / 8).flat_map(|_| split_mix::next(random).to_le_bytes()).collect()
}
