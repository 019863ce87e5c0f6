//! Crash of a client at each point of a commit. The primary decides about the result that later
//! clients see.

use std::time::Duration;

use kiva_base::KeyRange;
use kiva_testkit::client_world::World;

use crate::resolver::crash_after;
use crate::transaction::write;

const KEYS: [&str; 4] = ["a", "h", "p", "z"];
/// TTL of the client's locks.
const LOCK_TTL: Duration = Duration::from_secs(3);

/// Covers 4B-crash-primary, the client's part: before the prewrite of all keys; after the prewrite;
/// after the commit of the primary; after some secondaries. Covers 4C-lock-cleanup-liveness: at
/// each point the locks are resolved within their TTL and five seconds after an access to their
/// keys.
#[test]
fn later_readers_resolve_all_keys_as_the_primary_was_decided() {
    // Four prewrites, the commit of the primary, three commits of secondaries.
    for calls in 0..=8 {
        let world = World::txn(&["g", "o", "u"]);
        let client = world.client();
        write(&world, &client, &KEYS);
        let started = world.elapsed();
        crash_after(&world, calls, &KEYS);
        let is_committed = calls >= 5;
        world.advance_clock(Duration::from_secs(4));
        let found = world.run(async {
            let snapshot = client.snapshot(client.timestamp().await.unwrap());
            snapshot.scan(KeyRange::ALL, 9).await.unwrap()
        });
        assert_eq!(found.len(), KEYS.len());
        for pair in found {
            let is_new = pair.value == "dead";
            assert_eq!(is_new, is_committed, "{} after {calls} calls", pair.key.escaped());
        }
        assert!(world.locks().is_empty(), "after {calls} calls: {:?}", world.locks());
        let took = world.elapsed() - started;
        assert!(took < LOCK_TTL + Duration::from_secs(5), "{took:?} after {calls} calls");
    }
}
