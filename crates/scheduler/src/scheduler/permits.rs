//! Grant and end of [permits to stop](crate::permit).
//!
//! The decision looks at all regions, so it is made without the writer, for which timestamps may
//! wait. It is saved only if no permit has changed since it began.

use std::time::Duration;

use kiva_api::placement::StopTarget;
use kiva_base::ZONE_LABEL;

use super::Scheduler;
use crate::error::{Error, RequestError};
use crate::flaw::SchedulerFlaw;
use crate::limits::{PERMIT_RENEWAL_SLACK, PERMIT_TIME_MAX};
use crate::permit::{Permit, PermitEnd, PermitPatch, Permits};
use crate::state::StateCommand;
use crate::storage::LeadershipLost;
use crate::store::{StoreState, StoreView};
use crate::upgrade::ClusterNode;

impl Scheduler {
    /// Returns all permits.
    pub fn permits(&self) -> Permits {
        self.shared.state().permits.clone()
    }

    /// Returns true if a node has a permit, and has not restarted yet.
    pub fn is_draining(&self, node: ClusterNode) -> bool {
        self.shared.state().permits.is_draining(node)
    }

    /// Returns the nodes that a request names, in order and at least one.
    pub fn nodes_to_stop(&self, target: &StopTarget) -> Result<Vec<ClusterNode>, RequestError> {
        let stores_with = |fits: &dyn Fn(&StoreView) -> bool| {
            let stores = self.stores().into_iter().filter(|it| is_present(it) && fits(it));
            Vec::from_iter(stores.map(|it| ClusterNode::Store(it.store.id)))
        };
        let mut nodes = match target {
            StopTarget::Nodes(nodes) => {
                for node in nodes {
                    match node {
                        ClusterNode::Member(id) => drop(self.member(id.get())?),
                        ClusterNode::Store(id) => drop(self.store(id.get())?),
                    }
                }
                nodes.clone()
            }
            StopTarget::StoreAt(address) => {
                // A store that is away keeps its address, also if another one has it by now.
                let all = stores_with(&|it| it.store.address == *address);
                let reports = self.of_reports(|_| ());
                let running = all.iter().copied().filter(|it| reports.contains_key(it));
                match Vec::from_iter(running) {
                    _ if self.shared.flaws.has(SchedulerFlaw::NewestStoreOwnsAddress) => {
                        Vec::from_iter(all.last().copied())
                    }
                    _ if all.len() <= 1 => all,
                    running if running.len() == 1 => running,
                    _ => return Err(RequestError::SharedAddress { nodes: all }),
                }
            }
            StopTarget::MemberNamed(name) => {
                let named = self.members().into_iter().filter(|it| it.name == *name);
                named.map(|it| ClusterNode::Member(it.id)).collect()
            }
            StopTarget::Zone(zone) => {
                let label = (ZONE_LABEL.to_owned(), zone.clone());
                let members = self.of_reports(|it| it.zone.clone()).into_iter();
                let members = members.filter(|(_, it)| it.as_ref() == Some(zone)).map(|it| it.0);
                members.chain(stores_with(&|it| it.labels().contains(&label))).collect()
            }
            _ => Vec::new(),
        };
        nodes.sort_unstable();
        nodes.dedup();
        if nodes.is_empty() {
            return Err(RequestError::NoSuchNodes(target.to_string()));
        }
        Ok(nodes)
    }

    /// Grants or renews permits that were decided at a [revision](Permits::revision), and returns
    /// the new holders. Saves. Returns `None` if the decision has to be made again.
    pub async fn grant_permits(
        &self,
        nodes: &[ClusterNode],
        time: Duration,
        requester: u64,
        revision: u64,
    ) -> Result<Option<Vec<ClusterNode>>, Error> {
        self.wait_for_time().await?;
        let mut writer = self.writer().await?;
        let permits = self.permits();
        if permits.revision() != revision && !self.has_flaw(SchedulerFlaw::PermitsDecidedApart) {
            return Ok(None);
        }
        let now_ms = self.time_ms();
        let expires_ms = now_ms + time.min(PERMIT_TIME_MAX).as_millis() as u64;
        let slack_ms = PERMIT_RENEWAL_SLACK.min(time / 10).as_millis() as u64;
        let starts = self.of_reports(|it| it.started_ms);
        let mut patch = PermitPatch::new();
        for node in nodes {
            let held = permits.held().get(node).filter(|_| permits.is_draining(*node));
            let started_ms =
                starts.get(node).copied().or(held.map(|it| it.started_ms)).unwrap_or(0);
            let mut permit =
                Permit { granted_ms: now_ms, expires_ms, started_ms, requester, is_shared: false };
            // Whoever has got it before relies on it, and on its time.
            if let Some(held) = held {
                let is_repeated = requester != 0 && held.requester == requester;
                permit.is_shared = held.is_shared || !is_repeated;
                if is_repeated {
                    permit.granted_ms = held.granted_ms;
                }
                if expires_ms <= held.expires_ms + slack_ms {
                    permit.expires_ms = held.expires_ms;
                }
            }
            if held != Some(&permit) {
                patch.insert(*node, Ok(permit));
            }
        }
        if !patch.is_empty() {
            self.save(&mut writer, StateCommand::PatchPermits(patch)).await?;
        }
        Ok(Some(nodes.iter().copied().filter(|it| !permits.is_draining(*it)).collect()))
    }

    /// Takes the permits of these nodes back: those of one [requester](Permit::requester), or with
    /// zero any. Returns their holders. Saves.
    pub async fn return_permits(
        &self,
        nodes: &[ClusterNode],
        requester: u64,
    ) -> Result<Vec<ClusterNode>, Error> {
        let mut writer = self.writer().await?;
        let permits = self.permits();
        let may_return =
            |it: &Permit| requester == 0 || (it.requester == requester && !it.is_shared);
        let mut holders = nodes.to_vec();
        holders.retain(|it| permits.held().get(it).is_some_and(may_return));
        let patch =
            PermitPatch::from_iter(holders.iter().map(|it| (*it, Err(PermitEnd::Returned))));
        if !patch.is_empty() {
            self.save(&mut writer, StateCommand::PatchPermits(patch)).await?;
        }
        Ok(holders)
    }

    /// Ends the permits that have served their purpose or their time. Saves.
    pub(super) async fn end_permits(&self) -> Result<(), LeadershipLost> {
        let permits = self.permits();
        let ended = permits.held().iter().filter_map(|(node, permit)| {
            Some((*node, Err(self.end_of(*node, permit, permits.is_draining(*node))?)))
        });
        let patch = PermitPatch::from_iter(ended);
        if patch.is_empty() {
            return Ok(());
        }
        let mut writer = self.writer().await?;
        if self.permits().revision() != permits.revision() {
            return Ok(());
        }
        self.write(&mut writer, StateCommand::PatchPermits(patch)).await
    }

    fn end_of(&self, node: ClusterNode, permit: &Permit, is_draining: bool) -> Option<PermitEnd> {
        let is_present = match node {
            ClusterNode::Member(id) => self.member(id.get()).is_ok(),
            ClusterNode::Store(id) => self.store(id.get()).is_ok_and(|it| is_present(&it)),
        };
        let has_caught_up = || match self.of_reports(|it| it.is_starting).get(&node) {
            Some(true) => self.has_caught_up(node),
            // An older binary.
            Some(false) | None => !self.is_behind(node),
        };
        if !is_present {
            Some(PermitEnd::Removed)
        } else if self.is_time_settled() && self.time_ms() >= permit.expires_ms {
            Some(PermitEnd::Expired)
        } else {
            (!is_draining && has_caught_up()).then_some(PermitEnd::CaughtUp)
        }
    }
}

fn is_present(view: &StoreView) -> bool {
    matches!(view.store.state, StoreState::Up | StoreState::Offline)
}
