//! Members of the scheduler.

use kiva_base::{ClusterId, Region, StoreId};
use kiva_raftstore::message::AdminCommand;
use tracing::info;

use super::Scheduler;
use crate::error::{Error, RequestError};
use crate::members::{JoinRequest, Member, MemberProgress};
use crate::state::StateCommand;

impl Scheduler {
    /// Returns the members by id.
    pub fn members(&self) -> Vec<Member> {
        self.shared.state().members().present().cloned().collect()
    }

    /// Returns true if the member responds to the leader.
    pub fn is_active_member(&self, member: StoreId) -> bool {
        self.shared.state().is_active_member(member)
    }

    /// Returns true if the member is a voter.
    pub fn is_voting_member(&self, member: StoreId) -> bool {
        self.shared.state().is_voting_member(member)
    }

    /// Adds a member, or updates the addresses of an existing one. Saves. It becomes a voter when
    /// it has caught up.
    pub async fn join_member(&self, request: JoinRequest) -> Result<Member, Error> {
        let mut writer = self.writer().await?;
        let (member, changes) = {
            let state = self.shared.state();
            state.members().join(request, state.member_progress())?
        };
        for change in &changes {
            // A new generation alone is routine.
            let known = self.member(change.id.get());
            if known.is_ok_and(|it| Member { generation: change.generation, ..it } == *change) {
                continue;
            }
            let member = change.id.get();
            let name = &change.name;
            info!(
                member,
                name,
                is_removed = change.is_removed,
                "updating a member of the scheduler"
            );
        }
        if !changes.is_empty() {
            self.save(&mut writer, StateCommand::PutMembers(changes)).await?;
        }
        Ok(member)
    }

    /// Removes a member permanently. Saves. Rejected if the others would have no majority.
    pub async fn remove_member(&self, id: u64) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        let removed = {
            let state = self.shared.state();
            state.members().check_removal(id, state.member_progress())?
        };
        self.save(&mut writer, StateCommand::PutMember(removed)).await
    }

    /// Updates the progress of the members. Returns the next change to the peers of the region with
    /// the scheduler's records.
    pub fn on_member_progress(
        &self,
        region: &Region,
        progress: &MemberProgress,
    ) -> Option<AdminCommand> {
        let mut state = self.shared.state_mut();
        state.on_member_progress(progress.clone());
        state.members().next_change(region, progress)
    }

    /// Notes that a node of another cluster takes this scheduler for its own.
    pub fn on_foreign_node(&self, cluster: ClusterId) {
        self.shared.foreign_cluster.get_or_init(|| cluster);
    }

    /// Returns the cluster of the first such node in this term.
    pub fn foreign_cluster(&self) -> Option<ClusterId> {
        self.shared.foreign_cluster.get().copied()
    }

    /// Returns the member with this id unless it was removed.
    pub fn member(&self, id: u64) -> Result<Member, RequestError> {
        let state = self.shared.state();
        let found = StoreId::new(id).and_then(|id| state.members().get(id).cloned());
        found.ok_or(RequestError::MemberNotFound(id))
    }
}
