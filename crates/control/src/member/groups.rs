//! The two Raft groups of a member, the scheduler's and etcd's. The peers of both follow one
//! [member list](kiva_scheduler::members), which has the roles and URLs.
//!
//! etcd's group is founded once, also in a cluster from before it existed: the leader of the
//! scheduler records itself as the founder and starts as the only voter. All others start empty,
//! and are added by the leader of the group.
//!
//! A member gains its vote in etcd's group first, and leaves that group first. So it can always
//! restart while either group needs its vote.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join3;
use kiva_api::placement::ClusterNode;
use kiva_base::clock::with_timeout;
use kiva_base::{
    Clock, ClusterVersion, Epoch, Feature, KeyRange, Peer, PeerId, PeerRole, Region, StoreId,
};
use kiva_engine::{EngineError, WriteBatch};
use kiva_etcd::auth::INTERNAL;
use kiva_etcd::limits::{REQUEST_TIMEOUT, RETRY_INTERVAL, TICK};
use kiva_etcd::pb::{self, Op};
use kiva_etcd::{EtcdError, EtcdMember, EtcdResult, REGION, local_replica};
use kiva_raftlog::Log;
use kiva_raftstore::meta::save_initial_region;
use kiva_raftstore::placement::FollowerLag;
use kiva_raftstore::router::Router;
use kiva_scheduler::flaw::{SchedulerFlaw, SchedulerFlaws};
use kiva_scheduler::leadership::LeaderLoop;
use kiva_scheduler::members::{MemberProgress, Members};
use kiva_scheduler::replica::{self, LeaderReplica};
use kiva_scheduler::state::{ETCD_FOUNDER, load_members, load_version};
use kiva_scheduler::storage::RecordStorage;
use kiva_scheduler::{Error, JoinRequest, LeadershipLost, Member, RequestError, Scheduler};

use super::{MemberBootstrap, MemberOptions};
use crate::limits::ETCD_LEADERLESS_MAX;

/// Interval of compactions that keep a number of revisions, as in etcd.
const REVISION_COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
/// Compactions within the time of retention.
const COMPACTIONS_PER_RETENTION: u32 = 10;

const _: () = assert!(REGION.get() == replica::REGION.get());

/// Local replicas of both groups.
pub struct MemberGroups {
    /// Replica of the scheduler's group.
    pub scheduler: Router,
    etcd: OnceLock<Arc<EtcdMember>>,
    has_etcd: bool,
    clock: Arc<dyn Clock>,
    flaws: SchedulerFlaws,
}

/// Settings of a member's work on etcd's group.
pub struct EtcdUpkeep {
    /// Name of the member.
    pub name: String,
    /// URLs that it publishes for clients.
    pub client_urls: Vec<String>,
    /// Time for which history is kept; zero keeps a number of revisions instead.
    pub retention_ms: u64,
    /// Number of those revisions; zero keeps all.
    pub retention_revisions: u64,
}

impl MemberGroups {
    /// Creates the groups of a member whose etcd replica is not open yet.
    pub(super) fn new(
        scheduler: Router,
        member: &MemberBootstrap,
        options: &MemberOptions,
    ) -> Self {
        Self {
            scheduler,
            etcd: OnceLock::new(),
            has_etcd: options.has_etcd,
            clock: member.clock.clone(),
            flaws: member.config.flaws,
        }
    }

    pub(super) fn set_election_timeout(&self, timeout: Duration) {
        self.scheduler.set_election_timeout(timeout);
        if let Some(etcd) = self.etcd.get() {
            etcd.router().set_election_timeout(timeout);
        }
    }

    fn routers(&self) -> impl Iterator<Item = &Router> {
        self.etcd.get().map(|etcd| etcd.router()).into_iter().chain([&self.scheduler])
    }

    /// Returns the members that are down or pending in the groups that this one leads.
    pub(super) fn follower_lags(&self) -> BTreeMap<StoreId, FollowerLag> {
        let mut sums = BTreeMap::new();
        for (member, lag) in self.routers().flat_map(Router::follower_lags) {
            *sums.entry(member).or_default() += lag;
        }
        sums
    }

    /// Returns true if a replica cannot read some of its data.
    pub(super) fn is_damaged(&self) -> bool {
        self.routers().any(|router| !router.damaged_regions().is_empty())
    }

    /// Hands the groups that this member leads to one of these, if it has caught up.
    pub(super) async fn hand_over(&self, is_wanted: impl Fn(StoreId) -> bool) {
        for router in Vec::from_iter(self.routers().cloned()) {
            LeaderLoop::new(router, self.clock.clone()).transfer_to(&is_wanted).await;
        }
    }

    /// Adds, announces or updates a member, as the scheduler's leader.
    pub async fn enrol(
        &self,
        leader: &Scheduler,
        request: JoinRequest,
        binary: Option<ClusterVersion>,
    ) -> Result<Member, Error> {
        // A refusal would stop the process.
        if let Some(id) = request.id
            && leader.member(id.get()).is_err()
            && self.needs(id).await
        {
            return Err(LeadershipLost.into());
        }
        // An announcement comes from an administrator, not from the binary of the member.
        if !request.client_address.is_empty() {
            leader.admit_node(request.id.map(ClusterNode::Member), binary).await?;
        }
        leader.join_member(request).await
    }

    /// Returns the member list with every change that was acknowledged before the call.
    pub async fn members(&self) -> EtcdResult<Members> {
        let read = async {
            loop {
                if let Some(replica) = local_replica(&self.scheduler, true)
                    && let Ok(view) = replica.read_view().await
                {
                    return load_members(&*view.snapshot).map_err(EtcdError::other);
                }
                self.clock.sleep(RETRY_INTERVAL).await;
            }
        };
        with_timeout(&*self.clock, REQUEST_TIMEOUT, read).await.ok_or(EtcdError::TIMEOUT)?
    }

    /// Removes a member, as the scheduler's leader. Once that has succeeded, or has not found the
    /// member, it may be switched off.
    pub async fn remove(&self, leader: &Scheduler, member: u64) -> Result<(), Error> {
        // Earlier versions have let learners of etcd's group vote in the scheduler's.
        if let [id] = self.etcd_voters()[..]
            && id.get() == member
        {
            return Err(RequestError::MemberRequired { id, active: 0, others: 0 }.into());
        }
        let removed = leader.remove_member(member).await;
        if let Ok(()) | Err(Error::Rejected(RequestError::MemberNotFound(_))) = removed
            && let Some(id) = StoreId::new(member)
        {
            let left = async {
                while self.needs(id).await {
                    self.clock.sleep(RETRY_INTERVAL).await;
                }
            };
            // The outcome is unknown, as after a change of the leader, and callers try again.
            with_timeout(&*self.clock, REQUEST_TIMEOUT, left).await.ok_or(LeadershipLost)?;
        }
        removed
    }

    async fn needs(&self, member: StoreId) -> bool {
        has_peer(&self.scheduler, member).await || self.etcd_needs(member).await
    }

    /// Returns true unless etcd's group is known to do without a member.
    pub(super) async fn etcd_needs(&self, member: StoreId) -> bool {
        match self.etcd.get() {
            Some(etcd) => has_peer(etcd.router(), member).await,
            None => !self.lacks_etcd(),
        }
    }

    /// Lets a member vote in the scheduler's group once it does in etcd's. A learner of that group
    /// then neither counts as a successor, nor blocks the scheduler when it dies.
    pub(super) fn may_vote(&self, member: StoreId) -> bool {
        self.lacks_etcd() || self.etcd_voters().contains(&member)
    }

    /// Waits until etcd's group has removed this member, which leaders of earlier versions do not.
    pub(super) async fn leave(&self) {
        let Some(etcd) = self.etcd.get() else { return };
        let mut last_led = self.clock.now();
        while etcd.peer().is_some() && self.clock.now().since(last_led) < ETCD_LEADERLESS_MAX {
            if etcd.leader().is_some() {
                last_led = self.clock.now();
            }
            self.transfer_leadership().await;
            self.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits until the founder of etcd's group is recorded, and returns true if it is this member.
    /// The scheduler's leader records itself.
    pub async fn elect_founder(&self) -> Result<bool, EngineError> {
        let (family, key) = ETCD_FOUNDER;
        let me = self.id().get().to_be_bytes();
        loop {
            if let Some(founder) = self.scheduler.engine().snapshot().get(family, key)? {
                return Ok(founder[..] == me);
            }
            if let Some(replica) = LeaderReplica::if_leader(&self.scheduler, &self.clock)
                && let Ok(view) = replica.take_over().await
                && view.snapshot.get(family, key)?.is_none()
            {
                let mut record = WriteBatch::new();
                record.put(family, key, &me);
                if replica.save(record).await.is_ok() {
                    continue;
                }
            }
            self.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Adds the founder's first records of etcd's group to `batch`.
    pub fn found(&self, batch: &mut WriteBatch) {
        let id = PeerId::new(self.id().get()).expect("not zero");
        let peers = vec![Peer { id, store: self.id(), role: PeerRole::Voter }];
        let region = Region { id: REGION, range: KeyRange::ALL, epoch: Epoch::FIRST, peers };
        save_initial_region(region, batch);
    }

    /// Sets the etcd replica, once it is open.
    pub fn attach(&self, etcd: Arc<EtcdMember>) {
        self.etcd.get_or_init(|| etcd);
    }

    /// Waits until both replicas are open, and returns their logs.
    pub(super) async fn logs(&self) -> [Log; 2] {
        if !self.has_etcd {
            return pending().await;
        }
        loop {
            if let Some(etcd) = self.etcd.get() {
                return [self.scheduler.log().clone(), etcd.router().log().clone()];
            }
            self.clock.sleep(TICK).await;
        }
    }

    fn id(&self) -> StoreId {
        self.scheduler.store()
    }

    /// Returns true if the cluster has no group for etcd's API, as before the upgrade that adds it.
    fn lacks_etcd(&self) -> bool {
        let record = load_version(&*self.scheduler.engine().snapshot());
        !self.has_etcd || record.is_ok_and(|it| it.version.check(Feature::EtcdApi).is_err())
    }

    fn etcd_voters(&self) -> Vec<StoreId> {
        self.etcd.get().map(|etcd| voters(etcd.router())).unwrap_or_default()
    }
}

/// Work on etcd's group. Panics before [`MemberGroups::attach`].
impl MemberGroups {
    fn etcd(&self) -> &EtcdMember {
        self.etcd.get().expect("the etcd replica is attached")
    }

    /// Makes the member a full part of the group, and then runs `on_ready`. All the while it keeps
    /// the peers in line with the member list, and compacts the history. Never returns.
    pub async fn keep_etcd(&self, upkeep: EtcdUpkeep, on_ready: impl Future<Output = ()>) {
        let EtcdUpkeep { name, client_urls, retention_ms, retention_revisions } = upkeep;
        let publish = async {
            self.publish(name, client_urls).await;
            on_ready.await;
        };
        let compact = self.compact(retention_ms, retention_revisions);
        join3(publish, self.follow_member_list(), compact).await;
    }

    /// Publishes the member's name and URLs, and waits until it votes, unless it stays a learner.
    async fn publish(&self, name: String, urls: Vec<String>) {
        let id = self.id();
        let me = pb::Member { id: id.get(), name, client_ur_ls: urls, ..Default::default() };
        // The read lets the member serve serializable ones later, also without a leader.
        while self.etcd().execute(&INTERNAL, Op::Publish(me.clone())).await.is_err()
            || self.etcd().linearizable_view().await.is_err()
        {
            self.clock.sleep(TICK).await;
        }
        // A recovery has made this learner the only member.
        while self.etcd_voters() == [id]
            && self.stays_learner(id.get())
            && self.set_learner(id.get(), false).await.is_err()
        {
            self.clock.sleep(TICK).await;
        }
        let votes = || self.etcd_voters().contains(&id) && voters(&self.scheduler).contains(&id);
        while !votes() && !self.stays_learner(id.get()) {
            self.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Marks a learner in etcd's data, where binaries below cluster version 4 look for it.
    pub async fn set_learner(&self, id: u64, is_learner: bool) -> EtcdResult<()> {
        let member = pb::Member { id, is_learner, ..Default::default() };
        self.etcd().execute(&INTERNAL, Op::SetLearner(member)).await.map(drop)
    }

    /// Returns true for a member that was added as a learner, until it is promoted.
    pub fn stays_learner(&self, id: u64) -> bool {
        let listed = load_members(&*self.scheduler.engine().snapshot()).unwrap_or_default();
        let marked = self.etcd().local_view().and_then(|view| view.members());
        listed.present().any(|it| it.id.get() == id && it.attributes.is_learner)
            || marked.is_ok_and(|all| all.iter().any(|it| it.id == id && it.is_learner))
    }

    /// Hands the leadership over, if this member has it.
    async fn transfer_leadership(&self) {
        let router = self.etcd().router().clone();
        LeaderLoop::new(router, self.clock.clone()).transfer_leadership().await;
    }

    /// Makes the peers follow the member list whenever this member leads. Never returns.
    async fn follow_member_list(&self) {
        loop {
            let has_changed = self.update_peers().await.is_some();
            self.clock.sleep(if has_changed { RETRY_INTERVAL } else { TICK }).await;
        }
    }

    /// Makes one change towards the scheduler's list of members, as the leader.
    async fn update_peers(&self) -> Option<()> {
        let router = self.etcd().router();
        self.etcd().peer().filter(|peer| peer.is_leader())?;
        let members = load_members(&*self.scheduler.engine().snapshot()).ok()?;
        let status = router.inspect(REGION).await?;
        let region = &status.record.as_ref().filter(|it| !it.membership.is_joint())?.region;
        // The list applied here may be older than that of the last leader, and a removal is final.
        if !region.peers.iter().all(|peer| members.knows(peer.store)) {
            return None;
        }
        let mut progress = MemberProgress::from_status(&status);
        if self.flaws.has(SchedulerFlaw::UnstartedLearnerPromoted) {
            progress.caught_up = progress.active.clone();
        }
        progress
            .caught_up
            .retain(|id| progress.voters.contains(id) || !self.stays_learner(id.get()));
        let change = members.next_change(region, &progress)?;
        tracing::info!(?change, "changing the peers of etcd's group");
        router.admin(REGION, region.epoch, change).await.ok()
    }

    /// Compacts by a retention. All members keep count, so that the next leader can go on.
    async fn compact(&self, retention_ms: u64, retention_revisions: u64) {
        let kept = i64::try_from(retention_revisions).unwrap_or(i64::MAX);
        let (interval, delay) = match retention_ms {
            0 if kept == 0 => return,
            0 => (REVISION_COMPACTION_INTERVAL, 0),
            ms => (
                TICK.max(Duration::from_millis(ms) / COMPACTIONS_PER_RETENTION),
                COMPACTIONS_PER_RETENTION as usize,
            ),
        };
        let member = self.etcd();
        let mut revisions = VecDeque::new();
        loop {
            self.clock.sleep(interval).await;
            revisions.extend(member.local_view().map(|view| view.state.revision));
            if revisions.len() > delay
                && let Some(old) = revisions.pop_front()
                && old > kept
                && member.leader() == Some(member.id())
            {
                // Refused if nothing was written since the last one.
                let _ = member.execute(&INTERNAL, Op::Compact(old - kept)).await;
            }
        }
    }
}

/// Returns the voters of a group, as applied here.
fn voters(router: &Router) -> Vec<StoreId> {
    let info = router.read_delegate(REGION).map(|it| it.info());
    let peers = info.iter().flat_map(|it| &it.region.peers);
    peers.filter(|peer| peer.role == PeerRole::Voter).map(|peer| peer.store).collect()
}

/// Returns true unless the local replica knows that a group has durably removed a member.
async fn has_peer(router: &Router, member: StoreId) -> bool {
    let Some(status) = router.inspect(REGION).await else {
        // A replica is destroyed only after its own removal is durable.
        return member != router.store() || router.read_delegate(REGION).is_some();
    };
    status.has_unsaved_removal || status.record.is_none_or(|it| it.region.peer_on(member).is_some())
}
