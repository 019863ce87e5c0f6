//! GC barriers around long work.

use std::future::pending;
use std::time::Duration;

use kiva_base::Timestamp;
use kiva_client::GcBarrierError;
use kiva_testkit::client_world::World;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn a_barrier_lasts_for_hours_of_work_and_through_an_outage() {
    let world = World::txn(&[]);
    let work = async {
        for minute in 0..120 {
            world.state().scheduler_down = (30..35).contains(&minute);
            let expiry = world.state().barriers["long"];
            assert!(expiry > world.elapsed() + MINUTE, "minute {minute}");
            world.sleep(MINUTE).await;
        }
    };
    let scheduler = world.client().scheduler();
    assert_eq!(world.run(scheduler.with_gc_barrier("long", Timestamp(5), work)), Ok(()));
    assert!(world.state().barriers.is_empty());
}

#[test]
fn work_ends_when_the_safe_point_has_passed_its_barrier() {
    let world = World::txn(&[]);
    let as_of = Timestamp(5);
    let safe_point = Timestamp(6);
    let work = async {
        world.state().safe_point = safe_point;
        pending::<()>().await;
    };
    let lost = world.run(world.client().scheduler().with_gc_barrier("long", as_of, work));
    assert_eq!(lost, Err(GcBarrierError::TooOld { as_of, safe_point }));
}
