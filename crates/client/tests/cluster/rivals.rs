//! Progress under contention: the oldest rival wins, and `run` repeats what a restart can mend.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::time::Duration;

use futures_util::future::{join, join_all};
use kiva_client::IsolationLevel::{Serializable, Snapshot};
use kiva_client::{
    CommitError, KeyRange, LockWait, Priority, RunError, SchedulerError, Timestamp, Transaction,
    TxnReadError,
};
use kiva_testkit::client_world::World;

use crate::atomic::{contents, number};
use crate::transaction::commit_puts;

const MILLISECOND: Duration = Duration::from_millis(1);

/// Books the room if it is free. The invoice is in another region.
async fn book(txn: &mut Transaction, guest: usize) -> Result<bool, TxnReadError> {
    let is_free = txn.scan(KeyRange::prefix("room/"), 1).await?.is_empty();
    if is_free {
        txn.put(format!("room/{guest}"), "booked");
        txn.put(format!("invoice/{guest}"), "due");
    }
    Ok(is_free)
}

#[test]
fn of_four_guests_who_commit_at_once_the_oldest_wins() {
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1], [1, 3, 0, 2]] {
        let world = World::txn(&["m"]);
        world.state().latency = MILLISECOND;
        let mut guests = [0, 1, 2, 3].map(|guest| {
            let client = world.fast_client();
            let mut txn = world.run(client.begin_with(Serializable)).unwrap();
            assert_eq!(world.run(book(&mut txn, guest)), Ok(true));
            Some(txn)
        });
        let outcomes = world.run(join_all(order.map(|it| guests[it].take().unwrap().commit())));
        for (guest, outcome) in order.into_iter().zip(outcomes) {
            match outcome {
                Ok(_) => assert_eq!(guest, 0, "{order:?}"),
                Err(error) => assert!(guest > 0 && error.is_conflict(), "{order:?}: {error}"),
            }
        }
        assert_eq!(contents(&world), "invoice/0=due room/0=booked");
    }
}

#[test]
fn guests_who_retry_all_get_an_answer_and_one_gets_the_room() {
    let world = World::txn(&["m"]);
    world.state().latency = MILLISECOND;
    let clients = [(); 16].map(|()| world.fast_client());
    let bookings = clients.iter().enumerate().map(|(guest, client)| {
        client.run(Serializable, async move |txn| Ok(book(txn, guest).await?))
    });
    let answers = world.run(join_all(bookings));
    assert_eq!(answers.into_iter().map(Result::unwrap).filter(|it| *it).count(), 1);
    assert_eq!(world.pairs(99).len(), 2);
}

#[test]
fn a_slow_report_commits_beside_steady_writers() {
    let world = World::txn(&["k5", "m"]);
    world.state().latency = MILLISECOND;
    let reporter = world.fast_client();
    let writer = world.fast_client();
    let attempts = Cell::new(0);
    let is_reported = Cell::new(false);
    let report = async {
        let outcome = reporter.run(Serializable, async |txn| {
            attempts.update(|it| it + 1);
            let rows = txn.scan(KeyRange::prefix("k"), usize::MAX).await?;
            world.sleep(800 * MILLISECOND).await;
            txn.put("report", rows.len().to_string());
            Ok(())
        });
        let outcome = outcome.await;
        is_reported.set(true);
        outcome
    };
    let writes = async {
        let mut count = 0;
        while !is_reported.get() {
            let mut txn = writer.begin().await.unwrap();
            txn.put(format!("k{}/{count}", count % 10), "row");
            txn.commit().await.expect("a writer only waits");
            count += 1;
            world.sleep(100 * MILLISECOND).await;
        }
        count
    };
    let (reported, count) = world.run(join(report, writes));
    reported.unwrap();
    assert!((2..=4).contains(&attempts.get()), "{} attempts", attempts.get());
    assert_eq!(world.pairs(999).len(), count + 1);
}

#[test]
fn a_body_that_outlasts_any_reservation_holds_no_writer_up() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let attempts = Cell::new(0);
    let outcome = world.run(client.run(Snapshot, async |txn| {
        attempts.update(|it| it + 1);
        let began = world.elapsed();
        commit_puts(&client, &["a"], "rival").await?;
        assert!(world.elapsed() - began < 100 * MILLISECOND);
        world.sleep(6_000 * MILLISECOND).await;
        txn.put("a", "slow");
        Ok(())
    }));
    assert!(matches!(outcome, Err(RunError::Commit(error)) if error.is_conflict()));
    assert_eq!(attempts.get(), 2);
}

/// A request waits for a second at most, and each waiter needs several.
#[test]
fn waiters_get_a_lock_in_the_order_of_their_age() {
    for arrivals in [[0, 1, 2, 3, 4, 5, 6, 7], [7, 6, 5, 4, 3, 2, 1, 0], [3, 6, 0, 5, 2, 7, 4, 1]] {
        let world = &World::txn(&[]);
        world.state().latency = MILLISECOND;
        let client = world.fast_client();
        let mut first = world.run(client.begin()).unwrap();
        world.run(first.get_for_update("a")).unwrap();
        let turns = &RefCell::new(Vec::new());
        let waiters = Vec::from_iter(arrivals.into_iter().enumerate().map(|(age, arrival)| {
            let mut txn = world.run(client.begin()).unwrap();
            async move {
                world.sleep(arrival * 40 * MILLISECOND).await;
                txn.get_for_update("a").await.unwrap();
                turns.borrow_mut().push(age);
                world.sleep(730 * MILLISECOND).await;
                txn.put("a", age.to_string());
                txn.commit().await.unwrap();
            }
        }));
        let release = async {
            world.sleep(1_500 * MILLISECOND).await;
            first.rollback();
        };
        world.run(join(join_all(waiters), release));
        assert_eq!(*turns.borrow(), [0, 1, 2, 3, 4, 5, 6, 7], "{arrivals:?}");
    }
}

#[test]
fn an_error_of_the_body_counts_only_if_its_reads_are_of_one_moment() {
    let world = World::txn(&["m"]);
    let client = world.fast_client();
    world.run(commit_puts(&client, &["a", "z"], "1")).unwrap();
    let attempts = Cell::new(0);
    let compare = async |interferes: bool| {
        attempts.set(0);
        let outcome = client.run::<()>(Serializable, async |txn| {
            attempts.update(|it| it + 1);
            let plain = number(txn.get("a").await?);
            if interferes && attempts.get() == 1 {
                commit_puts(&client, &["a", "z"], "2").await?;
            }
            let locked = number(txn.get_for_update("z").await?);
            Err(format!("{plain} and {locked}").into())
        });
        let Err(RunError::Body(error)) = outcome.await else { panic!("the body always fails") };
        (error.to_string(), attempts.get())
    };
    assert_eq!(world.run(compare(false)), ("1 and 1".to_owned(), 1));
    assert_eq!(world.run(compare(true)), ("2 and 2".to_owned(), 2));
}

#[test]
fn an_insert_of_a_key_that_was_absent_is_retried() {
    for locks in [false, true] {
        let world = World::txn(&["m"]);
        let client = world.fast_client();
        let inserted = world.run(client.run(Serializable, async |txn| {
            let is_absent = txn.get("a").await?.is_none();
            if locks {
                txn.get_for_update("z").await?;
            }
            if is_absent {
                commit_puts(&client, &["a"], "theirs").await?;
                txn.insert("a", "ours")?;
            }
            Ok(is_absent)
        }));
        assert!(matches!(inserted, Ok(false)), "{inserted:?}");
        assert_eq!(contents(&world), "a=theirs");

        let blind = world.run(client.run(Serializable, async |txn| Ok(txn.insert("a", "ours")?)));
        assert!(matches!(blind, Err(RunError::Commit(CommitError::AlreadyExists(_)))), "{blind:?}");
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the transfer has failed")]
struct TransferError(#[source] CommitError);

#[test]
fn a_deadlock_in_an_error_of_the_body_is_retried() {
    type Wrap = fn(CommitError) -> Box<dyn Error + Send + Sync>;
    let as_source: Wrap = |error| TransferError(error).into();
    let as_text: Wrap = |error| error.to_string().into();
    for wrap in [as_source, as_text] {
        let world = World::txn(&[]);
        let client = world.fast_client();
        let deadlocks = Cell::new(0);
        let transfer = async |keys: [&'static str; 2]| {
            let outcome = client.run(Snapshot, async |txn| {
                for key in keys {
                    let value = txn.get_for_update(key).await.map_err(|error| {
                        assert!(matches!(error, CommitError::Deadlock(_)), "{error}");
                        deadlocks.update(|it| it + 1);
                        wrap(error)
                    })?;
                    txn.put(key, (number(value) + 1).to_string());
                    world.sleep(20 * MILLISECOND).await;
                }
                Ok(())
            });
            outcome.await.unwrap();
        };
        world.run(join(transfer(["a", "b"]), transfer(["b", "a"])));
        assert!(deadlocks.get() > 0);
        assert_eq!(contents(&world), "a=2 b=2");
    }
}

#[test]
fn a_resumed_transaction_refuses_write_skew_if_it_names_its_reads() {
    let on_call = || KeyRange::prefix("doctor/");
    for (isolation, left) in [(Serializable, "doctor/bob=yes"), (Snapshot, "")] {
        let world = World::txn(&[]);
        let client = world.fast_client();
        world.run(commit_puts(&client, &["doctor/ann", "doctor/bob"], "yes")).unwrap();
        let starts = [(); 2].map(|()| world.run(client.timestamp()).unwrap());
        let leave = async |start_ts, doctor| {
            let mut txn = client.resume(start_ts, isolation).await.unwrap();
            txn.add_read_range(on_call());
            txn.delete(doctor);
            txn.commit().await
        };
        world.run(leave(starts[0], "doctor/ann")).unwrap();
        let second = world.run(leave(starts[1], "doctor/bob"));
        assert_eq!(second.is_err_and(|error| error.is_conflict()), isolation == Serializable);
        assert_eq!(contents(&world), left);
    }
}

#[test]
fn a_resumed_transaction_conflicts_only_with_the_keys_that_it_names() {
    for (read, conflicts) in [("a", true), ("b", false)] {
        let world = World::txn(&["m"]);
        let client = world.fast_client();
        world.run(commit_puts(&client, &["a", "b"], "old")).unwrap();
        let start_ts = world.run(client.timestamp()).unwrap();
        world.run(commit_puts(&client, &["a"], "new")).unwrap();
        let mut txn = world.run(client.resume(start_ts, Serializable)).unwrap();
        txn.add_read_key(read);
        txn.put("z", "result");
        let outcome = world.run(txn.commit());
        assert_eq!(
            outcome.map(drop).map_err(|it| it.is_conflict()).err(),
            conflicts.then_some(true)
        );
    }
}

#[test]
fn a_transaction_cannot_be_resumed_at_zero_or_in_the_future() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    let now = world.run(client.timestamp()).unwrap();
    for start_ts in [Timestamp::ZERO, Timestamp(now.0 + 60_000 * Timestamp::PER_MS)] {
        let refused = world.run(client.resume(start_ts, Snapshot)).err();
        assert!(matches!(refused, Some(SchedulerError::Refused(_))), "{refused:?}");
    }
}

kiva_testkit::witnesses! {
    TxnFlaw::ReservationsIgnored => a_slow_report_commits_beside_steady_writers,
}

#[test]
fn a_locking_read_that_must_not_wait_takes_a_reserved_key_for_locked() {
    let world = World::txn(&[]);
    let client = world.fast_client();
    world.run(commit_puts(&client, &["a", "b"], "1")).unwrap();
    let priority = Priority {
        age: world.run(client.timestamp()).unwrap(),
        hold: 5_000 * MILLISECOND,
        writes: vec![KeyRange::prefix("a")],
        ..Priority::default()
    };
    let mut owner = world.run(client.begin_with_priority(Snapshot, &priority)).unwrap();
    let mut other = world.run(client.begin()).unwrap();
    let mut lock =
        |wait| world.run(other.batch_get_for_update_with(vec!["a".into(), "b".into()], wait));
    assert!(lock(LockWait::NoWait).unwrap_err().is_locked());
    assert_eq!(lock(LockWait::SkipLocked).unwrap()[0].key, "b".into());
    owner.put("a", "2");
    world.run(owner.commit()).unwrap();
}
