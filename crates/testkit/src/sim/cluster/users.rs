//! Users whose rights change during all faults, and a model that judges each server.
//!
//! Every store and member runs the product's [follower](kiva_control::users). A server has to act
//! as some state of the model does: the last one whose change has returned, or a later one. If the
//! answer has named that server, its bound stays what it was. In the end all have the last state.
//!
//! The model judges each [call](calls) to a store, and at intervals the table of every server.

mod administrator;
mod calls;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use kiva_api::placement::ClusterNode;
use kiva_auth::{Permission, UserTable};
use kiva_base::Clock;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_control::users::{PolicyAnswer, PolicyFollower, PolicySource, member_table};
use kiva_engine::Engine;
use kiva_kv::InlinePool;
use kiva_scheduler::Scheduler;

use super::client_ports::SimPorts;
use super::machine::Machine;
use super::scheduler::SimLeader;
use super::{SCHEDULER, SimCluster, keys};
use crate::sim::{Host, SimContext};

pub(super) use administrator::SENDER;

const USER: &str = "ann";
const APP: &str = "app";
/// Raw keys on which the role of the user may get a grant.
const KEYS: [u8; 3] = *b"abc";

/// Interval at which the user calls a store, and all servers are judged.
const CALL_INTERVAL: Duration = Duration::from_millis(50);

/// Rights of the user, as the administrator means them.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
struct UserState {
    is_enforced: bool,
    exists: bool,
    has_role: bool,
    is_admin: bool,
    granted: [bool; KEYS.len()],
}

/// States of the user so far, with the oldest that each server may have.
#[derive(Default)]
pub(super) struct UsersModel {
    /// Empty without users.
    states: Vec<UserState>,
    oldest: usize,
    /// Bounds of the servers that the last answer has named.
    oldest_of_named: BTreeMap<ClusterNode, usize>,
    /// State that a restore brings back.
    restored: usize,
    /// Members that have run, those that have confirmed a change, and those that were removed.
    started: BTreeSet<ClusterNode>,
    informed: BTreeSet<ClusterNode>,
    removed: BTreeSet<ClusterNode>,
    lone_member: Option<(ClusterNode, UserTable)>,
    /// True while the changes go on although the faults have ended.
    pub(super) is_prolonged: bool,
    is_changing: bool,
    /// True if the cluster has stores, which the user then calls.
    pub(super) has_stores: bool,
}

/// Connection of a node to a leader.
struct SimPolicySource {
    ports: SimPorts,
    node: ClusterNode,
}

impl UserState {
    fn allowed_keys(self) -> [bool; KEYS.len()] {
        let is_allowed = |is_granted| self.exists && (self.is_admin || self.has_role && is_granted);
        self.granted.map(|is_granted| !self.is_enforced || is_allowed(is_granted))
    }
}

fn allowed_keys(table: &UserTable, api: ApiVersion) -> [bool; KEYS.len()] {
    KEYS.map(|byte| {
        let key = keys::wire(api, KeyMode::Raw, &calls::key(byte));
        let checked = table.check(USER, |rights| {
            let is_allowed = rights.allows_key(KeyMode::Raw, Permission::Read, key.as_bytes());
            is_allowed.then_some(()).ok_or_else(String::new)
        });
        checked.is_ok()
    })
}

impl UsersModel {
    fn oldest_of(&self, node: ClusterNode) -> usize {
        self.oldest_of_named.get(&node).copied().unwrap_or(self.oldest)
    }

    fn possible_states(&self, node: ClusterNode) -> &[UserState] {
        &self.states[self.oldest_of(node)..]
    }

    /// Restored data is never readable before its users are in force, on any server.
    fn on_restored_write(&mut self) {
        for oldest in self.oldest_of_named.values_mut().chain([&mut self.oldest]) {
            *oldest = self.restored.max(*oldest);
        }
    }

    /// `started` are the members that had run before the change.
    fn on_answer(
        &mut self,
        named: &[ClusterNode],
        members: &[ClusterNode],
        started: &BTreeSet<ClusterNode>,
    ) {
        self.oldest_of_named = named.iter().map(|node| (*node, self.oldest_of(*node))).collect();
        self.oldest = self.states.len() - 1;
        self.informed.extend(members.iter().filter(|it| !named.contains(it)));
        self.removed.extend(started.iter().filter(|it| !members.contains(it)));
    }

    fn judge(&self, node: ClusterNode, table: &UserTable, api: ApiVersion) -> Result<(), String> {
        let allowed = allowed_keys(table, api);
        let states = self.possible_states(node);
        if table.version().is_some() {
            let is_explained = states.iter().any(|state| state.allowed_keys() == allowed);
            is_explained.then_some(()).ok_or_else(|| {
                format!("{node} lets the user read {allowed:?} of the keys, despite {states:?}")
            })
        } else if allowed.contains(&true) {
            Err(format!("{node} admits a user before it knows any"))
        } else if self.informed.contains(&node) {
            Err(format!("{node} has forgotten the users, and refuses all"))
        } else {
            Ok(())
        }
    }
}

impl SimCluster {
    /// Starts the administrator, and the calls of the user.
    pub(super) fn start_users(&mut self, sim: &mut SimContext) {
        self.users.states.push(UserState::default());
        self.users.is_changing = true;
        if self.members.is_none() && self.scheduler.leader.is_open() {
            let node = ClusterNode::Member(self.scheduler.member.replica.router.store());
            let engine = self.scheduler.member.replica.router.engine().clone();
            let table = follow(self.client_ports(SCHEDULER, 0), node, engine);
            self.users.lone_member = Some((node, table));
        }
        let ports = self.client_ports(Host::Simulator, 0);
        let changes = administrator::run(ports.clone(), sim.rng.stream("users"));
        sim.executor.start(Host::Simulator, "user administrator", changes);
        if self.users.has_stores {
            self.spawner.start("user", calls::keep_reading(ports.clone(), sim.rng.stream("user")));
        }
        self.spawner.start("judge of users", async move {
            while ports.handle.run(|cluster, _| cluster.judge_servers()).await {
                ports.clock.sleep(CALL_INTERVAL).await;
            }
        });
    }

    /// Gives the new process of a machine its table, and starts its follower.
    pub(super) fn start_following_users(&mut self, host: Host, node: ClusterNode) {
        if !self.config.has_users {
            return;
        }
        let clock = self.machine(host).clock.clone();
        let ports = SimPorts { clock, ..self.client_ports(host, 0) };
        let engine = self.machine(host).dir.engine.port();
        let table = follow(ports, node, engine);
        if let ClusterNode::Member(_) = node {
            self.users.started.insert(node);
        }
        self.machine(host).process.as_mut().expect("it has started").users = Some((node, table));
    }

    /// Returns true once the changes have ended, and each server has the last state.
    pub(super) fn have_users_settled(&self) -> bool {
        let Some(last) = self.users.states.last() else { return true };
        !self.users.is_changing
            && self
                .user_tables()
                .all(|(_, table)| allowed_keys(table, self.config.api) == last.allowed_keys())
    }

    /// Returns the tables of all processes, except those of removed members.
    pub(super) fn user_tables(&self) -> impl Iterator<Item = &(ClusterNode, UserTable)> {
        let machines = self.members.iter().flat_map(|it| &it.machines).chain(&self.machines);
        let tables = machines.filter_map(|machine| machine.process.as_ref()?.users.as_ref());
        tables.chain(&self.users.lone_member).filter(|(node, _)| !self.users.removed.contains(node))
    }

    /// Returns false once there is nothing more to judge.
    fn judge_servers(&mut self) -> bool {
        let judged = self
            .user_tables()
            .try_for_each(|(node, it)| self.users.judge(*node, it, self.config.api));
        if let Err(violation) = judged {
            self.invariants.fail(violation);
        }
        !self.have_users_settled()
    }

    /// Returns a leader that a host can reach, which may be a deposed one.
    fn leader_for(&mut self, host: Host) -> Option<SimLeader> {
        let members = self.machines.iter().filter(|it| !self.raft_net.is_blocked(host, it.host));
        let leads = |it: &Machine| it.running()?.scheduler.if_leader();
        let leaders = Vec::from_iter(members.filter_map(leads));
        if let Some(answers) = self.rng.choose(&leaders) {
            return Some(self.scheduler.with_answers(answers.clone()));
        }
        let has_own = self.users.lone_member.is_some() || self.members.is_some();
        (has_own && !self.rpc_net.is_blocked(host, SCHEDULER)).then(|| self.serving_leader())?
    }
}

/// Starts the follower of a node, as its server does, and returns its table.
fn follow(ports: SimPorts, node: ClusterNode, engine: Arc<dyn Engine>) -> UserTable {
    let is_member = matches!(node, ClusterNode::Member(_));
    let table = if is_member { member_table(&*engine) } else { UserTable::default() };
    let source = Box::new(SimPolicySource { ports: ports.clone(), node });
    let mut follower = PolicyFollower::new(source, table.clone(), Arc::new(ports.clock));
    if is_member {
        follower = follower.saving_to(engine, Arc::new(InlinePool));
    }
    ports.spawner.start("users", follower.run().map(drop));
    table
}

impl SimPorts {
    async fn travel(&self) {
        self.clock.sleep(self.handle.run(|it, _| it.rpc_net.stream_delay()).await).await;
    }

    /// Runs a call on a leader, with the delays of the network; `None` if none is reached.
    async fn call_any_leader<F: Future>(
        &self,
        call: impl FnOnce(Scheduler) -> F,
    ) -> Option<F::Output> {
        let host = self.host;
        self.travel().await;
        let leader = self.handle.run(move |it, _| it.leader_for(host)).await?;
        let answer = leader.serve(|it| call(it.scheduler)).await;
        self.travel().await;
        Some(answer)
    }
}

#[async_trait]
impl PolicySource for SimPolicySource {
    async fn fetch(&self, confirmed: Option<u64>) -> PolicyAnswer {
        let enforced = confirmed.map(|version| (self.node, version));
        let answer = self.ports.call_any_leader(|it| async move { it.policy_for(enforced).await });
        Ok(answer.await.ok_or("no leader answers")??)
    }
}
