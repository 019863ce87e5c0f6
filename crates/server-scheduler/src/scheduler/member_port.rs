//! Connects the client port of a member to the current leader of the scheduler.

use std::sync::{Arc, Mutex};

use kiva_base::{IgnorePoison, StoreId};
use kiva_control::member::KnownLeader;
use kiva_engine::Engine;
use kiva_net::Dialer;
use kiva_scheduler::{Scheduler, state};
use kiva_server_etcd::EtcdHandle;
use kiva_server_rpc::runtime::{self, PortService, ShutdownTrigger};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::http;
use crate::leader_proxy::{AddressLookup, LeaderRoute};
use crate::limits::LEADER_WAIT_MAX;
use crate::service::scheduler::SchedulerService;

/// Client port of this member: serves the local scheduler while it leads, otherwise forwards.
/// Clones share the state.
#[derive(Clone)]
pub(super) struct MemberPort {
    shared: Arc<Shared>,
}

struct Shared {
    me: StoreId,
    /// Engine with the applied list of members.
    engine: Arc<dyn Engine>,
    etcd: EtcdHandle,
    dialer: Dialer,
    reported_version: Arc<str>,
    route: watch::Sender<LeaderRoute>,
    /// Local scheduler while this member leads.
    scheduler: watch::Sender<Option<Scheduler>>,
    term: Mutex<LeaderTerm>,
}

/// State that belongs to one term of leadership.
#[derive(Default)]
struct LeaderTerm {
    /// Ends the streams of this term's clients.
    streams: Option<ShutdownTrigger>,
    /// True during shutdown: new streams end at once.
    is_over: bool,
}

impl MemberPort {
    pub(super) fn new(
        me: StoreId,
        engine: Arc<dyn Engine>,
        etcd: EtcdHandle,
        dialer: Dialer,
        reported_version: Arc<str>,
        route: watch::Sender<LeaderRoute>,
    ) -> Self {
        let scheduler = watch::Sender::new(None);
        let term = Mutex::default();
        route.send_replace(no_leader(me, &engine));
        Self {
            shared: Arc::new(Shared {
                me,
                engine,
                etcd,
                dialer,
                reported_version,
                route,
                scheduler,
                term,
            }),
        }
    }

    /// Local scheduler while this member leads.
    pub(super) fn scheduler(&self) -> watch::Receiver<Option<Scheduler>> {
        self.shared.scheduler.subscribe()
    }

    /// Sends the clients to the new leader.
    pub(super) fn on_leader_change(&self, leader: KnownLeader) {
        let shared = &self.shared;
        let mut term = self.term();
        let (leads, route) = match leader {
            KnownLeader::Loading(answers) => {
                let (trigger, shutdown) = runtime::shutdown();
                let etcd = shared.etcd.clone();
                let dialer = shared.dialer.clone();
                let version = shared.reported_version.clone();
                let service =
                    SchedulerService::new(answers, shared.me, etcd, dialer, version, shutdown);
                let routes = service.clone().into_routes();
                let port_service = PortService::new(routes, http::routes(service));
                term.streams = Some(trigger).filter(|_| !term.is_over);
                (None, LeaderRoute::Loading(port_service))
            }
            KnownLeader::Local(answers) => {
                let LeaderRoute::Loading(port_service) = shared.route.borrow().clone() else {
                    unreachable!("a term begins with loading");
                };
                (Some(answers.scheduler), LeaderRoute::Local(port_service))
            }
            KnownLeader::Remote(leader) => {
                (None, LeaderRoute::Remote(address_lookup(&shared.engine, leader)))
            }
            KnownLeader::Unknown => (None, no_leader(shared.me, &shared.engine)),
        };
        if matches!(route, LeaderRoute::Remote(_) | LeaderRoute::NoLeader(_)) {
            term.streams = None;
        }
        drop(term);
        shared.route.send_replace(route);
        shared.scheduler.send_replace(leads);
    }

    /// Logs a warning when there is no leader for longer than an election takes. Never returns.
    pub(super) async fn warn_without_leader(&self) {
        let is_without_leader = |route: &LeaderRoute| matches!(route, LeaderRoute::NoLeader(_));
        let mut changes = self.shared.route.subscribe();
        loop {
            let _ = changes.wait_for(is_without_leader).await.map(drop);
            let filled = changes.wait_for(|route| !is_without_leader(route));
            if timeout(LEADER_WAIT_MAX, filled).await.is_ok() {
                continue;
            }
            let why = match &*changes.borrow() {
                LeaderRoute::NoLeader(why) => why.clone(),
                LeaderRoute::Local(_) | LeaderRoute::Loading(_) | LeaderRoute::Remote(_) => {
                    continue;
                }
            };
            tracing::warn!(%why, "the scheduler has no leader");
            let _ = changes.wait_for(|route| !is_without_leader(route)).await.map(drop);
        }
    }

    /// Ends all client streams; their clients look for another member.
    pub(super) fn end_streams(&self) {
        let mut term = self.term();
        term.is_over = true;
        term.streams = None;
    }

    fn term(&self) -> std::sync::MutexGuard<'_, LeaderTerm> {
        self.shared.term.lock().ignore_poison()
    }
}

/// Route without a leader, with the members to start. Clients recognise the first two words of the
/// reason.
fn no_leader(me: StoreId, engine: &Arc<dyn Engine>) -> LeaderRoute {
    let members = state::load_members(&*engine.snapshot());
    let other_members: Vec<_> = members.iter().flat_map(|members| members.present()).collect();
    let other_members = other_members.into_iter().filter(|member| member.id != me);
    let other_members: Vec<_> = other_members
        .map(|member| format!("{} at {}", member.name, member.client_address))
        .collect();
    LeaderRoute::NoLeader(if other_members.is_empty() {
        "not leader: this scheduler member is not elected yet".into()
    } else {
        let other_members = other_members.join(", ");
        format!("not leader: the scheduler needs a majority of members; start {other_members}")
            .into()
    })
}

/// Lookup of a member's client address in the records applied here.
fn address_lookup(engine: &Arc<dyn Engine>, member: StoreId) -> AddressLookup {
    let engine = engine.clone();
    Arc::new(move || match state::load_members(&*engine.snapshot()) {
        Ok(members) => members.get(member).map(|member| member.client_address.clone()),
        Err(error) => {
            tracing::error!(%error, "cannot read the list of members");
            None
        }
    })
}
