//! Lookup of store addresses at the scheduler.

use kiva_base::clock::BoxFuture;
use kiva_base::{ClusterId, StoreId};
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{GetStoreRequest, RequestHeader};
use kiva_server_transport::limits::LINK_TIMEOUT;
use kiva_server_transport::network::{AddressResolver, StoreAddressError};
use tokio::time::timeout;

use super::MemberChannel;

/// Resolver that asks the scheduler.
#[derive(Clone)]
pub struct SchedulerAddressResolver {
    cluster: ClusterId,
    pd: PdClient<MemberChannel>,
}

impl SchedulerAddressResolver {
    /// Creates a resolver over a connection to the scheduler.
    pub fn new(cluster: ClusterId, pd: PdClient<MemberChannel>) -> Self {
        Self { cluster, pd }
    }
}

impl AddressResolver for SchedulerAddressResolver {
    fn find(&self, store: StoreId) -> BoxFuture<'static, Result<String, StoreAddressError>> {
        let unknown = move |reason: String| StoreAddressError { store, reason };
        let mut pd = self.pd.clone();
        let header = Some(RequestHeader { cluster_id: self.cluster.get(), ..Default::default() });
        Box::pin(async move {
            let request = GetStoreRequest { header, store_id: store.get() };
            let answer = timeout(LINK_TIMEOUT, pd.get_store(request))
                .await
                .map_err(|_| unknown("the scheduler does not answer".into()))?
                .map_err(|status| unknown(status.message().to_owned()))?
                .into_inner();
            if let Some(error) = answer.header.and_then(|header| header.error) {
                return Err(unknown(error.message));
            }
            let found = answer.store.ok_or_else(|| unknown("no such store".into()))?;
            if found.peer_address.is_empty() { Ok(found.address) } else { Ok(found.peer_address) }
        })
    }
}
