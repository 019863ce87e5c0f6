//! The [knobs](kiva_base::knob) of all crates, and those that a seed shrinks.

use std::collections::BTreeSet;

use kiva_base::knob::KnobName;

use crate::sim::{Probability, SimRng};

const CRATES: [&[KnobName]; 9] = [
    kiva_engine::knobs::ALL,
    kiva_txn::knobs::ALL,
    kiva_raftlog::knobs::ALL,
    kiva_raftstore::knobs::ALL,
    kiva_kv::knobs::ALL,
    kiva_scheduler::knobs::ALL,
    kiva_client::knobs::ALL,
    kiva_txn_service::knobs::ALL,
    kiva_backup::knobs::ALL,
];

/// Returns all knobs, from the lowest layer up.
pub fn all() -> impl Iterator<Item = KnobName> {
    CRATES.into_iter().flatten().copied()
}

/// Returns the knob with this name.
pub fn find(name: &str) -> Option<KnobName> {
    all().find(|knob| knob.as_str() == name)
}

/// Returns the reason why the seeds of `swarm` need not cross a threshold; `None` if they must.
pub fn reason_to_miss(knob: KnobName) -> Option<&'static str> {
    Some(match knob.as_str() {
        "txn::SHARED_LOCKS_MAX" => "only TiDB shares locks; `locks::` of kv fills one",
        "kv::RAW_SNAPSHOT_PAGE_SIZE" | "kv::LEADER_CHECKS_AT_ONCE" => "needs `raw-snapshots`",
        "kv::DELETE_RANGE_BYTES_MAX" => "needs raw and transactional keys that alternate",
        "raftstore::APPLY_HEALTH_CHECK_BYTES" => {
            "needs a backlog behind a stalled engine; the tests of `apply::queue` have one"
        }
        _ => return None,
    })
}

/// Draws the knobs that have their tiny values: none, some, or most.
pub(super) fn draw(rng: &SimRng) -> BTreeSet<KnobName> {
    let share = Probability::percent([0, 15, 50, 85][rng.stream("knobs").index(4)]);
    // Each has its own stream, so that a new one changes no other.
    all().filter(|knob| rng.stream(knob.as_str()).happens(share)).collect()
}

/// Lists knobs for a failed run.
pub(super) fn describe(tiny: &BTreeSet<KnobName>) -> String {
    let names = Vec::from_iter(all().filter(|it| tiny.contains(it)).map(KnobName::as_str));
    format!("tiny knobs: {}", if names.is_empty() { "none".into() } else { names.join(" ") })
}
