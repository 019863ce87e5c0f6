//! Events that no command stands for: those that the leader observes in the reports of the nodes.

use std::collections::BTreeMap;

use super::{Scheduler, StateWriter};
use crate::cluster::{FreeSpace, StoreHealth};
use crate::event::{ClusterEvent, NodeTrouble, name_of};
use crate::limits::STORE_SILENT;
use crate::state::StateCommand;
use crate::storage::LeadershipLost;
use crate::store::StoreState;
use crate::upgrade::ClusterNode;

const LOST: NodeTrouble =
    NodeTrouble { begin: ["node_lost", "is silent"], end: ["node_back", "is back"] };
const DAMAGED: NodeTrouble = NodeTrouble {
    begin: ["data_damaged", "cannot read some of its data"],
    end: ["data_repaired", "can read all its data again"],
};
const FULL: NodeTrouble = NodeTrouble {
    begin: ["disk_full", "has a full disk"],
    end: ["disk_freed", "has disk space again"],
};
const NEW_LEADER: &str = "leader_changed";

impl Scheduler {
    /// Returns the latest events, the last first.
    pub fn events(&self, limit: usize) -> Vec<ClusterEvent> {
        self.shared.state().events.iter().rev().take(limit).cloned().collect()
    }

    /// Saves the differences between the state of the nodes and their last events.
    pub(super) async fn save_node_events(
        &self,
        writer: &mut StateWriter,
    ) -> Result<(), LeadershipLost> {
        // The cluster time may still jump.
        if !self.is_time_settled() {
            return Ok(());
        }
        let troubles = [
            (LOST, self.silences()),
            (DAMAGED, self.of_reports(|it| it.is_damaged)),
            (FULL, self.of_reports(|it| it.space.map(FreeSpace::of) == Some(FreeSpace::Full))),
        ];
        let leader = self.of_reports(|it| it.is_leader).into_iter().find(|(_, leads)| *leads);
        let time_ms = self.time_ms();
        let records = {
            let state = self.shared.state();
            let last = state.events.iter().rfind(|it| it.kind == NEW_LEADER);
            let leader = leader.map(|(node, _)| name_of(node, &state));
            let leader = leader.filter(|name| last.is_none_or(|it| it.subject != *name));
            let event = |name: String| ClusterEvent::new(NEW_LEADER, &name, "leads the scheduler");
            let mut events = Vec::from_iter(leader.map(event));
            for (trouble, nodes) in troubles {
                let known = state.events.subjects_in(&trouble);
                for (node, has_trouble) in nodes {
                    let [kind, text] = if has_trouble { trouble.begin } else { trouble.end };
                    let event = ClusterEvent::new(kind, &name_of(node, &state), text);
                    if known.contains(event.subject.as_str()) != has_trouble {
                        events.push(event);
                    }
                }
            }
            state.events.records_for(events, time_ms)
        };
        if records.is_empty() {
            return Ok(());
        }
        self.write(writer, StateCommand::PutEvents(records)).await
    }

    /// Returns true for each silent node and false for each that reports, as far as that is known.
    fn silences(&self) -> BTreeMap<ClusterNode, bool> {
        let cluster = self.cluster_view();
        let mut silences = self.of_reports(|_| false);
        if self.shared.clock.now().since(self.shared.started) >= STORE_SILENT {
            let members = self.members().into_iter().filter(|it| !it.client_address.is_empty());
            let silent = members.filter(|it| !self.is_active_member(it.id));
            silences.extend(silent.map(|it| (ClusterNode::Member(it.id), true)));
        }
        for (id, store) in cluster.stores {
            let is_present = matches!(store.state, StoreState::Up | StoreState::Offline);
            if is_present && (store.is_silent || store.health != StoreHealth::Up) {
                silences.insert(ClusterNode::Store(id), true);
            }
        }
        silences
    }
}
