//! Witnesses of the bugs in the engine's treatment of files that it cannot read.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use kiva_engine::tree::{Options, TreeEngine, TreeStep};
use kiva_engine::{Cf, Engine, WriteBatch};

#[test]
fn a_key_counts_as_lost_just_while_its_sector_is_bad() {
    let is_bad = Arc::new(AtomicBool::new(true));
    let flag = is_bad.clone();
    let hook = move |_, _, _: &mut [u8]| {
        if flag.load(Relaxed) { Err(io::Error::other("bad sector")) } else { Ok(()) }
    };
    let options =
        Options { quarantines_damage: true, read_hook: Some(Arc::new(hook)), ..Options::default() };
    let directory = tempfile::tempdir().unwrap();
    let engine = TreeEngine::open_stepped(directory.path(), options).unwrap();
    engine.upgrade_format().unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, b"key", b"value");
    engine.write(&batch).and_then(|()| engine.flush()).unwrap();

    assert!(engine.snapshot().get(Cf::Default, b"key").is_err());
    engine.step(TreeStep::ServeReports).unwrap();
    assert_eq!(engine.lost_ranges().len(), 1);
    is_bad.store(false, Relaxed);
    engine.step(TreeStep::ServeReports).unwrap();
    assert_eq!(engine.lost_ranges(), []);
}

kiva_testkit::witnesses! {
    EngineFlaw::BadSectorIgnored => a_key_counts_as_lost_just_while_its_sector_is_bad,
    EngineFlaw::UnreadableForGood => a_key_counts_as_lost_just_while_its_sector_is_bad,
}
