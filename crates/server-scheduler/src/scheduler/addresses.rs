//! Addresses of the other members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kiva_base::StoreId;
use kiva_base::clock::BoxFuture;
use kiva_engine::Engine;
use kiva_scheduler::{Member, state};
use kiva_server_transport::network::{AddressResolver, StoreAddressError};

/// Finds other members in the records applied here, or in the list received on joining. A member
/// that `--initial-cluster` lists under another address is tried at both in turn: all members may
/// have moved while the scheduler was down.
pub(super) struct MemberAddressResolver {
    engine: Arc<dyn Engine>,
    known_members: Vec<Member>,
    configured: BTreeMap<String, String>,
    attempts: AtomicUsize,
}

impl MemberAddressResolver {
    /// Creates a resolver from the members received on joining, and the peer addresses of the
    /// initial members by name.
    pub(super) fn new(
        engine: Arc<dyn Engine>,
        known_members: Vec<Member>,
        configured: BTreeMap<String, String>,
    ) -> Self {
        Self { engine, known_members, configured, attempts: AtomicUsize::new(0) }
    }
}

impl AddressResolver for MemberAddressResolver {
    fn find(&self, store: StoreId) -> BoxFuture<'static, Result<String, StoreAddressError>> {
        let known = state::load_members(&*self.engine.snapshot());
        let known = known.map(|known| known.get(store).cloned());
        let known_members = self.known_members.iter().find(|member| member.id == store);
        let found = match known {
            Ok(known) => known
                .or_else(|| known_members.cloned())
                .ok_or_else(|| "no member has this id".into()),
            Err(error) => Err(error.to_string()),
        };
        let is_second = self.attempts.fetch_add(1, Ordering::Relaxed) % 2 == 1;
        let found = found.map(|member| match self.configured.get(&member.name) {
            Some(configured) if is_second => configured.clone(),
            _ => member.peer_address,
        });
        Box::pin(async move { found.map_err(|reason| StoreAddressError { store, reason }) })
    }
}
