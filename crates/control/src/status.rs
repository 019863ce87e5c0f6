//! Facts about the cluster as the leading scheduler sees them, for [`kiva_status`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kiva_base::{KeyRange, PeerRole, StoreId};
use kiva_raftlog::disk::Space;
use kiva_scheduler::cluster::{FreeSpace, PeerHealth, StoreHealth};
use kiva_scheduler::coordinator::OperatorView;
use kiva_scheduler::gc::GcBarrier;
use kiva_scheduler::gc::progress::{GcObstacle, GcProgress};
use kiva_scheduler::node_report::NodeCondition;
use kiva_scheduler::operator::{OperatorStatus, OperatorStep};
use kiva_scheduler::operator_history::OperatorOutcome;
use kiva_scheduler::upgrade::ClusterNode;
use kiva_scheduler::{Member, RegionHeartbeat, Scheduler, StoreState, StoreView};
use kiva_status::limits::ROWS_MAX;
use kiva_status::{
    BarrierSummary, ClusterFacts, GcHolder, GcSummary, MachineFacts, MemberState, MemberSummary,
    NodeStanding, OperatorSummary, RegionFacts, StatusDocument, StoreLiveness, StoreSummary,
    VoterFacts, diagnose,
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
        // Another store answers at the address of a replaced one.
        let stores = stores.iter().filter(|view| view.store.state != StoreState::Replaced);
        let stores = stores.filter_map(|view| self.store(view, &nodes, &Lags::new()));
        stores.filter(|it| !it.is_live() && it.regions > 0).collect()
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
        ClusterFacts {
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
                || report.is_some_and(|it| it.hung_disk.is_some()),
            ..standing(node, space, lags)
        };
        MemberSummary {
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
        let report = nodes.get(&ClusterNode::Store(view.store.id));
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
            is_draining: self.scheduler.is_draining(view.store.id),
            standing: standing(ClusterNode::Store(view.store.id), Some(space), lags),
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
        let region = |report: Arc<RegionHeartbeat>| {
            let voters = report.region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
            let voters = voters.map(|peer| VoterFacts {
                store: peer.store.get(),
                is_working: report.down_seconds(peer.id).is_none()
                    && cluster.peer_health(&report, peer) != PeerHealth::LostLog
                    && !is_hung(peer.store),
                is_behind: !report.is_reported() || check.is_behind(&report, peer),
                is_leaderless: leaderless
                    .contains(&(ClusterNode::Store(peer.store), report.region.id)),
            });
            RegionFacts {
                id: report.region.id.get(),
                range: report.region.range.clone(),
                leader_store: report.leader.map(|leader| leader.store.get()),
                voters: voters.collect(),
                swapped_stores: self.swapped_stores(&report),
                voters_wanted: cluster.desired_peers(&report.region).voters,
                size_bytes: report.size_bytes,
                load: report.load,
            }
        };
        let regions = self.scheduler.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default();
        regions.into_iter().map(region).collect()
    }

    /// Returns the two stores in which the halves of a joint configuration differ. A heartbeat
    /// lists the voters of both as one.
    fn swapped_stores(&self, report: &RegionHeartbeat) -> Option<[u64; 2]> {
        if !report.is_joint {
            return None;
        }
        match self.scheduler.operator_of(report.region.id.get())?.operator.current_step()? {
            OperatorStep::Swap { promoted, demoted } => {
                Some([demoted.store.get(), promoted.store.get()])
            }
            _ => None,
        }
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
