//! Users whose rights change during all faults, and a model that judges each server.
//!
//! Every store and member runs the product's [follower](kiva_control::users). A server has to act
//! as some state of the model does: the last one whose change has returned, or a later one. If the
//! answer has named that server, its bound stays what it was. In the end all have the last state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use kiva_api::placement::ClusterNode;
use kiva_auth::{ADMIN, AuthChange, AuthPolicy, Grant, GrantedKeys, Permission, UserTable};
use kiva_base::Clock;
use kiva_base::api_version::KeyMode;
use kiva_base::clock::with_timeout;
use kiva_control::users::{PolicyAnswer, PolicyFollower, PolicySource, member_table};
use kiva_engine::Engine;
use kiva_kv::InlinePool;
use kiva_scheduler::limits::POLICY_WAIT_MAX;
use kiva_scheduler::recovery::recovered_users;
use kiva_scheduler::{Error, ImportError, ImportSender, Scheduler};

use super::client_ports::SimPorts;
use super::machine::Machine;
use super::scheduler::SimLeader;
use super::{SCHEDULER, SimCluster};
use crate::sim::{Host, SimContext, SimRng};

const ROOT: &str = "root";
const USER: &str = "ann";
const ROLE: &str = "readers";
/// Keys on which the role may get a grant.
const KEYS: [u8; 3] = *b"abc";

/// Interval at which the user calls each server.
const CALL_INTERVAL: Duration = Duration::from_millis(50);
/// Longest pause between two changes.
const PAUSE_MAX: Duration = Duration::from_millis(600);
/// Patience of the administrator with one attempt, and the pause before the next.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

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
    /// Members that have run, those that have confirmed a change, and those that were removed.
    started: BTreeSet<ClusterNode>,
    informed: BTreeSet<ClusterNode>,
    removed: BTreeSet<ClusterNode>,
    lone_member: Option<(ClusterNode, UserTable)>,
    /// True while the changes go on although the faults have ended.
    pub(super) is_prolonged: bool,
    is_changing: bool,
}

/// Connection of a node to a leader.
struct SimPolicySource {
    ports: SimPorts,
    node: ClusterNode,
}

/// Task that changes the rights.
struct UserAdministrator {
    ports: SimPorts,
    rng: SimRng,
    state: UserState,
}

impl UserState {
    fn allowed_keys(self) -> [bool; KEYS.len()] {
        let is_allowed = |is_granted| self.exists && (self.is_admin || self.has_role && is_granted);
        self.granted.map(|is_granted| !self.is_enforced || is_allowed(is_granted))
    }

    /// Takes a random step, and returns it as a change.
    fn change(&mut self, rng: &mut SimRng) -> AuthChange {
        let toggle = |flag: &mut bool, [on, off]: [AuthChange; 2]| {
            *flag = !*flag;
            if *flag { on } else { off }
        };
        let user = || USER.to_owned();
        let of_role = |role: &str| {
            let grant = AuthChange::GrantRole { user: user(), role: role.into() };
            [grant, AuthChange::RevokeRole { user: user(), role: role.into() }]
        };
        match rng.index(8) {
            _ if !self.is_enforced => toggle(&mut self.is_enforced, enforcement()),
            _ if self.is_admin => toggle(&mut self.is_admin, of_role(ADMIN)),
            0 => toggle(&mut self.is_enforced, enforcement()),
            step if step == 1 || !self.exists => {
                self.has_role = false;
                let add = AuthChange::AddUser { user: user() };
                toggle(&mut self.exists, [add, AuthChange::RemoveUser { user: user() }])
            }
            2 => toggle(&mut self.is_admin, of_role(ADMIN)),
            step if step == 3 || !self.has_role => toggle(&mut self.has_role, of_role(ROLE)),
            _ => {
                let key = rng.index(KEYS.len());
                let grants = || vec![grant(KEYS[key])];
                let give = AuthChange::Grant { role: ROLE.into(), grants: grants() };
                let take = AuthChange::Revoke { role: ROLE.into(), grants: grants() };
                toggle(&mut self.granted[key], [give, take])
            }
        }
    }
}

fn enforcement() -> [AuthChange; 2] {
    [AuthChange::Enable, AuthChange::Disable]
}

fn grant(key: u8) -> Grant {
    let [start, end] = [key, key + 1].map(|byte| Bytes::from(vec![byte]));
    Grant { keys: GrantedKeys::Txn, start, end, permission: Permission::Read }
}

fn allowed_keys(table: &UserTable) -> [bool; KEYS.len()] {
    KEYS.map(|key| {
        let checked = table.check(USER, |rights| {
            let is_allowed = rights.allows_key(KeyMode::Txn, Permission::Read, &[key]);
            is_allowed.then_some(()).ok_or_else(String::new)
        });
        checked.is_ok()
    })
}

impl UsersModel {
    fn oldest_of(&self, node: ClusterNode) -> usize {
        self.oldest_of_named.get(&node).copied().unwrap_or(self.oldest)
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

    fn judge(&self, node: ClusterNode, table: &UserTable) -> Result<(), String> {
        let allowed = allowed_keys(table);
        let states = &self.states[self.oldest_of(node)..];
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
    pub(super) fn start_users(&mut self, sim: &SimContext) {
        self.users.states.push(UserState::default());
        self.users.is_changing = true;
        if self.members.is_none() && self.scheduler.leader.is_open() {
            let node = ClusterNode::Member(self.scheduler.member.replica.router.store());
            let engine = self.scheduler.member.replica.router.engine().clone();
            let table = follow(self.client_ports(SCHEDULER, 0), node, engine);
            self.users.lone_member = Some((node, table));
        }
        let ports = self.client_ports(Host::Simulator, 0);
        let rng = sim.rng.stream("users");
        let administrator =
            UserAdministrator { ports: ports.clone(), rng, state: Default::default() };
        self.spawner.start("user administrator", administrator.run());
        self.spawner.start("user", async move {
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
            && self.user_tables().all(|(_, table)| allowed_keys(table) == last.allowed_keys())
    }

    /// Returns the tables of all processes, except those of removed members.
    pub(super) fn user_tables(&self) -> impl Iterator<Item = &(ClusterNode, UserTable)> {
        let machines = self.members.iter().flat_map(|it| &it.machines).chain(&self.machines);
        let tables = machines.filter_map(|machine| machine.process.as_ref()?.users.as_ref());
        tables.chain(&self.users.lone_member).filter(|(node, _)| !self.users.removed.contains(node))
    }

    /// Returns false once there is nothing more to judge.
    fn judge_servers(&mut self) -> bool {
        let judged = self.user_tables().try_for_each(|(node, it)| self.users.judge(*node, it));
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

    /// Goes on with an earlier policy, as after the recovery of a member that had missed changes.
    fn recover_users(&mut self, policy: AuthPolicy, state: UserState, sim: &SimContext) -> bool {
        if self.scheduler.is_down || self.have_faults_ended {
            return false;
        }
        let now_ms = self.scheduler.leader.time_ms();
        let records = recovered_users(Some(policy), now_ms, self.config.scheduler_flaws);
        let engine = self.scheduler.member.replica.router.engine();
        engine.write(&records).expect("this engine never fails");
        self.scheduler.elect();
        self.users.states.push(state);
        self.count("recoveries of users", 1);
        self.trace(sim, SCHEDULER, format_args!("is recovered with {state:?}"));
        true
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

impl UserAdministrator {
    async fn run(mut self) {
        self.state.is_enforced = true;
        let users = BTreeMap::from([(ROOT.to_owned(), BTreeSet::from([ADMIN.to_owned()]))]);
        let roles = BTreeMap::from([(ROLE.to_owned(), BTreeSet::new())]);
        let saved = AuthPolicy { version: 0, is_enabled: true, users, roles };
        let record = serde_json::to_vec(&saved).expect("all keys of maps are strings");
        let restore = |it: Scheduler| {
            let record = record.clone();
            let sender = Some(ImportSender { name: ROOT, is_node: false });
            async move {
                match it.import_settings(&[("users/all".into(), record.into())], sender).await {
                    Err(ImportError::LeadershipLost(lost)) => Err(lost.into()),
                    Ok(_) | Err(ImportError::NotInForce(_)) => Ok(()),
                }
            }
        };
        let mut earlier = (self.change(restore).await, self.state);
        let handle = self.ports.handle.clone();
        while handle.run(|it, _| !it.have_faults_ended || it.users.is_prolonged).await {
            self.ports.clock.sleep(self.rng.duration(&(Duration::ZERO..PAUSE_MAX))).await;
            let change = self.state.change(&mut self.rng);
            let make = |it: Scheduler| {
                let change = change.clone();
                async move { it.change_auth(change, None).await.map(drop) }
            };
            let latest = (self.change(make).await, self.state);
            let (policy, state) = earlier.clone();
            let recover = move |it: &mut SimCluster, sim: &mut SimContext| {
                it.config.loses_range_journal && it.recover_users(policy, state, sim)
            };
            if self.rng.index(2) == 0 && handle.run(recover).await {
                self.state = state;
            } else {
                earlier = latest;
            }
        }
        // A warning that names a running server for ever would excuse it for ever.
        let is_named = |it: &mut SimCluster, _: &mut SimContext| {
            it.user_tables().any(|(node, _)| it.users.oldest_of_named.contains_key(node))
        };
        while handle.run(is_named).await {
            let ask_again = |it: Scheduler| async move {
                it.change_auth(AuthChange::AddUser { user: ROOT.into() }, None).await.map(drop)
            };
            self.change(ask_again).await;
        }
        handle.post(|it, _| it.users.is_changing = false);
    }

    /// Repeats a change to the current state until it has an answer. Returns the policy with it.
    async fn change<F>(&self, make: impl Fn(Scheduler) -> F) -> AuthPolicy
    where
        F: Future<Output = Result<(), Error>>,
    {
        let state = self.state;
        let make = &make;
        let SimPorts { handle, clock, .. } = &self.ports;
        handle.run(move |it, _| it.users.states.push(state)).await;
        loop {
            let attempt = self.ports.call_any_leader(|leader| async move {
                // A refusal means that an earlier attempt has made the change.
                if let Err(Error::LeadershipLost(_)) = make(leader.clone()).await {
                    return None;
                }
                let policy = AuthPolicy::clone(&leader.auth_policy());
                let members = leader.members().into_iter().map(|it| ClusterNode::Member(it.id));
                let members = Vec::from_iter(members);
                Some((leader.await_policy(policy.version, POLICY_WAIT_MAX).await, members, policy))
            });
            let started = handle.run(|it, _| it.users.started.clone()).await;
            let answer = with_timeout(clock, ATTEMPT_TIMEOUT, attempt).await;
            if let Some(Some(Some((named, members, policy)))) = answer {
                let on_answer = move |it: &mut SimCluster, sim: &mut SimContext| {
                    it.trace(sim, Host::Simulator, format_args!("{state:?}, except on {named:?}"));
                    it.count("changes of users", 1);
                    it.users.on_answer(&named, &members, &started);
                    it.judge_servers();
                };
                handle.run(on_answer).await;
                return policy;
            }
            clock.sleep(RETRY_PAUSE).await;
        }
    }
}
