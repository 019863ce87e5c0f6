//! Witnesses of the bugs in the scheduler's policies, in the placement model.

use kiva_scheduler::flaw::{SchedulerFlaw, SchedulerFlaws};
use kiva_testkit::placement::{Case, run};
use kiva_testkit::witness::Witness;

/// Case that has to settle, without moving twice the necessary data.
struct Settles(Case);

impl Witness<SchedulerFlaw> for Settles {
    fn finds(self, bug: SchedulerFlaw) -> bool {
        let passes = |flaws| {
            run(&self.0, flaws).is_ok_and(|it| {
                it.settled_after.is_some() && it.moved_bytes <= 2 * it.minimum_bytes
            })
        };
        passes(SchedulerFlaws::NONE) && !passes(SchedulerFlaws::seeded_with(bug))
    }
}

/// Case in which no step may weaken a region.
struct KeepsIsolation(Case);

impl Witness<SchedulerFlaw> for KeepsIsolation {
    fn finds(self, bug: SchedulerFlaw) -> bool {
        let passes = |flaws| run(&self.0, flaws).is_ok();
        passes(SchedulerFlaws::NONE) && !passes(SchedulerFlaws::seeded_with(bug))
    }
}

fn case(name: &str) -> Case {
    Case::from_name(name).expect("a known case")
}

/// Returns regions that cannot be spread evenly: a policy that insists on it moves them in vain.
fn uneven_join() -> Case {
    let join = case("join");
    Case { regions: join.regions + 1, ..join }
}

kiva_testkit::witnesses! {
    SchedulerFlaw::RemovalBeforeAddition => Settles(uneven_join()),
    SchedulerFlaw::NoBalanceTolerance => Settles(uneven_join()),
    SchedulerFlaw::MergeIgnoresIsolation => KeepsIsolation(case("merge")),
    SchedulerFlaw::IsolationUnchecked =>
        KeepsIsolation(Case { merges: false, requests: 50, ..case("merge") }),
}
