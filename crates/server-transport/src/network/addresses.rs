//! Address lookup for other stores.

use kiva_base::StoreId;
use kiva_base::clock::BoxFuture;

/// Source of store addresses. Called before the first connection to a store and after a failed one,
/// so an implementation needs no cache.
pub trait AddressResolver: Send + Sync {
    /// Current address of a store, as `host:port`.
    fn find(&self, store: StoreId) -> BoxFuture<'static, Result<String, StoreAddressError>>;
}

/// Failed lookup of a store's address.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the address of store {store} is unknown: {reason}")]
pub struct StoreAddressError {
    /// Id of the store.
    pub store: StoreId,
    /// Cause of the failure.
    pub reason: String,
}
