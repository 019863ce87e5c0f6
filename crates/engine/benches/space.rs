//! Space amplification of a tree while keys are updated constantly and their old versions are
//! deleted some seconds later.
//!
//! `cargo bench -p kiva-engine --bench space -- [MB] [MB per second] [seconds]`, below `TMPDIR`.

#![expect(clippy::print_stdout, clippy::disallowed_methods, reason = "it times and tells")]

use std::collections::VecDeque;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};
use std::{env, fs};

use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{Cf, Engine, WriteBatch};

const VALUE: usize = 1_024;
/// Memtable size of a store with a memory budget of 1 GiB.
const MEMTABLE: u64 = 16 * 1024 * 1024;
/// Time after which an old version is deleted.
const LIFE: Duration = Duration::from_secs(5);
/// Keys per batch.
const BATCH: u64 = 100;

fn main() {
    // Cargo adds `--bench`.
    let numbers: Vec<u64> = env::args().filter_map(|arg| arg.parse().ok()).collect();
    let given = |place: usize, otherwise| numbers.get(place).copied().unwrap_or(otherwise);
    let live = given(0, 512);
    let rate = given(1, 8);
    let seconds = given(2, 100);
    let keys = live * 1_000_000 / VALUE as u64;

    let directory = tempfile::tempdir().expect("makes a directory");
    let options = Options { memtable_bytes: MEMTABLE, ..Options::default() };
    let engine = TreeEngine::open(directory.path(), options).expect("opens");
    engine.upgrade_format().expect("upgrades");
    let mut load =
        Load { engine, versions: vec![0; keys as usize], state: 1, old: VecDeque::new() };
    for first in (0..keys).step_by(BATCH as usize) {
        load.write(first..(first + BATCH).min(keys));
    }
    load.engine.compact().expect("merges");
    let least = size(directory.path());
    println!("{keys} keys, {least} bytes; {rate} MB/s for {seconds} s");

    let started = Instant::now();
    let written = written_bytes();
    let mut updates = 0;
    let mut second = 0;
    let mut largest = 0.0_f64;
    let mut sum = 0.0;
    while second < seconds {
        let due = updates * VALUE as u64 / rate;
        let early = Duration::from_micros(due).saturating_sub(started.elapsed());
        thread::sleep(early);
        let chosen: Vec<u64> = (0..BATCH).map(|_| load.random() % keys).collect();
        load.write(chosen.into_iter());
        load.sweep();
        updates += BATCH;
        if started.elapsed().as_secs() > second {
            second += 1;
            // Old versions count as live data until they are deleted.
            let live = least as f64 * (1.0 + load.old.len() as f64 / keys as f64);
            let ratio = size(directory.path()) as f64 / live;
            largest = largest.max(ratio);
            sum += ratio;
            if second % 10 == 0 {
                println!("{second:>4} s  {ratio:.2}");
            }
        }
    }
    let rewritten = (written_bytes() - written) as f64 / (updates * VALUE as u64) as f64;
    println!(
        "mean {:.2}, at most {largest:.2}; written {rewritten:.1} times",
        sum / seconds as f64
    );
}

struct Load {
    engine: TreeEngine,
    versions: Vec<u32>,
    state: u64,
    /// Replaced versions that are still to be deleted.
    old: VecDeque<(Instant, u64, u32)>,
}

impl Load {
    fn random(&mut self) -> u64 {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        self.state.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 16
    }

    fn write(&mut self, keys: impl Iterator<Item = u64>) {
        let mut batch = WriteBatch::new();
        for number in keys {
            let version = &mut self.versions[number as usize];
            if *version > 0 {
                self.old.push_back((Instant::now(), number, *version));
            }
            *version += 1;
            let name = key(number, *version);
            let mut value = [0; VALUE];
            for chunk in value.chunks_mut(8) {
                chunk.copy_from_slice(&self.random().to_le_bytes()[..chunk.len()]);
            }
            batch.put(Cf::Default, &name, &value);
            batch.put(Cf::Write, &name, b"P12345678");
        }
        self.engine.write(&batch).expect("writes");
    }

    fn sweep(&mut self) {
        let mut batch = WriteBatch::new();
        while self.old.front().is_some_and(|(since, ..)| since.elapsed() > LIFE) {
            let (_, number, version) = self.old.pop_front().expect("is there");
            batch.delete(Cf::Default, &key(number, version));
            batch.delete(Cf::Write, &key(number, version));
        }
        self.engine.write(&batch).expect("writes");
    }
}

/// Spreads counters over the key space; newer versions come first.
fn key(number: u64, version: u32) -> [u8; 24] {
    let mut key = [b'k'; 24];
    key[8..16].copy_from_slice(&number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes());
    key[16..].copy_from_slice(&(!u64::from(version)).to_be_bytes());
    key
}

fn size(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => size(&entry.path()),
            Ok(meta) => meta.len(),
            Err(_) => 0,
        })
        .sum()
}

/// Bytes written to files by this process so far.
fn written_bytes() -> u64 {
    let io = fs::read_to_string("/proc/self/io").unwrap_or_default();
    let line = io.lines().find_map(|line| line.strip_prefix("wchar: "));
    line.and_then(|bytes| bytes.parse().ok()).unwrap_or(0)
}
