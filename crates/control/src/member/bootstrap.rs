//! Founding and joining: how a member gets its id, and a cluster its first records.
//!
//! A cluster always starts with one member, and the others join it. So every voter was admitted by
//! a leader, and a member that has lost its disk comes back under a new id. Of several initial
//! members a [chosen one](super::founder) creates the cluster, once all of them have answered
//! that they belong to none. If one of them did, this member would be the one that has lost its
//! disk.
//!
//! ```text
//!   directory with an id ─────────────────────────────▶ continues under that id
//!   --join, or an initial member has a cluster ───────▶ joins through the leader
//!   alone, or the chosen one of the initial members ──▶ creates the cluster
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use kiva_base::{Clock, ClusterId, Moment, StoreId};
use kiva_engine::{Engine, EngineError, WriteBatch};
use kiva_etcd::backup::directory::DataOrigin;
use kiva_raftstore::meta::{MetaError, StoreIdent, load_ident, save_ident};
use kiva_scheduler::flaw::{SchedulerFlaw, SchedulerFlaws};
use kiva_scheduler::limits::{JOIN_TIMEOUT, SCHEDULER_RETRY_PAUSE};
use kiva_scheduler::recovery::REFUSED_BY;
use kiva_scheduler::replica::{create_cluster, load_unless_damaged};
use kiva_scheduler::settings::SettingsMismatch;
use kiva_scheduler::state::{self, ClusterMeta, StateCommand};
use kiva_scheduler::{
    ClusterSettings, JoinRequest, Member, RequestError, RequestedSettings, SchedulerOpenError,
};

use super::directory::{MemberDirectory, MemberLogFacts};
use super::founder::{InitialMember, InitialStep, next_step};
use super::port::{EnrolError, Enrolled, MemberCalls};
use crate::limits::FOUNDING_WAIT;

/// Reasons why a member cannot start or go on.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// Engine failure.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Unreadable metadata.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// Unreadable scheduler records.
    #[error(transparent)]
    Records(#[from] SchedulerOpenError),
    /// A setting differs from the cluster's.
    #[error(transparent)]
    Settings(#[from] SettingsMismatch),
    /// The existing members refuse this one.
    #[error("{0}")]
    Refused(String),
    /// The directory is that of a removed member. Scripts for etcd look for the first words.
    #[error(
        "the member has been permanently removed from the cluster: to use this machine again, add \
         it as a new member with an empty directory"
    )]
    Removed,
    /// The directory has lost votes and entries.
    #[error(transparent)]
    OlderCopy(RequestError),
    /// The member has begun alone on an empty directory, at the address of another cluster.
    #[error(
        "nodes of cluster {0} expect one of its members at this address, but the directory was \
         empty, and would start a second cluster. Mount the member's disk. If that is lost, empty \
         the directory and join the other members (--join, --initial-cluster), or without any see \
         `kiva ctl recover scheduler`. For a new cluster, stop those nodes and empty the directory"
    )]
    SecondCluster(ClusterId),
}

impl MemberError {
    pub(super) fn older_copy(member: StoreId) -> Self {
        Self::OlderCopy(RequestError::OlderCopy(member))
    }

    /// Recognises the final refusals of a member with an id, which arrive as text.
    pub(super) fn from_final_refusal(reason: &str, member: StoreId) -> Option<Self> {
        if reason == RequestError::MemberNotFound(member.get()).to_string() {
            return Some(Self::Removed);
        }
        Some(Self::older_copy(member)).filter(|it| it.to_string() == reason)
    }
}

/// Start of a scheduler member with an empty data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapMode {
    /// Creates a cluster alone.
    NewCluster,
    /// Joins the cluster behind these client addresses.
    Join(Vec<String>),
    /// Creates a cluster together with other members: peer addresses by name.
    InitialCluster(BTreeMap<String, String>),
}

/// Name, addresses and requested settings of this member.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// Name, unique in the cluster.
    pub name: String,
    /// Address for other members.
    pub peer_address: String,
    /// Address for clients.
    pub client_address: String,
    /// Settings that the cluster must have.
    pub settings: RequestedSettings,
    /// Way to start with an empty directory.
    pub bootstrap_mode: BootstrapMode,
    /// Revision of the data of etcd that it was given for a new cluster; 0 without any.
    pub initial_revision: i64,
    /// Origin of that data.
    pub origin: DataOrigin,
    /// Token in `kiva etcd`, where only initial and added members may join. Empty matches any.
    pub cluster_token: Option<String>,
    /// Seeded bugs.
    pub flaws: SchedulerFlaws,
}

impl MemberConfig {
    /// The election timeout of `kiva etcd` always has a value, which counts only for a founder.
    fn check_settings(&self, cluster: ClusterSettings) -> Result<(), SettingsMismatch> {
        let tick_ms = self.settings.tick_ms.filter(|_| self.cluster_token.is_none());
        RequestedSettings { tick_ms, ..self.settings }.check(cluster)
    }

    /// Returns false if only this machine can reach the member.
    fn has_public_address(&self) -> bool {
        let address = kiva_base::address::parse(&self.peer_address).unwrap_or_default();
        let is_loopback = address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
        !is_loopback && !address.starts_with("localhost:")
    }
}

/// Identity of a member after bootstrap.
pub struct Bootstrapped {
    /// Cluster and member ids.
    pub ident: StoreIdent,
    /// All members at the time of joining, until the member's own replica has the list.
    pub members: Vec<Member>,
}

/// Member whose replicas are not open yet.
#[derive(Clone)]
pub struct MemberBootstrap {
    /// Name, addresses and requested settings.
    pub config: MemberConfig,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) calls: Arc<dyn MemberCalls>,
    /// Checks of its directory.
    pub directory: Arc<MemberDirectory>,
    cluster: Arc<OnceLock<ClusterId>>,
    is_asked: Arc<AtomicBool>,
    /// Set if this process has created a cluster without other initial members.
    pub(super) founded_alone: Arc<OnceLock<Moment>>,
}

impl MemberBootstrap {
    /// Reads to which cluster the directory belongs.
    pub fn new(
        config: MemberConfig,
        engine: Arc<dyn Engine>,
        logs: MemberLogFacts,
        clock: Arc<dyn Clock>,
        calls: Arc<dyn MemberCalls>,
    ) -> Result<Self, MetaError> {
        // Before the first answer: a member that has lost its disk creates a second cluster if all
        // others say that they have none.
        let ident = load_ident(&*engine.snapshot())?
            .filter(|_| !config.flaws.has(SchedulerFlaw::DiscoveryBeforeIdentity));
        let cluster = Arc::new(ident.map_or_else(OnceLock::new, |it| it.cluster.into()));
        let directory = Arc::new(MemberDirectory::new(config.name.clone(), engine.clone(), logs));
        Ok(Self {
            config,
            engine,
            clock,
            calls,
            directory,
            cluster,
            is_asked: Arc::default(),
            founded_alone: Arc::default(),
        })
    }

    pub(super) fn join_request(&self, id: Option<StoreId>) -> JoinRequest {
        let MemberConfig { name, peer_address, client_address, cluster_token, .. } =
            self.config.clone();
        let generation = Some(self.directory.generation());
        let attributes = None;
        JoinRequest {
            id,
            name,
            peer_address,
            client_address,
            attributes,
            cluster_token,
            generation,
        }
    }

    /// Handles the question of an initial member called `caller`. Returns the cluster of this one,
    /// once it has joined.
    pub fn on_introduce(&self, caller: &str) -> Option<ClusterId> {
        // Only the call of another member shows that the others reach this process.
        if caller != self.config.name {
            self.is_asked.store(true, Ordering::Relaxed);
        }
        self.cluster.get().copied()
    }

    /// Loads the identity of this member, joins a cluster, or creates one with the id `new`. Safe
    /// to repeat after a crash at any point.
    pub async fn run(&self, new: ClusterId) -> Result<Bootstrapped, MemberError> {
        let bootstrapped = self.identify(new).await?;
        self.cluster.get_or_init(|| bootstrapped.ident.cluster);
        Ok(bootstrapped)
    }

    async fn identify(&self, new: ClusterId) -> Result<Bootstrapped, MemberError> {
        let ident = match load_ident(&*self.engine.snapshot())? {
            Some(ident) => Some(ident),
            None => self.migrate_ident()?,
        };
        if let Some(ident) = ident {
            self.directory.check(ident)?;
        }
        // A member that has joined may still lack the records of the scheduler.
        if let Some(ident) = ident
            && self.has_records()?
        {
            self.directory.verify(ident, &*self.calls, &*self.clock).await?;
            return Ok(Bootstrapped { ident, members: Vec::new() });
        }
        let addresses = match self.config.bootstrap_mode.clone() {
            BootstrapMode::NewCluster => None,
            BootstrapMode::Join(addresses) => {
                self.calls.check_reachable(&self.config.client_address, &addresses).await;
                Some(addresses)
            }
            BootstrapMode::InitialCluster(others) => {
                let addresses: Vec<_> = others.values().cloned().collect();
                self.calls.check_reachable(&self.config.peer_address, &addresses).await;
                self.wait_for_initial_members(others).await?
            }
        };
        match (addresses, ident) {
            (Some(addresses), _) => self.join_cluster(ident, &addresses).await,
            (None, Some(StoreIdent { cluster, store, .. })) => Err(MemberError::Refused(format!(
                "the directory belongs to member {store} of cluster {cluster}, which was \
                 removed or has not finished joining: name a running member with --join or \
                 --initial-cluster"
            ))),
            (None, None) => {
                self.check_lone_founder().await?;
                self.bootstrap_cluster(new)
            }
        }
    }

    /// Returns true if the directory has the cluster's records, and checks the settings by them.
    fn has_records(&self) -> Result<bool, MemberError> {
        let Some(meta) = load_unless_damaged(&*self.engine.snapshot(), state::load_cluster_meta)?
        else {
            return Ok(true);
        };
        if let Some(meta) = &meta {
            self.config.check_settings(meta.settings)?;
        }
        Ok(meta.is_some())
    }

    /// Listens for the members of an earlier cluster, if there are no initial members to ask.
    async fn check_lone_founder(&self) -> Result<(), MemberError> {
        if let BootstrapMode::InitialCluster(others) = &self.config.bootstrap_mode
            && !others.is_empty()
        {
            return Ok(());
        }
        self.directory.check_not_refused(None)?;
        // Local servers for development and tests start at once. They are stopped afterwards.
        if self.config.has_public_address() {
            self.clock.sleep(FOUNDING_WAIT).await;
        }
        if let Some(rival) = self.directory.rival() {
            self.directory.save_refusal(rival)?;
            return Err(MemberError::SecondCluster(rival));
        }
        self.founded_alone.get_or_init(|| self.clock.now());
        Ok(())
    }

    /// Converts the records of a directory from before the scheduler had members.
    fn migrate_ident(&self) -> Result<Option<StoreIdent>, MemberError> {
        let mut batch = WriteBatch::new();
        let Some(cluster_meta) = state::migrate_records(&*self.engine.snapshot(), &mut batch)?
        else {
            return Ok(None);
        };
        self.save_first_member(cluster_meta, batch).map(Some)
    }

    fn bootstrap_cluster(&self, cluster: ClusterId) -> Result<Bootstrapped, MemberError> {
        let cluster_meta = ClusterMeta {
            cluster,
            settings: self.config.settings.or_default(),
            created_ms: self.clock.wall_ms(),
        };
        let ident = self.save_first_member(cluster_meta, WriteBatch::new())?;
        tracing::info!(cluster = cluster_meta.cluster.get(), "created a cluster");
        Ok(Bootstrapped { ident, members: Vec::new() })
    }

    /// Saves identity and first records in one batch: after a crash the directory has all of it or
    /// is empty.
    fn save_first_member(
        &self,
        cluster_meta: ClusterMeta,
        mut batch: WriteBatch,
    ) -> Result<StoreIdent, MemberError> {
        let MemberConfig { name, peer_address, client_address, .. } = self.config.clone();
        let cluster_token = self.config.cluster_token.clone().unwrap_or_default();
        let first = Member { cluster_token, ..Member::founder(name, peer_address, client_address) };
        if let (Some(_), BootstrapMode::InitialCluster(others)) =
            (&self.config.cluster_token, self.config.bootstrap_mode.clone())
        {
            let announce = |((name, address), id)| Member {
                id,
                ..Member::founder(name, address, String::new())
            };
            let others = others.into_iter().zip((2..).filter_map(StoreId::new));
            batch.append(&StateCommand::PutMembers(others.map(announce).collect()).records());
        }
        let api = cluster_meta.settings.api_version;
        let ident = StoreIdent { cluster: cluster_meta.cluster, store: first.id, api };
        save_identity(&ident, &mut batch);
        create_cluster(cluster_meta, &first, &mut batch);
        self.engine.write(&batch)?;
        self.engine.flush()?;
        Ok(ident)
    }

    /// Waits until all initial members answer. Returns the client address of a member that already
    /// has a cluster, or `None` when this member is to create one.
    async fn wait_for_initial_members(
        &self,
        others: BTreeMap<String, String>,
    ) -> Result<Option<Vec<String>>, MemberError> {
        let revision = self.config.initial_revision;
        let mut last_missing = None;
        loop {
            let mut answers = Vec::from_iter(others.keys().map(|name| (name.as_str(), None)));
            let mut missing = Vec::new();
            for (at, (name, address)) in others.iter().enumerate() {
                match self.calls.introduce(address).await {
                    Ok(answer) => answers[at].1 = Some(answer),
                    Err(_) => missing.push((name, address)),
                }
                let me = InitialMember {
                    name: &self.config.name,
                    revision,
                    origin: &self.config.origin,
                    is_asked: self.is_asked.load(Ordering::Relaxed),
                };
                match next_step(&me, &answers) {
                    InitialStep::Create => return Ok(None),
                    InitialStep::Join(address) => return Ok(Some(vec![address])),
                    InitialStep::Wait => {}
                    InitialStep::Refuse(why) => return Err(MemberError::Refused(why.to_string())),
                }
            }
            if others.is_empty() {
                return Ok(None);
            }
            if last_missing.as_ref() != Some(&missing) {
                let mut waits_for = Vec::new();
                for (name, address) in &missing {
                    waits_for
                        .push(format!("{name}: {address} {}", self.calls.describe(address).await));
                }
                let waits_for = if !missing.is_empty() {
                    waits_for.join("; ")
                } else if self.is_asked.load(Ordering::Relaxed) {
                    "the cluster".into()
                } else {
                    format!("the cluster, or a call of the others at {}", self.config.peer_address)
                };
                tracing::warn!(waits_for, "waiting for all initial members to create the cluster");
                last_missing = Some(missing);
            }
            self.clock.sleep(SCHEDULER_RETRY_PAUSE).await;
        }
    }

    /// Joins an existing cluster through any member, which forwards the request to the leader.
    async fn join_cluster(
        &self,
        ident: Option<StoreIdent>,
        addresses: &[String],
    ) -> Result<Bootstrapped, MemberError> {
        let give_up = self.clock.now() + JOIN_TIMEOUT;
        let request = self.join_request(ident.map(|it| it.store));
        let mut refusal = None;
        let answer = loop {
            let mut last = "no address was given".to_owned();
            let mut found = None;
            for address in addresses {
                match self.calls.enrol(address, ident.map(|it| it.cluster), request.clone()).await {
                    Ok(answer) => {
                        found = Some(answer);
                        break;
                    }
                    Err(error) => {
                        if let (EnrolError::Refused(reason), Some(ident)) = (&error, ident)
                            && let Some(end) = MemberError::from_final_refusal(reason, ident.store)
                        {
                            return Err(end);
                        }
                        let failure = format!("{address}: {error}");
                        if matches!(error, EnrolError::Refused(_))
                            && refusal.as_ref() != Some(&error.to_string())
                        {
                            tracing::warn!(failure, "not admitted to the cluster yet");
                            refusal = Some(error.to_string());
                        }
                        last = failure;
                    }
                }
            }
            if let Some(answer) = found {
                break answer;
            }
            if self.clock.now() > give_up {
                return Err(MemberError::Refused(last));
            }
            if let Some(reason) =
                self.calls.permanent_failure(addresses, &last, self.clock.now()).await
            {
                return Err(MemberError::Refused(reason));
            }
            self.clock.sleep(SCHEDULER_RETRY_PAUSE).await;
        };
        let Enrolled { cluster, member, settings, members } = answer;
        self.config.check_settings(settings)?;
        let ident = StoreIdent { cluster, store: member, api: settings.api_version };
        let mut batch = WriteBatch::new();
        save_identity(&ident, &mut batch);
        self.engine.write(&batch)?;
        self.engine.flush()?;
        tracing::info!(cluster = cluster.get(), member = member.get(), "joined the scheduler");
        if self.config.initial_revision > 0 {
            tracing::warn!(
                "this member takes its data from the cluster, not from its own snapshot"
            );
        }
        Ok(Bootstrapped { ident, members })
    }
}

/// Adds the identity to `batch`. The directory may have been refused as that of a lone founder.
fn save_identity(ident: &StoreIdent, batch: &mut WriteBatch) {
    save_ident(ident, batch);
    batch.delete(REFUSED_BY.0, REFUSED_BY.1);
}
