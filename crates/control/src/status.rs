//! Facts about the cluster as the leading scheduler sees them, for [`kiva_status`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kiva_base::{Feature, KeyRange, Peer, PeerRole, RegionId, StoreId};
use kiva_raftlog::disk::Space;
use kiva_raftstore::limits::LINK_PROBES_MISSED_MAX;
use kiva_scheduler::cluster::{FreeSpace, PeerHealth, StoreHealth};
use kiva_scheduler::coordinator::OperatorView;
use kiva_scheduler::event::ClusterEvent;
use kiva_scheduler::flaw::SchedulerFlaw;
use kiva_scheduler::gc::GcBarrier;
use kiva_scheduler::gc::progress::{GcObstacle, GcProgress};
use kiva_scheduler::limits::STORE_SILENT;
use kiva_scheduler::node_report::NodeCondition;
use kiva_scheduler::operator::{OperatorStatus, OperatorStep};
use kiva_scheduler::operator_history::OperatorOutcome;
use kiva_scheduler::upgrade::ClusterNode;
use kiva_scheduler::{Member, RegionHeartbeat, Scheduler, StoreState, StoreView};
use kiva_status::limits::ROWS_MAX;
use kiva_status::{
    BarrierSummary, ClusterFacts, EventSummary, GcHolder, GcSummary, LinkFacts, MachineFacts,
    MemberState, MemberSummary, NodeKind, NodeStanding, OperatorSummary, RegionFacts,
    StatusDocument, StoreLiveness, StoreSummary, VoterFacts, diagnose,
};

use crate::limits::REPORT_OVERDUE;

type NodeConditions = BTreeMap<ClusterNode, NodeCondition>;
type Lags = BTreeMap<ClusterNode, u64>;

/// Scheduler during one term of a member.
#[derive(Clone)]
pub struct LeaderView {
    /// The scheduler.
    pub scheduler: Scheduler,
    /// Id of the member.
    pub leader: StoreId,
}

impl LeaderView {
    /// Returns the stores that have peers and do not report.
    pub fn silent_stores(&self) -> Vec<StoreSummary> {
        let nodes = self.scheduler.node_conditions();
        let stores = self.scheduler.stores();
        let stores = stores.iter().filter(|view| view.store.state != StoreState::Replaced);
        let stores = stores.filter_map(|view| self.store(view, &nodes, &Lags::new()));
        let (live, mut silent): (Vec<_>, Vec<_>) = stores.partition(StoreSummary::is_live);
        // Another store answers at the address of a replaced one, and may at that of any other.
        let taken = BTreeSet::from_iter(live.iter().map(|it| &it.address));
        silent.retain(|it| it.regions > 0 && !taken.contains(&it.address));
        silent
    }

    /// Returns all facts, except for backups, restores and unreachable stores.
    pub fn facts(&self) -> ClusterFacts {
        let scheduler = &self.scheduler;
        let time_ms = self.scheduler.time_ms();
        let nodes = scheduler.node_conditions();
        let lags = scheduler.lags();
        let operators = scheduler.operators().into_iter();
        let operators = operators.filter(|view| view.status == OperatorStatus::Running);
        let finished = scheduler.operator_history(ROWS_MAX).into_iter();
        let upgrade = scheduler.upgrade_status();
        let mut facts = ClusterFacts {
            probing_nodes: BTreeSet::new(),
            failing_links: Vec::new(),
            events: scheduler.events(ROWS_MAX).into_iter().map(event_summary).collect(),
            is_restoring: false,
            backups: Vec::new(),
            is_upgrading: upgrade.cluster_version < upgrade.target_version,
            cluster_id: scheduler.cluster_id().get(),
            time_ms,
            members: scheduler
                .members()
                .into_iter()
                .map(|it| self.member(it, &nodes, &lags))
                .collect(),
            stores: scheduler
                .stores()
                .iter()
                .filter_map(|it| self.store(it, &nodes, &lags))
                .collect(),
            unreachable_stores: Vec::new(),
            machines: nodes.iter().filter_map(|(node, it)| self.machine(*node, it)).collect(),
            location_labels: scheduler.config().location_labels.to_vec(),
            regions: self.regions(&nodes),
            unsatisfiable_rules: scheduler.cluster_view().unsatisfiable_rules(),
            operators: operators.map(|view| self.operator(&view)).collect(),
            finished_operators: finished.map(|it| finished_operator(it, time_ms)).collect(),
            gc: gc_summary(scheduler.gc_progress()),
            gc_barriers: scheduler.gc_barriers().iter().map(|it| barrier(it, time_ms)).collect(),
        };
        self.add_permits(&mut facts);
        if self.probes_links() && !scheduler.has_flaw(SchedulerFlaw::IdleLinksIgnored) {
            add_links(&mut facts, &nodes);
        }
        facts
    }

    fn probes_links(&self) -> bool {
        self.scheduler.cluster_version().allows(Feature::LinkProbes)
    }

    /// Returns true if a node has not told this leader yet whether its links work.
    fn has_unknown_links(&self, node: ClusterNode, nodes: &NodeConditions) -> bool {
        !nodes.contains_key(&node)
            && node != ClusterNode::Member(self.leader)
            && self.probes_links()
    }

    fn add_permits(&self, facts: &mut ClusterFacts) {
        let permits = self.scheduler.permits();
        let members = facts.members.iter_mut().map(|it| (it.id, &mut it.standing));
        let members = members.map(|(id, it)| (StoreId::new(id).map(ClusterNode::Member), it));
        let stores = facts.stores.iter_mut().map(|it| (it.id, &mut it.standing));
        let stores = stores.map(|(id, it)| (StoreId::new(id).map(ClusterNode::Store), it));
        for (node, standing) in members.chain(stores) {
            let permit = node.and_then(|node| permits.held().get(&node));
            standing.permit_expires_in_s =
                permit.map(|it| it.expires_ms.saturating_sub(facts.time_ms) / 1_000);
        }
    }

    /// Returns the status without the histories of the load.
    pub fn status(&self) -> StatusDocument {
        diagnose(self.facts(), &Default::default(), &Default::default())
    }

    fn member(&self, member: Member, nodes: &NodeConditions, lags: &Lags) -> MemberSummary {
        let state = match member.id {
            id if id == self.leader => MemberState::Leader,
            id if !self.scheduler.is_active_member(id) => MemberState::Disconnected,
            id if self.scheduler.is_voting_member(id) => MemberState::Follower,
            _ => MemberState::Learner,
        };
        let node = ClusterNode::Member(member.id);
        let report = nodes.get(&node).map(|it| &it.report);
        let space = report.and_then(|it| it.space);
        let standing = NodeStanding {
            is_behind: self.scheduler.is_behind(node)
                || self.has_unknown_links(node, nodes)
                || report.is_some_and(|it| it.hung_disk.is_some()),
            ..standing(node, space, lags)
        };
        MemberSummary {
            id: member.id.get(),
            name: member.name,
            address: member.client_address,
            is_learner: member.id != self.leader && !self.scheduler.is_voting_member(member.id),
            state,
            zone: report.and_then(|it| it.zone.clone()),
            capacity_bytes: space.map_or(0, |it| it.total),
            available_bytes: space.map_or(0, |it| it.free),
            standing,
        }
    }

    fn machine(&self, node: ClusterNode, condition: &NodeCondition) -> Option<MachineFacts> {
        Some(MachineFacts {
            node: match node {
                ClusterNode::Store(id) => format!("store {id}"),
                ClusterNode::Member(id) => {
                    MachineFacts::member_node(&self.scheduler.member(id.get()).ok()?.name)
                }
            },
            is_leader: condition.report.is_leader,
            clock_skew_ms: condition.clock_skew_ms,
            leader_backoff_s: self.scheduler.leader_backoff(node).map(|it| it.as_secs()),
            hung_disk: condition.report.hung_disk.as_ref().map(ToString::to_string),
        })
    }

    fn store(&self, view: &StoreView, nodes: &NodeConditions, lags: &Lags) -> Option<StoreSummary> {
        // The end of its heartbeat stream reveals a killed store long before its silence does. But
        // a stream that a live store has given up may end much later.
        let node = ClusterNode::Store(view.store.id);
        let report = nodes.get(&node);
        let has_hung_up = view.stream_ended > view.last_contact
            && report.is_none_or(|report| report.age >= REPORT_OVERDUE);
        let state = match (view.store.state, self.scheduler.store_health(view)) {
            (StoreState::Tombstone, _) => return None,
            (StoreState::Replaced, _) | (_, StoreHealth::Down) => StoreLiveness::Down,
            (_, StoreHealth::Disconnected) => StoreLiveness::Disconnected,
            _ if has_hung_up => StoreLiveness::Disconnected,
            (StoreState::Offline, _) => StoreLiveness::Offline,
            (StoreState::Up, _) => StoreLiveness::Up,
        };
        let regions = self.scheduler.store_regions(view.store.id);
        let space = Space { total: view.stats.capacity, free: view.stats.available };
        Some(StoreSummary {
            id: view.store.id.get(),
            address: view.store.address.clone(),
            labels: view.labels(),
            state,
            silence_s: self.scheduler.store_silence(view).as_secs(),
            capacity_bytes: view.stats.capacity,
            available_bytes: view.stats.available,
            size_bytes: regions.size_bytes,
            regions: regions.peers,
            leaders: regions.leaders,
            is_slow: !view.stats.disk.is_healthy(),
            is_stalled: view.stats.is_busy,
            is_draining: self.scheduler.is_draining(node),
            standing: standing(node, fuller(space, report.and_then(|it| it.report.space)), lags),
            activity: None,
        })
    }

    /// Returns the regions in key order.
    pub fn regions(&self, nodes: &NodeConditions) -> Vec<RegionFacts> {
        let leaderless = BTreeSet::from_iter(nodes.iter().flat_map(|(node, condition)| {
            condition.report.leaderless.iter().map(|region| (*node, *region))
        }));
        let is_hung = |store| {
            nodes.get(&ClusterNode::Store(store)).is_some_and(|it| it.report.hung_disk.is_some())
        };
        let cluster = self.scheduler.cluster_view();
        let check = self.scheduler.voter_check();
        let is_unknown = |id: &&StoreId| self.has_unknown_links(ClusterNode::Store(**id), nodes);
        let unknown = BTreeSet::from_iter(cluster.stores.keys().filter(is_unknown));
        let swaps = self.swaps();
        let counts_wanted = !self.scheduler.has_flaw(SchedulerFlaw::PresentVotersExcuse);
        let region = |report: Arc<RegionHeartbeat>| {
            let facts = |peer: &Peer| VoterFacts {
                store: peer.store.get(),
                is_working: report.down_seconds(peer.id).is_none()
                    && cluster.peer_health(&report, peer) != PeerHealth::LostLog
                    && !is_hung(peer.store),
                is_behind: !report.is_reported()
                    || check.is_behind(&report, peer)
                    || unknown.contains(&peer.store),
                is_leaderless: leaderless
                    .contains(&(ClusterNode::Store(peer.store), report.region.id)),
            };
            let peers = &report.region.peers;
            let voters = peers.iter().filter(|peer| peer.role == PeerRole::Voter);
            let voters = Vec::from_iter(voters.map(facts));
            let swap = swaps.get(&report.region.id);
            let is_promoted = |peer: &&Peer| {
                peer.role == PeerRole::Learner && swap.is_some_and(|it| it[1] == peer.store.get())
            };
            let promoted = peers.iter().find(is_promoted).map(facts);
            let voters_wanted = cluster.desired_peers(&report.region).voters;
            RegionFacts {
                id: report.region.id.get(),
                range: report.region.range.clone(),
                leader_store: report.leader.map(|leader| leader.store.get()),
                swapped_stores: swap.copied().filter(|_| report.is_joint || promoted.is_some()),
                promoted,
                awaits_voter: voters.len() < voters_wanted
                    && counts_wanted
                    && cluster.awaits_voter(&report, cluster.stores.keys().copied()),
                voters,
                voters_wanted,
                size_bytes: report.size_bytes,
                load: report.load,
            }
        };
        let regions = self.scheduler.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default();
        regions.into_iter().map(region).collect()
    }

    /// Returns the stores in which the halves of joint configurations differ, or are about to. A
    /// heartbeat lists the voters of both as one.
    fn swaps(&self) -> BTreeMap<RegionId, [u64; 2]> {
        let swap = |view: OperatorView| match view.operator.current_step()? {
            OperatorStep::Swap { promoted, demoted } if view.status == OperatorStatus::Running => {
                Some((view.operator.region, [demoted.store.get(), promoted.store.get()]))
            }
            _ => None,
        };
        self.scheduler.operators().into_iter().filter_map(swap).collect()
    }

    fn operator(&self, view: &OperatorView) -> OperatorSummary {
        let operator = &view.operator;
        let region = view.operator.region.get();
        let steps = operator.remaining_steps().iter();
        let copies = steps.filter(|step| matches!(step, OperatorStep::AddLearner(_))).count();
        let report = self.scheduler.region_by_id(region).ok().flatten();
        OperatorSummary {
            region,
            description: operator.description.to_owned(),
            state: operator.current_step().map(ToString::to_string).unwrap_or_default(),
            copy_bytes: report.map_or(0, |it| it.size_bytes.saturating_mul(copies as u64)),
            age_s: self.scheduler.operator_age(view).as_secs(),
        }
    }
}

fn add_links(facts: &mut ClusterFacts, nodes: &NodeConditions) {
    for (node, condition) in nodes {
        let kind = match node {
            ClusterNode::Member(_) => NodeKind::Member,
            ClusterNode::Store(_) => NodeKind::Store,
        };
        let number = |id: StoreId| match kind {
            NodeKind::Member => Some(facts.members.iter().position(|it| it.id == id.get())? as u64),
            NodeKind::Store => Some(id.get()),
        };
        let Some(from) = number(node.id()) else { continue };
        facts.probing_nodes.extend((condition.age < STORE_SILENT).then_some((kind, from)));
        facts.failing_links.extend(condition.report.missed_probes.iter().filter_map(|(to, it)| {
            let is_broken = *it >= LINK_PROBES_MISSED_MAX;
            Some(LinkFacts { kind, from, to: number(*to)?, is_broken })
        }));
    }
}

/// Converts an event for the status.
pub fn event_summary(event: ClusterEvent) -> EventSummary {
    let ClusterEvent { number, time_ms, kind, subject, text, count } = event;
    EventSummary { number, time_ms, kind, subject, text, count }
}

/// Returns the worse of a store's disks for data and for the log. The latter's is more recent.
fn fuller(data: Space, log: Option<Space>) -> Option<Space> {
    log.into_iter().chain([data]).max_by_key(|space| FreeSpace::of(*space))
}

fn standing(node: ClusterNode, space: Option<Space>, lags: &Lags) -> NodeStanding {
    NodeStanding {
        lag_entries: Some(lags.get(&node).copied().unwrap_or(0)),
        is_full: space.map(FreeSpace::of) == Some(FreeSpace::Full),
        ..NodeStanding::default()
    }
}

fn finished_operator(outcome: OperatorOutcome, now_ms: u64) -> OperatorSummary {
    OperatorSummary {
        region: outcome.region.get(),
        description: outcome.description,
        state: format!("{:?}", outcome.status).to_lowercase(),
        copy_bytes: 0,
        age_s: now_ms.saturating_sub(outcome.ended_ms) / 1_000,
    }
}

fn gc_summary(progress: GcProgress) -> GcSummary {
    let holder = |obstacle| match obstacle {
        GcObstacle::Snapshot => GcHolder::Snapshot,
        GcObstacle::Barrier(name) => GcHolder::Barrier { name: name.escape_ascii().to_string() },
        GcObstacle::Transaction => GcHolder::Transaction,
        GcObstacle::Failure => GcHolder::Failure,
        GcObstacle::Client => GcHolder::Client,
    };
    GcSummary {
        collector: progress.collector.name().into(),
        safe_point_age_s: progress.safe_point_age.as_secs(),
        held_by: progress.obstacle.map(holder),
        held_for_s: progress.waited.as_secs(),
        is_stalled: progress.is_stalled,
    }
}

fn barrier((barrier, ttl_s): &(GcBarrier, i64), now_ms: u64) -> BarrierSummary {
    BarrierSummary {
        name: barrier.service.escape_ascii().to_string(),
        age_s: now_ms.saturating_sub(barrier.safe_point.physical_ms()) / 1_000,
        expires_in_s: u64::try_from(*ttl_s).ok().filter(|_| barrier.expires_at != u64::MAX),
    }
}
