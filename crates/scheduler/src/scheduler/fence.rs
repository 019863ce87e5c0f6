//! Fencing of stores and logs that an administrator has declared lost.

use kiva_base::StoreId;
use tracing::warn;

use super::Scheduler;
use crate::cluster::StoreHealth;
use crate::error::{Error, RequestError};
use crate::state::StateCommand;
use crate::store::{Store, StoreState};

impl Scheduler {
    /// Makes a silent store a tombstone at once, whatever its regions lose by it. Saves. It cannot
    /// start again, and its reports are refused.
    ///
    /// The store may be unknown, because a recovered scheduler learns of stores when they start.
    pub async fn fence_store(&self, id: u64) -> Result<(), Error> {
        self.check_bootstrapped()?;
        let mut writer = self.writer().await?;
        self.check_allocated("store", id)?;
        let store = match self.store(id) {
            Ok(view) if view.store.state == StoreState::Tombstone => return Ok(()),
            Ok(view) if self.store_health(&view) == StoreHealth::Up => {
                return Err(RequestError::StoreNotSilent(view.store.id).into());
            }
            Ok(view) => view.store,
            Err(_) => {
                Store::new(StoreId::new(id).expect("allocated ids are not zero"), String::new())
            }
        };
        warn!(store_id = id, "recovery: store is declared lost");
        let fenced = Store { state: StoreState::Tombstone, ..store };
        self.save(&mut writer, StateCommand::PutStore(fenced)).await
    }

    /// Keeps the peers of a store's [displaced log](crate::log_loss) excluded if that log returns,
    /// because a recovery replaces their regions. Saves.
    pub async fn fence_log(&self, id: u64) -> Result<(), Error> {
        let store = self.active_store(id)?;
        let mut writer = self.writer().await?;
        let mut log = self.shared.state().store_log(store);
        let Some(displaced) = &mut log.displaced else { return Ok(()) };
        if std::mem::take(&mut displaced.lost_peers.intact).is_empty() {
            return Ok(());
        }
        self.save(&mut writer, StateCommand::PutStoreLog(store, log)).await
    }
}
