//! A power failure, and an error, at every system call that changes the disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use kiva_engine::memory::MemoryEngine;
use kiva_engine::tree::{Options, TreeEngine, fuzzing};
use kiva_engine::{Cf, Engine, EngineError, WriteBatch};
use tempfile::TempDir;

use crate::contract::harness::{all, noise, range};

const STEPS: u32 = 7;

/// Makes one durable change. Together they flush, upgrade, separate, compact, excise and collect.
fn step(engine: &dyn Engine, number: u32) -> Result<(), EngineError> {
    if number == 1 {
        return engine.upgrade_format();
    } else if number == 5 {
        let mut ingestion = engine.begin_ingestion();
        ingestion.add(Cf::Default, b"c", Some(&noise(number, 1500)))?;
        return ingestion.commit(&[(Cf::Default, range("b", "e"))]);
    }
    let mut batch = WriteBatch::new();
    if number == STEPS - 1 {
        batch.delete_range(Cf::Default, &range("b", ""));
    }
    for key in [b'a', b'b' + number as u8, b'z'] {
        batch.put(Cf::Default, &[key], &noise(number, 1500));
    }
    engine.write(&batch).and_then(|()| engine.flush())
}

/// Runs the steps until one fails, with a hook. Returns the number of those that succeeded.
fn run(path: &Path, hook: impl Fn(&str, &Path) -> io::Result<()> + Send + Sync + 'static) -> u32 {
    drop(TreeEngine::open(path, Options::default()).expect("opens"));
    let io_hook = Some(Arc::new(move |action, path: &Path| hook(action, path)) as _);
    let options = Options { io_hook, threads: 1, table_bytes: 32 << 10, ..Options::default() };
    let Ok(engine) = TreeEngine::open(path, options) else { return 0 };
    let fails = |it: &u32| step(&engine, *it).map(|()| engine.wait_for_compactions()).is_err();
    (0..STEPS).find(fails).unwrap_or(STEPS)
}

/// Asserts that a directory has all steps that succeeded, and of the next one all or nothing.
fn assert_recovers(path: &Path, steps: u32, point: usize) {
    let found = all(&*TreeEngine::open(path, Options::default()).expect("opens").snapshot());
    let model = MemoryEngine::new();
    for number in 0..steps {
        step(&model, number).expect("memory");
    }
    let before = all(&*model.snapshot());
    step(&model, steps).expect("memory");
    assert!(found == before || found == all(&*model.snapshot()), "call {point}, step {steps}");
}

fn count_calls() -> usize {
    let directory = TempDir::new().expect("makes a directory");
    let calls = Arc::new(Mutex::new(Vec::new()));
    let record = calls.clone();
    let hook = move |action: &str, _: &Path| {
        record.lock().expect("no panic").push(action.to_owned());
        Ok(())
    };
    assert_eq!(run(directory.path(), hook), STEPS);
    let calls = calls.lock().expect("no panic");
    assert!(calls.iter().any(|action| action == "remove"), "nothing was compacted");
    calls.len()
}

/// Changes that a power failure takes back.
#[derive(Default)]
struct Unsynced {
    /// Content of files as of their last sync.
    contents: BTreeMap<PathBuf, Vec<u8>>,
    /// Files whose directory has not been synced.
    names: Vec<PathBuf>,
}

#[test]
fn a_power_failure_at_any_point_leaves_whole_steps() {
    for point in 0..=count_calls() {
        let directory = TempDir::new().expect("makes a directory");
        let calls = AtomicUsize::new(0);
        let unsynced = Arc::new(Mutex::new(Unsynced::default()));
        let record = unsynced.clone();
        let steps = run(directory.path(), move |action, path| {
            let Unsynced { contents, names } = &mut *record.lock().expect("no panic");
            match action {
                _ if calls.fetch_add(1, Ordering::SeqCst) >= point => {
                    return Err(io::Error::other("no power"));
                }
                "create" => names.push(path.to_owned()),
                "write" | "replace" => _ = contents.entry(path.into()).or_insert(fs::read(path)?),
                "sync" => {
                    names.retain(|name| name.parent() != Some(path));
                    contents.retain(|name, _| name != path && *name != path.join("current"));
                }
                _ => {}
            }
            Ok(())
        });
        let Unsynced { contents, names } = &*unsynced.lock().expect("no panic");
        for (path, content) in contents {
            fs::write(path, content).unwrap();
        }
        for path in names {
            fs::remove_file(path).unwrap();
        }
        assert_recovers(directory.path(), steps, point);
    }
}

#[test]
fn a_full_disk_at_any_point_loses_nothing_and_a_compaction_is_retried() {
    let mut retried = 0;
    for point in 0..count_calls() {
        let directory = TempDir::new().expect("makes a directory");
        let calls = AtomicUsize::new(0);
        let steps = run(directory.path(), move |_, _| {
            let is_full = calls.fetch_add(1, Ordering::SeqCst) == point;
            if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        });
        retried += usize::from(steps == STEPS);
        assert_recovers(directory.path(), steps, point);
    }
    assert!(retried > 12, "{retried}");
}

#[test]
fn changed_manifests_and_blocks_are_decoded_without_a_panic() {
    let directory = TempDir::new().expect("makes a directory");
    run(directory.path(), |_, _| Ok(()));
    let manifest = fs::read(directory.path().join("tree/v3")).unwrap();
    let frame = b"\0\0\x02\x04abv\x01\x01\x01c\x02\0\0\0\x04\0\0\0";
    let decoders: [fn(&[u8]); 2] = [fuzzing::decode_manifest, fuzzing::decode_frame];
    for (bytes, decode) in [&manifest[..], frame].into_iter().zip(decoders) {
        for at in 0..bytes.len() {
            decode(&bytes[..at]);
            for byte in [0, 1, 3, 0x7F, 0xFF] {
                decode(&[&bytes[..at], &[byte], &bytes[at + 1..]].concat());
            }
        }
    }
}
