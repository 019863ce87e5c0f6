//! View of the status before a rolling restart: all nodes are there, and each can stop.

use std::fmt::Display;

use crate::document::{MemberState, MemberSummary, NodeStanding, StatusDocument, StoreSummary};
use crate::limits::{OBSTACLES_NAMED_MAX, RESTART_DISK_PERCENT_MAX, VOTERS_MIN};
use crate::units::plural;

/// Row of `kiva ctl upgrade check`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestartCheck {
    /// Stable name for scripts.
    pub name: &'static str,
    /// True if its fault has to end before a restart; false for a warning.
    pub is_required: bool,
    /// Description of the fault; `None` if the check passes.
    pub fault: Option<String>,
}

impl StatusDocument {
    /// Returns the rows. `kiva etcd`, which has no stores, has fewer.
    pub fn restart_checks(&self) -> Vec<RestartCheck> {
        let required = |name, fault| RestartCheck { name, is_required: true, fault };
        let warning = |name, fault| RestartCheck { name, is_required: false, fault };
        let obstacle = self.nodes().find_map(|(name, node)| {
            Some(format!("without {name}, {}", node.stop_obstacle.as_ref()?))
        });
        let pause = format!("fewer than {VOTERS_MIN} voters, so a restart interrupts the service");
        let few_members = self.members_with(&pause, |it| is_irreplaceable(&it.standing));
        if self.stores.is_empty() {
            return vec![
                required("members", self.members_with("down", is_down)),
                // Such a learner may stay one for good.
                warning("learners", self.members_with("no vote", is_learner)),
                required("replicas", obstacle),
                warning("member majority", few_members),
            ];
        }
        let is_missing = |it: &MemberSummary| is_down(it) || is_learner(it);
        // The size of its disk is unknown until this leader has heard a store.
        let is_silent = |it: &StoreSummary| !it.is_live() || it.capacity_bytes == 0;
        let leaderless = self.regions.leaderless + self.regions.unavailable + self.regions.unknown;
        let leaderless = (leaderless > 0).then(|| plural(leaderless, "region"));
        let region_pause = format!("regions with {pause}");
        let full = format!("over {RESTART_DISK_PERCENT_MAX} % used");
        vec![
            required("members", self.members_with("down or joining", is_missing)),
            required("stores", self.stores_with("no heartbeat", is_silent)),
            required("leaders", leaderless.map(|regions| format!("no leader: {regions}"))),
            required("replicas", obstacle),
            warning("member majority", few_members),
            warning(
                "region majority",
                self.stores_with(&region_pause, |it| is_irreplaceable(&it.standing)),
            ),
            warning("disks", self.stores_with(&full, is_nearly_full)),
        ]
    }

    /// Returns the first fault that forbids a rolling restart.
    pub fn restart_obstacle(&self) -> Option<String> {
        self.restart_checks().into_iter().filter(|it| it.is_required).find_map(|it| it.fault)
    }

    fn members_with(&self, fault: &str, has: impl Fn(&MemberSummary) -> bool) -> Option<String> {
        // The status of release 0.5 has only names.
        let name =
            |it: &MemberSummary| if it.id == 0 { it.name.clone() } else { it.id.to_string() };
        listed(fault, "member", self.members.iter().filter(|it| has(it)).map(name))
    }

    fn stores_with(&self, fault: &str, has: impl Fn(&StoreSummary) -> bool) -> Option<String> {
        listed(fault, "store", self.stores.iter().filter(|it| has(it)).map(|it| it.id))
    }
}

/// Returns true for a node whose stop is granted, although a group has too few voters to spare it.
fn is_irreplaceable(node: &NodeStanding) -> bool {
    node.can_stop == Some(false) && node.stop_obstacle.is_none()
}

fn is_down(member: &MemberSummary) -> bool {
    matches!(member.state, MemberState::Disconnected | MemberState::Unknown)
}

fn is_learner(member: &MemberSummary) -> bool {
    member.is_learner || member.state == MemberState::Learner
}

fn is_nearly_full(store: &StoreSummary) -> bool {
    let used = store.capacity_bytes.saturating_sub(store.available_bytes);
    used > store.capacity_bytes / 100 * RESTART_DISK_PERCENT_MAX
}

/// Names the first few nodes with a fault; `None` if there are none.
fn listed(fault: &str, kind: &str, mut ids: impl Iterator<Item = impl Display>) -> Option<String> {
    let first = ids.by_ref().take(OBSTACLES_NAMED_MAX);
    let first = Vec::from_iter(first.map(|id| format!("{kind} {id}")));
    let more = match ids.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!first.is_empty()).then(|| format!("{fault}: {}{more}", first.join(", ")))
}
