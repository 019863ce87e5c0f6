//! Administrator who grants and revokes rights, recovers the scheduler, and restores a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::time::Duration;

use kiva_api::placement::ClusterNode;
use kiva_auth::{ADMIN, AuthChange, AuthPolicy, Grant, GrantedKeys, Permission};
use kiva_backup::{
    BackupBase, BackupError, BackupJob, BackupLocation, BackupRequest, BackupScope, RestoreRequest,
    ScopeKinds, TransferLimits,
};
use kiva_base::Clock;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::clock::with_timeout;
use kiva_client::KvPair;
use kiva_scheduler::limits::POLICY_WAIT_MAX;
use kiva_scheduler::recovery::recovered_users;
use kiva_scheduler::{Error, ImportError, ImportSender, Scheduler};

use super::{APP, KEYS, USER, UserState, calls};
use crate::sim::cluster::client_ports::SimPorts;
use crate::sim::cluster::{SCHEDULER, SimCluster, keys};
use crate::sim::{Host, SimContext, SimRng};
use crate::workload::swarm::NoProgress;

const ROOT: &str = "root";
const ROLE: &str = "readers";
const APP_ROLE: &str = "apps";

/// Certificate of all imports of metadata.
pub(in crate::sim::cluster) const SENDER: ImportSender<'_> =
    ImportSender { name: ROOT, is_node: false };

/// Longest pause between two changes.
const PAUSE_MAX: Duration = Duration::from_millis(600);
/// Patience of the administrator with one attempt, and the pause before the next.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Task that changes the rights.
struct UserAdministrator {
    ports: SimPorts,
    rng: SimRng,
    state: UserState,
}

/// Changes the rights until the faults end, and waits for all servers.
pub(super) async fn run(ports: SimPorts, rng: SimRng) {
    UserAdministrator { ports, rng, state: UserState::default() }.run().await;
}

impl UserAdministrator {
    async fn run(mut self) {
        let mut earlier = (self.import_first_users().await, self.state);
        let handle = self.ports.handle.clone();
        let mut may_restore = handle.run(|it, _| it.config.restores_users).await;
        while handle.run(|it, _| !it.have_faults_ended || it.users.is_prolonged).await {
            if may_restore && self.state.is_enforced && self.rng.index(3) == 0 {
                may_restore = false;
                self.lose_and_restore().await;
            }
            self.ports.clock.sleep(self.rng.duration(&(Duration::ZERO..PAUSE_MAX))).await;
            let change = self.state.change(self.ports.api, &mut self.rng);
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
        if handle.run(|it, _| it.users.has_stores).await {
            let served = calls::served_keys(&self.ports).await;
            assert_eq!(
                served,
                self.state.allowed_keys(),
                "the user is served against {:?}",
                self.state
            );
        }
        handle.post(|it, _| it.users.is_changing = false);
    }

    async fn import_first_users(&mut self) -> AuthPolicy {
        self.state.is_enforced = true;
        let of_role = |user: &str, role: &str| (user.to_owned(), BTreeSet::from([role.to_owned()]));
        let users = BTreeMap::from([of_role(ROOT, ADMIN), of_role(APP, APP_ROLE)]);
        let all = [GrantedKeys::Raw, GrantedKeys::Txn].map(|keys| {
            let [start, end] = Default::default();
            Grant { keys, start, end, permission: Permission::ReadWrite }
        });
        let roles = [(ROLE.to_owned(), BTreeSet::new()), (APP_ROLE.to_owned(), all.into())];
        let saved = AuthPolicy { version: 0, is_enabled: true, users, roles: roles.into() };
        let record = serde_json::to_vec(&saved).expect("all keys of maps are strings");
        let records = &[("users/all".into(), record.into())];
        self.change(|it: Scheduler| async move {
            match it.import_settings(records, Some(SENDER)).await {
                Err(ImportError::LeadershipLost(lost)) => Err(lost.into()),
                Ok(_) | Err(ImportError::NotInForce(_)) => Ok(()),
            }
        })
        .await
    }

    /// Backs up the raw keys with the users, removes both, and restores them.
    async fn lose_and_restore(&mut self) {
        let raw = self.ports.clone().connect().raw();
        let pairs = KEYS.map(|byte| KvPair { key: calls::key(byte), value: "saved".into() });
        while raw.batch_put(pairs.to_vec(), Duration::ZERO).await.is_err() {
            self.ports.clock.sleep(RETRY_PAUSE).await;
        }
        let location = BackupLocation::in_memory();
        let scope = BackupScope { kinds: ScopeKinds::Raw, ..Default::default() };
        let backup = BackupRequest {
            base: BackupBase::Full(scope),
            at: None,
            hold: Duration::ZERO,
            skips_raw_snapshot: true,
            resumes: false,
        };
        while let Err(error) = async { self.job(&location).await?.create(&backup).await }.await {
            self.on_backup_error(&error).await;
        }

        let saved = self.state;
        self.state = UserState::default();
        self.change(remove_all_users).await;
        self.state = saved;
        let begin = move |it: &mut SimCluster, _: &mut SimContext| {
            it.users.restored = it.users.states.len();
            it.users.states.push(saved);
        };
        self.ports.handle.run(begin).await;
        let request = RestoreRequest::default();
        while let Err(error) = async { self.job(&location).await?.restore(&request).await }.await {
            // The first attempt finds the keys, and a later one may find a delayed put.
            if let BackupError::NotEmpty { .. } = error {
                drop(raw.batch_delete(KEYS.map(calls::key).into()).await);
            } else {
                self.on_backup_error(&error).await;
            }
        }
        self.ports.handle.post(|it, _| it.count("restores of users", 1));
    }

    async fn job<'a>(&self, location: &'a BackupLocation) -> Result<BackupJob<'a>, BackupError> {
        let client = SimPorts { host: calls::RESTORE_HOST, ..self.ports.clone() }.connect();
        let limits = TransferLimits { concurrency: NonZeroUsize::MIN, bytes_per_s: None };
        BackupJob::new(client, location, limits, &NoProgress).await
    }

    /// Fails the run, unless faults explain the error.
    async fn on_backup_error(&self, error: &BackupError) {
        use BackupError::{Collected, Interrupted, Mismatch, Unavailable};
        let cause = if let Interrupted(cause) = error { cause } else { error };
        // A delayed deletion makes the comparison fail.
        let is_explained = matches!(cause, Unavailable(_) | Collected(_) | Mismatch(_));
        assert!(is_explained, "the backup or the restore of the users fails: {error}");
        self.ports.clock.sleep(RETRY_PAUSE).await;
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

impl UserState {
    /// Takes a random step, and returns it as a change.
    fn change(&mut self, api: ApiVersion, rng: &mut SimRng) -> AuthChange {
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
                let grants = || vec![grant(api, KEYS[key])];
                let give = AuthChange::Grant { role: ROLE.into(), grants: grants() };
                let take = AuthChange::Revoke { role: ROLE.into(), grants: grants() };
                toggle(&mut self.granted[key], [give, take])
            }
        }
    }
}

impl SimCluster {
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

/// Leaves the policy of a new cluster.
async fn remove_all_users(scheduler: Scheduler) -> Result<(), Error> {
    let users = [USER, APP, ROOT].map(|user| AuthChange::RemoveUser { user: user.into() });
    let roles = [ROLE, APP_ROLE].map(|role| AuthChange::RemoveRole { role: role.into() });
    for change in [AuthChange::Disable].into_iter().chain(users).chain(roles) {
        // A refusal means that it is gone already.
        if let Err(lost @ Error::LeadershipLost(_)) = scheduler.change_auth(change, None).await {
            return Err(lost);
        }
    }
    Ok(())
}

fn enforcement() -> [AuthChange; 2] {
    [AuthChange::Enable, AuthChange::Disable]
}

fn grant(api: ApiVersion, key: u8) -> Grant {
    let [start, end] = [key, key + 1].map(|it| keys::wire(api, KeyMode::Raw, &calls::key(it)).0);
    Grant { keys: GrantedKeys::Raw, start, end, permission: Permission::Read }
}
