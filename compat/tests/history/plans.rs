//! Keys, and the choice of transactions. A key begins with the number of its region.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::seq::SliceRandom;
use rand::{Rng, thread_rng};

use crate::model::{Client, Mode, Plan};
use crate::network::STORES;

/// Number of regions: each store leads one.
pub const REGIONS: usize = STORES;
const SHARED_KEYS: [[&str; 2]; REGIONS] = [["0/m", "0/n"], ["1/m", "1/n"], ["2/m", "2/n"]];

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// Regions of a transaction's lists. Clients use 1PC only within one.
#[derive(Clone, Copy, Debug)]
pub enum Span {
    OneRegion,
    TwoRegions,
}

/// Place of the checked key among a transaction's keys.
#[derive(Clone, Copy, PartialEq)]
pub enum Place {
    First,
    Last,
    OwnRegion,
}

pub const PLACES: [Place; 3] = [Place::First, Place::Last, Place::OwnRegion];

/// Returns a transaction that only reads these keys.
pub fn read(mode: Mode, reads: Vec<String>) -> Plan {
    Plan { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), mode, reads, ..Plan::default() }
}

/// Returns a transaction that reads all shared lists.
pub fn read_shared(mode: Mode) -> Plan {
    read(mode, SHARED_KEYS.concat().into_iter().map(str::to_owned).collect())
}

/// Returns a random transaction that reads two shared lists and appends to them.
pub fn append_shared(mode: Mode, span: Span) -> Plan {
    let random = &mut thread_rng();
    let region = random.gen_range(0..REGIONS);
    let mut keys = match span {
        Span::OneRegion => SHARED_KEYS[region],
        Span::TwoRegions => {
            [region, (region + 1) % REGIONS].map(|at| SHARED_KEYS[at][random.gen_range(0..2)])
        }
    };
    // Avoids deadlocks of pessimistic locks.
    keys.sort_unstable();
    let keys = Vec::from(keys.map(str::to_owned));
    let plan = Plan { writes: keys.clone(), ..read(mode, keys) };
    let place = *PLACES.choose(random).expect("there are places");
    match random.gen_ratio(1, 3) && can_commit(mode, place) {
        true => with_check(plan, region, place),
        false => plan,
    }
}

/// Returns a transaction that appends to a new list, so that no other's lock holds it up.
pub fn append_new(mode: Mode, region: usize) -> Plan {
    let plan = read(mode, Vec::new());
    Plan { writes: vec![format!("{region}/new{}", plan.id)], ..plan }
}

/// Adds a new checked key to a transaction that writes in `region`, and not in the one before it.
pub fn with_check(mut plan: Plan, region: usize, place: Place) -> Plan {
    let (index, prefix) = match place {
        Place::First => (0, format!("{region}/a")),
        Place::Last => (plan.writes.len(), format!("{region}/z")),
        Place::OwnRegion => (plan.writes.len(), format!("{}/z", (region + REGIONS - 1) % REGIONS)),
    };
    let key = format!("{prefix}{}", plan.id);
    plan.writes.insert(index, key.clone());
    Plan { checked: Some(key), ..plan }
}

/// Returns false if the Rust client may commit in two phases with a primary that it has not locked.
/// That fails, and blocks the other keys for their TTL.
pub fn can_commit(mode: Mode, place: Place) -> bool {
    mode.client == Client::Go || mode.pessimistic || mode.async_commit || place != Place::First
}
