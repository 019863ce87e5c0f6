//! Registration of a starting store.
//!
//! **A store is identified by its directory, not by its address.** An empty store at the address of
//! a silent one may have a new disk, or a disk that is not mounted. The scheduler cannot tell, so
//! it does nothing that it could not take back:
//!
//! | store that starts | silent store at its address |
//! |---|---|
//! | has no peers, and a region needs the silent store | stays; the start is refused |
//! | has no peers, or was replaced itself | is replaced, if no region needs it |
//! | has peers | stays: it may start at another address |
//!
//! A replaced store is accepted again as long as it has a peer. A known store may also take the
//! address of one that this leader has not heard from yet; both stay. If that one then starts at
//! the same address, it waits for the other to fall silent, or is refused.

use std::time::Duration;

use kiva_api::placement::ClusterNode;
use kiva_base::StoreId;
use tracing::{info, warn};

use super::{Scheduler, StateWriterGuard};
use crate::cluster::ClusterView;
use crate::error::{Error, RequestError};
use crate::flaw::SchedulerFlaw;
use crate::limits::{REPORT_TRANSIT_MAX, SCHEDULER_RETRY_PAUSE, STORE_SILENT};
use crate::state::{State, StateCommand};
use crate::store::{Store, StoreState, StoreView};

impl Scheduler {
    /// Registers a store or updates its properties. Saves. The state is not the store's to change:
    /// an offline store stays offline.
    pub async fn put_store(&self, store: Store) -> Result<(), Error> {
        self.check_bootstrapped()?;
        let mut writer = self.await_own_address(&store).await?;
        self.check_allocated("store", store.id.get())?;
        let cluster = self.cluster_view();
        let state = match cluster.stores.get(&store.id).map(|known| known.state) {
            Some(StoreState::Tombstone) => {
                return Err(RequestError::StoreTombstone(store.id).into());
            }
            Some(StoreState::Offline) => StoreState::Offline,
            Some(StoreState::Up | StoreState::Replaced) | None => StoreState::Up,
        };
        if self.shared.flaws.has(SchedulerFlaw::AddressBansStore) {
            for other in self.stores().into_iter().map(|view| view.store) {
                if other.address == store.address
                    && other.id != store.id
                    && !cluster.is_connected(other.id)
                {
                    let banned = Store { state: StoreState::Tombstone, ..other };
                    self.save(&mut writer, StateCommand::PutStore(banned)).await?;
                }
            }
        }
        let replaced = replaced_stores(&store, &self.shared.state(), &cluster)?;
        let id = store.id;
        for other in replaced {
            warn!(
                store_id = other.id.get(),
                by = id.get(),
                address = other.address,
                "another store has taken the address of a store: replacing its peers"
            );
            let other = Store { state: StoreState::Replaced, ..other };
            self.save(&mut writer, StateCommand::PutStore(other)).await?;
        }
        if cluster.stores.get(&id).is_some_and(|known| known.state == StoreState::Replaced) {
            info!(store_id = id.get(), "a replaced store is back with its directory");
        }
        self.save(&mut writer, StateCommand::PutStore(Store { state, ..store })).await?;
        self.shared.state_mut().on_store_contact(id, self.shared.clock.now());
        Ok(())
    }

    /// Refuses a store that returns to its address while another one runs there. That one may also
    /// have stopped a moment ago, and only its next reports tell the difference. Returns the
    /// writer, so that no other store takes the address before the save.
    async fn await_own_address(&self, store: &Store) -> Result<StateWriterGuard<'_>, Error> {
        let clock = &self.shared.clock;
        let began = clock.now();
        loop {
            let writer = self.writer().await?;
            let Some((other, silence)) = self.rival_for_address(store) else { return Ok(writer) };
            drop(writer);
            // A report that was on its way proves nothing.
            if clock.now().since(began) > silence + REPORT_TRANSIT_MAX {
                let address = store.address.clone();
                return Err(RequestError::AddressTaken { address, other }.into());
            }
            clock.sleep(SCHEDULER_RETRY_PAUSE).await;
        }
    }

    /// Returns another store that has just been heard at the former address of this one, with the
    /// time since. A replaced store has none, because it replaces that store in turn.
    fn rival_for_address(&self, store: &Store) -> Option<(StoreId, Duration)> {
        let is_there = |it: &StoreView| {
            it.store.address == store.address
                && matches!(it.store.state, StoreState::Up | StoreState::Offline)
        };
        let (own, others): (Vec<_>, Vec<_>) =
            self.stores().into_iter().filter(is_there).partition(|it| it.store.id == store.id);
        if own.is_empty() || others.is_empty() {
            return None;
        }
        let reports = self.node_conditions();
        let now = self.shared.clock.now();
        others.iter().find_map(|other| {
            let report = reports.get(&ClusterNode::Store(other.store.id)).map(|it| it.age);
            let contact = other.last_contact.map(|at| now.since(at));
            let silence = report.into_iter().chain(contact).min()?;
            (silence < STORE_SILENT).then_some((other.store.id, silence))
        })
    }
}

/// Returns the stores that `store` replaces, or the reason why it cannot have its address.
fn replaced_stores(
    store: &Store,
    state: &State,
    cluster: &ClusterView,
) -> Result<Vec<Store>, RequestError> {
    let known = state.stores().get(&store.id).map(|view| &view.store);
    let is_empty = state.regions().store_regions(store.id).peers == 0;
    let was_replaced = known.is_some_and(|known| known.state == StoreState::Replaced);
    // The other store has run here in between, perhaps until a moment ago.
    let is_back =
        (!is_empty || was_replaced) && known.is_some_and(|known| known.address == store.address);
    let mut replaced = Vec::new();
    for StoreView { store: other, last_contact, .. } in state.stores().values() {
        let is_present = matches!(other.state, StoreState::Up | StoreState::Offline);
        if !is_present || other.id == store.id || other.address != store.address {
            continue;
        }
        let address = store.address.clone();
        if cluster.is_connected(other.id) && !is_back {
            // A new leader only assumes that the other store runs. If all nodes restart in one
            // process, a refusal would end that process before the assumption expires.
            if last_contact.is_none() && known.is_some() {
                continue;
            }
            return Err(RequestError::AddressTaken { address, other: other.id });
        }
        match cluster.regions_that_need(other.id, state.regions()) {
            0 if is_empty || was_replaced => replaced.push(other.clone()),
            regions if is_empty => {
                return Err(RequestError::AddressOfNeededStore {
                    address,
                    other: other.id,
                    regions,
                });
            }
            _ => {}
        }
    }
    Ok(replaced)
}
