//! Founding and joining: how a member gets its id, and a cluster its first records.
//!
//! A cluster always starts with one member, and the others join it. So every voter was admitted by
//! a leader, and a member that has lost its disk comes back under a new id. Of several initial
//! members the one with the first name in order creates the cluster, once all of them have answered
//! that they belong to none. If one of them did, this member would be the one that has lost its
//! disk.
//!
//! ```text
//!   directory with an id ─────────────────────────────▶ continues under that id
//!   --join, or an initial member has a cluster ───────▶ joins through the leader
//!   alone, or first by name of the initial members ───▶ creates the cluster
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use kiva_base::{Clock, ClusterId};
use kiva_engine::{Engine, WriteBatch};
use kiva_net::Dialer;
use kiva_raftstore::meta::{StoreIdent, load_ident, save_ident};
use kiva_scheduler::replica::create_cluster;
use kiva_scheduler::state::{self, ClusterMeta};
use kiva_scheduler::{Member, RequestedSettings};
use kiva_server_rpc::endpoint_probe::{EndpointProbe, probe};
use kiva_server_rpc::limits::{JOIN_TIMEOUT, SCHEDULER_RETRY_PAUSE};
use kiva_server_rpc::reachability::warn_if_unreachable;
use kiva_server_rpc::runtime::random_seed;
use tokio::time::sleep;

use super::SchedulerStartError;
use super::grpc::{Enrolled, enrol, introduce};
use crate::config::BootstrapMode;

/// Name, addresses and requested settings of this member.
#[derive(Clone, Debug)]
pub(super) struct MemberConfig {
    /// Opener of connections to the other members.
    pub(super) dialer: Dialer,
    pub(super) name: String,
    pub(super) peer_address: String,
    pub(super) client_address: String,
    /// True if the member serves etcd's API alone.
    pub(super) is_standalone: bool,
    pub(super) settings: RequestedSettings,
    pub(super) bootstrap_mode: BootstrapMode,
}

/// Identity of a member after bootstrap.
pub(super) struct Bootstrapped {
    pub(super) ident: StoreIdent,
    /// All members at the time of joining, until the member's own replica has the list.
    pub(super) members: Vec<Member>,
}

/// Loads the identity of this member, or creates or joins a cluster. Safe to repeat after a crash
/// at any point.
pub(super) async fn bootstrap_member(
    member_config: MemberConfig,
    engine: Arc<dyn Engine>,
    clock: Arc<dyn Clock>,
) -> Result<Bootstrapped, SchedulerStartError> {
    let ident = match load_ident(&*engine.snapshot())? {
        Some(ident) => Some(ident),
        None => migrate_ident(&member_config, &*engine)?,
    };
    // A member that has joined may still lack the records of the scheduler.
    if let Some(ident) = ident
        && let Some(cluster_meta) = state::load_cluster_meta(&*engine.snapshot())?
    {
        member_config.settings.check(cluster_meta.settings)?;
        return Ok(Bootstrapped { ident, members: Vec::new() });
    }
    let addresses = match member_config.bootstrap_mode.clone() {
        BootstrapMode::NewCluster => None,
        BootstrapMode::Join(addresses) => {
            let MemberConfig { dialer, client_address, .. } = &member_config;
            warn_if_unreachable(dialer, client_address, &addresses).await;
            Some(addresses)
        }
        BootstrapMode::InitialCluster(others) => {
            let addresses: Vec<_> = others.values().cloned().collect();
            let MemberConfig { dialer, peer_address, .. } = &member_config;
            warn_if_unreachable(dialer, peer_address, &addresses).await;
            wait_for_initial_members(&member_config, others).await
        }
    };
    match (addresses, ident) {
        (Some(addresses), _) => {
            join_cluster(&member_config, ident, &addresses, &*engine, &*clock).await
        }
        (None, Some(StoreIdent { cluster, store, .. })) => Err(SchedulerStartError::JoinRefused {
            reason: format!(
                "the directory belongs to member {store} of cluster {cluster}, which was removed \
                 or has not finished joining: name a running member with --join or \
                 --initial-cluster"
            ),
        }),
        (None, None) => bootstrap_cluster(&member_config, &*engine, &*clock),
    }
}

/// Converts the records of a directory from before the scheduler had members.
fn migrate_ident(
    member_config: &MemberConfig,
    engine: &dyn Engine,
) -> Result<Option<StoreIdent>, SchedulerStartError> {
    let mut batch = WriteBatch::new();
    let Some(cluster_meta) = state::migrate_records(&*engine.snapshot(), &mut batch)? else {
        return Ok(None);
    };
    save_first_member(member_config, cluster_meta, batch, engine).map(Some)
}

fn bootstrap_cluster(
    member_config: &MemberConfig,
    engine: &dyn Engine,
    clock: &dyn Clock,
) -> Result<Bootstrapped, SchedulerStartError> {
    let cluster_meta = ClusterMeta {
        cluster: ClusterId::new(random_seed()).expect("a seed is never zero"),
        settings: member_config.settings.or_default(),
        created_ms: clock.wall_ms(),
    };
    let ident = save_first_member(member_config, cluster_meta, WriteBatch::new(), engine)?;
    tracing::info!(cluster = cluster_meta.cluster.get(), "created a cluster");
    Ok(Bootstrapped { ident, members: Vec::new() })
}

/// Saves identity and first records in one batch: after a crash the directory has all of it or is
/// empty.
fn save_first_member(
    member_config: &MemberConfig,
    cluster_meta: ClusterMeta,
    mut batch: WriteBatch,
    engine: &dyn Engine,
) -> Result<StoreIdent, SchedulerStartError> {
    let MemberConfig { name, peer_address, client_address, .. } = member_config.clone();
    let first = Member::founder(name, peer_address, client_address);
    let api = cluster_meta.settings.api_version;
    let ident = StoreIdent { cluster: cluster_meta.cluster, store: first.id, api };
    save_ident(&ident, &mut batch);
    create_cluster(cluster_meta, &first, &mut batch);
    engine.write(&batch)?;
    engine.flush()?;
    Ok(ident)
}

/// Waits until all initial members answer. Returns the client address of a member that already has
/// a cluster, or `None` when this member is to create one.
async fn wait_for_initial_members(
    member_config: &MemberConfig,
    others: BTreeMap<String, String>,
) -> Option<Vec<String>> {
    let is_first = others.keys().all(|name| member_config.name < *name);
    let mut last_missing = None;
    loop {
        let mut missing = Vec::new();
        for (name, address) in &others {
            match introduce(member_config, address).await {
                Ok(Some(client_address)) => return Some(vec![client_address]),
                Ok(None) => {}
                Err(_) => missing.push((name, address)),
            }
        }
        if missing.is_empty() && is_first {
            return None;
        }
        if last_missing.as_ref() != Some(&missing) {
            let mut waits_for = Vec::new();
            for (name, address) in &missing {
                let found_server = probe(&member_config.dialer, address).await;
                waits_for.push(format!("{name}: {address} {}", found_server.description()));
            }
            let waits_for =
                if missing.is_empty() { "the cluster".into() } else { waits_for.join("; ") };
            tracing::warn!(waits_for, "waiting for all initial members to create the cluster");
            last_missing = Some(missing);
        }
        sleep(SCHEDULER_RETRY_PAUSE).await;
    }
}

/// Joins an existing cluster through any of its members, which forward the request to the leader.
async fn join_cluster(
    member_config: &MemberConfig,
    ident: Option<StoreIdent>,
    addresses: &[String],
    engine: &dyn Engine,
    clock: &dyn Clock,
) -> Result<Bootstrapped, SchedulerStartError> {
    let give_up = clock.now() + JOIN_TIMEOUT;
    let known = ident.map(|ident| (ident.cluster, ident.store));
    let mut probe = EndpointProbe::new(member_config.dialer.clone());
    let answer = loop {
        let mut last = "no address was given".to_owned();
        let mut found = None;
        for address in addresses {
            match enrol(member_config, known, address).await {
                Ok(answer) => {
                    found = Some(answer);
                    break;
                }
                Err(error) => last = format!("{address}: {error}"),
            }
        }
        if let Some(answer) = found {
            break answer;
        }
        if clock.now() > give_up {
            return Err(SchedulerStartError::JoinRefused { reason: last });
        }
        // Members of `kiva etcd` meet on their peer ports, which no probe recognises.
        if !member_config.is_standalone
            && let Some(reason) = probe.permanent_failure(addresses, &last, clock.now()).await
        {
            return Err(SchedulerStartError::JoinRefused { reason });
        }
        sleep(SCHEDULER_RETRY_PAUSE).await;
    };
    let Enrolled { cluster, member, settings, members } = answer;
    member_config.settings.check(settings)?;
    let ident = StoreIdent { cluster, store: member, api: settings.api_version };
    let mut batch = WriteBatch::new();
    save_ident(&ident, &mut batch);
    engine.write(&batch)?;
    engine.flush()?;
    tracing::info!(cluster = cluster.get(), member = member.get(), "joined the scheduler");
    Ok(Bootstrapped { ident, members })
}
