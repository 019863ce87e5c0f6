//! Crash tests: a workload with every log operation is interrupted at each operation of the disk.

use super::model::{CheckedLog, Op, Part, draws};
use crate::disk::MemoryDisk;

/// Workload that writes, replaces, compacts, frees, recycles, removes and reopens.
fn workload() -> Vec<Op> {
    let append = |region, back, count, size| Part::Append { region, back, count, size };
    let mut workload = vec![
        Op::Write(vec![Part::Ident(7), Part::Reset(1, 5), Part::HardState(1)]),
        Op::Sync,
        Op::Gc(1),
        Op::Write(vec![append(1, 0, 3, 100), append(2, 0, 2, 30), Part::HardState(2)]),
        Op::Write(vec![append(2, 1, 3, 50), append(3, 0, 1, 0)]),
        Op::Sync,
        Op::Write(vec![Part::Tombstone(4), append(4, 0, 1, 10)]),
        Op::Mark,
        Op::Reopen,
    ];
    for iteration in 0..8 {
        workload.push(Op::Write(vec![append(1, 0, 2, 700), append(2, 0, 1, 400)]));
        workload.push(Op::Write(vec![append(2, 2, 3, 300), Part::HardState(1)]));
        workload.push(Op::Sync);
        workload.push(Op::Write(vec![append(1, 0, 1, 900), append(3, 0, 1, 20)]));
        workload.push(Op::Compact(1, 90));
        workload.push(Op::Compact(2, 50));
        workload.push(Op::Gc(2));
        workload.extend((iteration % 2 == 1).then_some(Op::Mark));
        if iteration == 3 {
            workload.push(Op::Write(vec![Part::Remove(2), Part::Reset(3, 4)]));
            workload.push(Op::Sync);
            workload.push(Op::Reopen);
        }
    }
    workload.push(Op::Compact(1, 100));
    workload.push(Op::Gc(9));
    workload.push(Op::Mark);
    workload
}

/// Operations after the crash: enough to overwrite a truncated tail.
fn after() -> Vec<Op> {
    let append = |region, size| Part::Append { region, back: 0, count: 1, size };
    let mut after = Vec::new();
    for size in [0, 8, 100, 16, 350] {
        after.push(Op::Write(vec![append(1, size), append(4, 0), Part::HardState(3)]));
        after.push(Op::Sync);
    }
    after.push(Op::Gc(2));
    after
}

/// Runs the workload until the crash, then continues on the recovered disk. Returns whether the
/// workload completed.
fn crash_after(count: u64, draw: &mut dyn FnMut(usize) -> usize, again_after: Option<u64>) -> bool {
    let disk = MemoryDisk::new();
    disk.crash_after(count);
    let mut is_over = false;
    let mut checked = match CheckedLog::on(disk.clone()) {
        Ok(checked) => checked,
        Err(()) => {
            // The log did not exist yet, so no data can be lost.
            CheckedLog::on(disk.crash(draw)).expect("a log always opens");
            return false;
        }
    };
    for op in workload() {
        if checked.run(&op).is_err() {
            is_over = true;
            break;
        }
    }
    checked.crash(draw, again_after);
    for op in after() {
        checked.run(&op).expect("nothing fails any more");
    }
    checked.crash(&mut |_| 0, None);
    !is_over
}

#[test]
fn the_workload_covers_every_log_operation() {
    let mut checked = CheckedLog::new();
    for op in workload() {
        checked.run(&op).expect("nothing fails");
    }
    // Counters restart when the log is reopened.
    let status = checked.log().status();
    assert!(status.segments_dropped >= 3, "{status:?}");
    assert!(status.rewritten_bytes > 0, "{status:?}");
    let recycled = checked.disk.counters();
    assert!(recycled.directory_syncs > 4, "{recycled:?}");
}

#[test]
fn a_crash_at_any_operation_loses_nothing_that_was_synced() {
    let nothing: fn(usize) -> usize = |_| 0;
    let everything: fn(usize) -> usize = |count| count - 1;
    let mut count = 0;
    loop {
        let mut is_done = crash_after(count, &mut { nothing }, None);
        is_done &= crash_after(count, &mut { everything }, Some(count % 9));
        for seed in 0..6 {
            let again_after = (seed % 2 == 0).then_some((count + seed) % 11);
            is_done &= crash_after(count, &mut draws(count * 100 + seed), again_after);
        }
        if is_done {
            break;
        }
        count += 1;
    }
    assert!(count > 150, "a life of {count} operations is short");
}
