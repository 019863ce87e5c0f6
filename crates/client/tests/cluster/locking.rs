//! Locking reads that do not wait, and the locks that remain when a program ends.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join, join_all};
use kiva_client::IsolationLevel::{Serializable, Snapshot};
use kiva_client::LockWait::{NoWait, SkipLocked, Wait};
use kiva_client::{Client, CommitError, IsolationLevel, Key, KeyRange, RunError, Transaction};
use kiva_testkit::client_world::World;

use crate::atomic::{contents, show};
use crate::transaction::{commit_puts, write};

const LATENCY: Duration = Duration::from_millis(1);

fn keys(keys: &[&'static str]) -> Vec<Key> {
    keys.iter().map(|&key| key.into()).collect()
}

/// Returns two regions with `a b c | x y z`, and a transaction that has locked `b` and `x`.
fn contended() -> (World, Client, Transaction) {
    let world = World::txn(&["m"]);
    let client = world.fast_client();
    write(&world, &client, &["a", "b", "c", "x", "y", "z"]);
    let mut holder = world.run(client.begin()).unwrap();
    world.run(holder.batch_get_for_update(keys(&["b", "x"]))).unwrap();
    (world, client, holder)
}

#[test]
fn no_wait_fails_at_a_lock_and_the_transaction_goes_on() {
    let (world, client, _holder) = contended();
    let mut txn = world.run(client.begin()).unwrap();
    let before = world.elapsed();
    let by_keys = world.run(txn.batch_get_for_update_with(keys(&["a", "b"]), NoWait));
    let by_scan = world.run(txn.scan_for_update(KeyRange::ALL, 9, NoWait));
    for error in [by_keys, by_scan].map(Result::unwrap_err) {
        assert!(error.is_locked() && !error.is_conflict(), "{error}");
    }
    assert!(world.elapsed() - before < Duration::from_millis(50));

    let free = world.run(txn.batch_get_for_update_with(keys(&["z", "c"]), NoWait));
    assert_eq!(show(&free.unwrap()), "z=z c=c");
    let before_the_lock = world.run(txn.scan_for_update(KeyRange::ALL, 1, NoWait));
    assert_eq!(show(&before_the_lock.unwrap()), "a=a");
    txn.put("z", "new");
    world.run(txn.commit()).unwrap();
    world.run(client.close());
    assert_eq!(world.locks(), ["b", "x"]);
}

#[test]
fn run_does_not_repeat_after_a_lock_that_it_was_not_to_wait_for() {
    let (world, client, _holder) = contended();
    let attempts = Cell::new(0);
    let refused = world.run(client.run(Snapshot, async |txn| {
        attempts.update(|it| it + 1);
        Ok(txn.batch_get_for_update_with(keys(&["b"]), NoWait).await?)
    }));
    assert!(matches!(&refused, Err(RunError::Commit(error)) if error.is_locked()), "{refused:?}");
    assert_eq!(attempts.get(), 1);
}

#[test]
fn skip_locked_returns_and_locks_only_free_keys() {
    let (world, client, _holder) = contended();
    let before = world.elapsed();
    let mut scanner = world.run(client.begin()).unwrap();
    let found = world.run(scanner.scan_for_update(KeyRange::ALL, 3, SkipLocked));
    assert_eq!(show(&found.unwrap()), "a=a c=c y=y");
    assert_eq!(world.locks(), ["a", "b", "c", "x", "y"]);

    let mut txn = world.run(client.begin()).unwrap();
    let found = world.run(txn.batch_get_for_update_with(keys(&["a", "x", "z"]), SkipLocked));
    assert_eq!(show(&found.unwrap()), "z=z");
    let again = world.run(txn.scan_for_update(KeyRange::ALL, 9, SkipLocked));
    assert_eq!(show(&again.unwrap()), "z=z", "its own lock is not skipped");
    assert!(world.elapsed() - before < Duration::from_millis(50));
}

/// A scan that skips locks leaves this to the store, whose resolver only real servers have.
#[test]
fn the_lock_of_a_crashed_client_is_neither_refused_nor_skipped_once_it_has_expired() {
    for (wait, scans) in [(NoWait, false), (NoWait, true), (SkipLocked, false)] {
        let (world, client, _holder) = contended();
        world.drop_tasks();
        world.advance_clock(Duration::from_secs(4));
        let mut txn = world.run(client.begin()).unwrap();
        let found = if scans {
            world.run(txn.scan_for_update(KeyRange::prefix("x"), 9, wait))
        } else {
            world.run(txn.batch_get_for_update_with(keys(&["x"]), wait))
        };
        assert_eq!(show(&found.unwrap()), "x=x", "{wait:?}, scans: {scans}");
    }
}

#[test]
fn a_scan_that_waits_returns_the_newest_values_and_its_own_writes() {
    let (world, client, mut holder) = contended();
    let mut txn = world.run(client.begin()).unwrap();
    txn.delete("a");
    txn.put("c", "own");
    let finish = async {
        world.sleep(Duration::from_millis(100)).await;
        holder.delete("b");
        holder.put("x", "new");
        holder.commit().await.unwrap();
    };
    let (found, ()) = world.run(join(txn.scan_for_update(KeyRange::ALL, 3, Wait), finish));
    assert_eq!(show(&found.unwrap()), "c=own x=new y=y");
}

#[test]
fn workers_that_skip_locks_share_a_queue_and_do_each_job_once() {
    const JOBS: usize = 48;
    const WORKERS: usize = 8;
    let world = World::txn(&["job/24", "m"]);
    let client = world.fast_client();
    let fill = client.write(|txn| {
        for job in 0..JOBS {
            txn.put(format!("job/{job:02}"), "");
        }
    });
    world.run(fill).unwrap();
    world.run(client.close());
    world.state().latency = LATENCY;
    let work = async |txn: &mut Transaction| {
        let Some(job) = txn.scan_for_update(KeyRange::prefix("job/"), 1, SkipLocked).await?.pop()
        else {
            return Ok(false);
        };
        world.sleep(Duration::from_millis(200)).await;
        txn.delete(job.key);
        txn.add("total", 1);
        Ok(true)
    };
    let workers = (0..WORKERS).map(async |_| {
        let mut done = 0;
        while client.run(Snapshot, work).await.unwrap() {
            done += 1;
        }
        done
    });
    let done = world.run(join_all(workers));
    assert!(done.iter().all(|done| *done >= JOBS / WORKERS / 2), "{done:?}");
    assert_eq!(done.iter().sum::<usize>(), JOBS);
    assert_eq!(contents(&world), format!("total={JOBS}"));
}

/// Runs a program over two regions, and checks that it is `close` which removes its locks.
fn assert_close_unlocks(program: impl AsyncFn(&Client)) {
    for connect in [World::client, World::fast_client] {
        let world = World::txn(&["m"]);
        world.state().latency = LATENCY;
        let client = connect(&world);
        world.run(program(&client));
        assert_ne!(world.locks(), [""; 0]);
        world.run(client.clone().close());
        world.drop_tasks();
        assert_eq!(world.locks(), [""; 0]);
    }
}

#[test]
fn close_leaves_no_locks_of_a_commit() {
    assert_close_unlocks(async |client| {
        commit_puts(client, &["a", "z"], "new").await.unwrap();
    });
}

#[test]
fn close_leaves_no_locks_of_a_conflict() {
    assert_close_unlocks(async |client| {
        let mut txn = client.begin_with(Serializable).await.unwrap();
        txn.get("b").await.unwrap();
        commit_puts(client, &["b"], "new").await.unwrap();
        txn.put("a", "lost");
        txn.put("z", "lost");
        assert!(txn.commit().await.unwrap_err().is_conflict());
    });
}

#[test]
fn close_leaves_no_locks_of_a_rollback() {
    assert_close_unlocks(async |client| {
        let mut txn = client.begin().await.unwrap();
        txn.batch_get_for_update(keys(&["a", "z"])).await.unwrap();
        txn.rollback();
    });
}

#[test]
fn close_does_not_wait_for_an_open_transaction_or_for_ever() {
    let (world, client, holder) = contended();
    let before = world.elapsed();
    world.run(client.close());
    assert_eq!(world.elapsed(), before);

    world.state().down.extend([1, 2]);
    holder.rollback();
    world.run(client.close());
    assert!(world.elapsed() - before <= 2 * kiva_client::limits::OPERATION_TIMEOUT);
}

/// Returns a world in which `a` is 100, and a transaction that has begun afterwards.
fn account(isolation: IsolationLevel) -> (World, Client, Transaction) {
    let world = World::txn(&[]);
    let client = world.fast_client();
    world.run(commit_puts(&client, &["a"], "100")).unwrap();
    let txn = world.run(client.begin_with(isolation)).unwrap();
    (world, client, txn)
}

#[test]
fn a_lock_that_is_lost_and_taken_again_loses_no_update() {
    for isolation in [Snapshot, Serializable] {
        let (world, client, mut txn) = account(isolation);
        let scan = |txn: &mut Transaction| {
            show(&world.run(txn.scan_for_update(KeyRange::ALL, 9, SkipLocked)).unwrap())
        };
        assert_eq!(scan(&mut txn), "a=100");
        // Without its heartbeats the lock expires.
        world.drop_tasks();
        world.run(commit_puts(&client, &["a"], "150")).unwrap();
        scan(&mut txn);
        txn.put("a", "90");
        let refused = world.run(txn.commit());
        assert!(matches!(refused, Err(CommitError::RolledBack(_))), "{refused:?}");
        assert_eq!(contents(&world), "a=150");
    }
}

#[test]
fn repeated_locking_scans_commit_over_writes_that_they_have_seen() {
    let (world, client, mut txn) = account(Snapshot);
    for (keys, expected) in [(["c", "b"], "a=100 b=1 c=1"), (["d", "e"], "a=100 b=1 c=1 d=1 e=1")] {
        for key in keys {
            world.run(commit_puts(&client, &[key], "1")).unwrap();
        }
        let pairs = world.run(txn.scan_for_update(KeyRange::ALL, 9, SkipLocked)).unwrap();
        assert_eq!(show(&pairs), expected);
    }
    for key in ["a", "b", "c", "d"] {
        txn.delete(key);
    }
    world.run(txn.commit()).unwrap();
    assert_eq!(contents(&world), "e=1");
}

#[test]
fn a_key_that_was_written_before_its_lock_is_checked_against_the_snapshot() {
    for wait in [Wait, NoWait, SkipLocked] {
        for (has_rival, expected) in [(true, "a=150"), (false, "a=90")] {
            let (world, client, mut txn) = account(Snapshot);
            txn.put("a", "90");
            if has_rival {
                world.run(commit_puts(&client, &["a"], "150")).unwrap();
            }
            world.run(txn.scan_for_update(KeyRange::ALL, 9, wait)).unwrap();
            let committed = world.run(txn.commit());
            assert_eq!(committed.is_err_and(|it| it.is_conflict()), has_rival, "{wait:?}");
            assert_eq!(contents(&world), expected);
        }
    }
}

#[test]
fn a_lock_excuses_a_newer_write_only_once_a_call_has_returned_its_value() {
    for has_seen_it in [false, true] {
        let (world, client, _holder) = contended();
        let mut txn = world.run(client.begin()).unwrap();
        world.run(commit_puts(&client, &["a"], "150")).unwrap();
        world.run(txn.batch_get_for_update_with(keys(&["a", "b"]), NoWait)).unwrap_err();
        if has_seen_it {
            assert_eq!(world.run(txn.get_for_update("a")).unwrap().unwrap(), "150");
        }
        txn.put("a", "90");
        assert_eq!(world.run(txn.commit()).is_ok(), has_seen_it);
    }
}

kiva_testkit::witnesses! {
    TxnFlaw::RenewedLockUnchecked => a_lock_that_is_lost_and_taken_again_loses_no_update,
    TxnFlaw::LockExcusesConflict =>
        a_key_that_was_written_before_its_lock_is_checked_against_the_snapshot,
}
