//! Leader lifecycle of a scheduler member: the leader of the region with the scheduler's records is
//! the leader of the scheduler.
//!
//! ```text
//!   follower ──▶ region leader ──▶ loads its records ──▶ serves requests, runs maintenance ──┐
//!      ▲                                                                                     │
//!      └──────────────────────── new term, or a write has failed ◀───────────────────────────┘
//! ```
//!
//! A leader loses the state that is not saved, such as heartbeats and running operators, at the end
//! of its term. Region leaders send heartbeats to the next leader, and the checkers create the
//! operators again that are still needed.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::select;
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, StoreId};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::router::Router;
use tracing::{info, warn};

use crate::Scheduler;
use crate::error::SchedulerOpenError;
use crate::flaw::SchedulerFlaws;
use crate::limits::{LEADERSHIP_POLL_INTERVAL, LEADERSHIP_TRANSFER_MAX, MAINTENANCE_INTERVAL};
use crate::members::MemberProgress;
use crate::replica::{LeaderReplica, REGION};

/// Leader of the scheduler, as known to this member.
#[derive(Clone)]
pub enum SchedulerLeader {
    /// The local member leads. It has yet to [load the regions](Scheduler::load_regions).
    Local(Scheduler),
    /// Another member leads.
    Remote(StoreId),
    /// No leader is known.
    Unknown,
}

/// Receiver of leader changes, implemented by the request handlers. Must not block.
pub trait LeaderObserver: Send + Sync {
    /// Called when the leader changes.
    fn on_leader_change(&self, leader: SchedulerLeader);

    /// Returns false while a member has to stay a learner even if it has caught up.
    fn may_vote(&self, _member: StoreId) -> bool {
        true
    }

    /// Returns true while a removed member has to keep its peer, without which it cannot restart.
    fn needs(&self, _member: StoreId) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

/// Runs the scheduler on a member whenever it is the leader.
pub struct LeaderLoop {
    router: Router,
    clock: Arc<dyn Clock>,
    flaws: SchedulerFlaws,
}

impl LeaderLoop {
    /// Creates the loop for the member with these replicas.
    pub fn new(router: Router, clock: Arc<dyn Clock>) -> Self {
        Self { router, clock, flaws: SchedulerFlaws::NONE }
    }

    /// Adds seeded bugs.
    pub fn with_flaws(self, flaws: SchedulerFlaws) -> Self {
        Self { flaws, ..self }
    }

    /// Leads whenever this member is elected. Returns when the member was removed, or with an error
    /// if the records are invalid.
    pub async fn run(&self, observer: &dyn LeaderObserver) -> Result<(), SchedulerOpenError> {
        let mut reported = None;
        let mut was_member = false;
        loop {
            let status = self.router.read_delegate(REGION).map(|slot| slot.info());
            let is_member = status.as_ref().is_some_and(|it| !it.region.peers.is_empty());
            if was_member && status.is_none() {
                return Ok(());
            }
            was_member |= is_member;
            if let Some(replica) = LeaderReplica::if_leader(&self.router, &self.clock) {
                match self.lead(replica, observer).await {
                    Err(SchedulerOpenError::Engine(error))
                        if error.is_unreadable() && self.router.has_other_replicas(REGION) =>
                    {
                        warn!(%error, "cannot read the records of the scheduler: resigning");
                        self.transfer_leadership().await;
                        self.clock.sleep(MAINTENANCE_INTERVAL).await;
                    }
                    led => led?,
                }
                reported = None;
            } else {
                // Reported again with other peers: after a crash the members reappear from the log.
                let epoch = status.as_ref().map(|status| status.region.epoch);
                let leader = status.and_then(|status| status.leader).map(|it| it.store);
                if reported != Some((leader, epoch)) {
                    observer.on_leader_change(
                        leader.map_or(SchedulerLeader::Unknown, SchedulerLeader::Remote),
                    );
                    reported = Some((leader, epoch));
                }
            }
            self.clock.sleep(LEADERSHIP_POLL_INTERVAL).await;
        }
    }

    /// Transfers leadership to another member, once that has caught up. Returns when that is done,
    /// has failed, or is impossible.
    pub async fn transfer_leadership(&self) {
        self.transfer_to(|_| true).await;
    }

    /// Does the same with one of these members.
    pub async fn transfer_to(&self, is_wanted: impl Fn(StoreId) -> bool) {
        let Some(replica) = LeaderReplica::if_leader(&self.router, &self.clock) else { return };
        let Some(status) = self.router.inspect(REGION).await else { return };
        let Some(record) = &status.record else { return };
        let progress = MemberProgress::from_status(&status);
        let can_lead = |member| progress.active.contains(&member) && is_wanted(member);
        let Some(successor) = self.router.successor(REGION, can_lead) else { return };
        let transfer = AdminCommand::TransferLeader(successor);
        let started = self.router.admin(REGION, record.region.epoch, transfer).await;
        let deadline = self.clock.now() + LEADERSHIP_TRANSFER_MAX;
        while started.is_ok() && replica.is_still_leader() && self.clock.now() < deadline {
            self.clock.sleep(LEADERSHIP_POLL_INTERVAL).await;
        }
    }

    /// Serves as the leader until the term ends or a write fails.
    async fn lead(
        &self,
        replica: LeaderReplica,
        observer: &dyn LeaderObserver,
    ) -> Result<(), SchedulerOpenError> {
        // Calls wait here from now on, instead of going to the last leader.
        observer.on_leader_change(SchedulerLeader::Unknown);
        let replica = Arc::new(replica);
        // The read comes after all earlier writes, including writes of this member in this term
        // with an unknown result.
        let Ok(view) = replica.take_over().await else { return Ok(()) };
        let snapshot = { view }.snapshot;
        let clock = self.clock.clone();
        let scheduler =
            Scheduler::open_without_regions(replica.clone(), snapshot, clock, self.flaws)?;
        info!(member = self.router.store().get(), "became leader of the scheduler");
        observer.on_leader_change(SchedulerLeader::Local(scheduler.clone()));
        // Polled concurrently, because the maintenance may wait for members that no longer respond.
        let term_end = pin!(async {
            while replica.is_still_leader() && scheduler.is_open() {
                self.clock.sleep(LEADERSHIP_POLL_INTERVAL).await;
            }
        });
        select(pin!(self.run_maintenance(&scheduler, observer)), term_end).await;
        // The scheduler is closed before requests can go to another one.
        scheduler.close();
        observer.on_leader_change(SchedulerLeader::Unknown);
        if replica.is_still_leader() {
            warn!("write failed: reloading the state of the scheduler");
            // Writes in flight are rejected in another term, but not in the same one.
            let new_term = pin!(async {
                while replica.is_still_leader() {
                    self.clock.sleep(LEADERSHIP_POLL_INTERVAL).await;
                }
            });
            select(pin!(scheduler.abort_write()), new_term).await;
        }
        Ok(())
    }

    /// Runs background maintenance, and updates the membership. Returns when a write fails.
    async fn run_maintenance(&self, scheduler: &Scheduler, observer: &dyn LeaderObserver) {
        while scheduler.maintain().await.is_ok() {
            // Membership changes and batches of regions follow each other quickly; otherwise there
            // is no hurry.
            let is_changing = self.update_members(scheduler, observer).await;
            let interval = if is_changing || scheduler.has_region_backlog() {
                LEADERSHIP_POLL_INTERVAL
            } else {
                MAINTENANCE_INTERVAL
            };
            self.clock.sleep(interval).await;
        }
    }

    /// Updates the progress of the members, and makes the region's peers match the list. Returns
    /// true while changes are under way.
    async fn update_members(&self, scheduler: &Scheduler, observer: &dyn LeaderObserver) -> bool {
        let Some(status) = self.router.inspect(REGION).await else { return false };
        let Some(record) = status.record.as_ref().filter(|it| !it.membership.is_joint()) else {
            return false;
        };
        let mut progress = MemberProgress::from_status(&status);
        progress.caught_up.retain(|id| progress.voters.contains(id) || observer.may_vote(*id));
        let change = scheduler.on_member_progress(&record.region, &progress);
        let Some(change) = change else { return false };
        if let AdminCommand::ChangePeers(changes) = &change
            && let [PeerChange::Remove(peer)] = changes[..]
            && observer.needs(peer.store).await
        {
            // A leader that is leaving as well may never learn that the need has ended.
            if scheduler.member(progress.leader.get()).is_err() {
                scheduler.prepare_transfer().await;
                self.transfer_leadership().await;
            }
            return true;
        }
        if matches!(change, AdminCommand::TransferLeader(_)) {
            scheduler.prepare_transfer().await;
        }
        info!(?change, "changing the peers of the scheduler's region");
        let changed = self.router.admin(REGION, record.region.epoch, change).await;
        if let Err(error) = &changed {
            info!(%error, "membership change failed, retrying");
        }
        changed.is_ok()
    }
}
