//! Resolution of locks left by dead clients, soon after their TTL: see [`kiva_kv::orphans`].

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kiva_base::LockInfo;
use kiva_base::api_version::ApiVersion;
use kiva_client::{Client, ConnectError, Options};
use kiva_kv::Executor;
use kiva_net::Dialer;
use kiva_server_rpc::runtime::Shutdown;
use tokio::sync::OnceCell;
use tokio::time::sleep;

use super::SchedulerConnection;
use crate::limits::{ORPHANS_IN_FLIGHT_MAX, ORPHANS_POLL_INTERVAL, ORPHANS_TIMEOUT};

/// Looks for orphaned locks every second, and at once when a command has met one. Ends with
/// `shutdown`; any other client can finish an interrupted resolution.
pub(crate) async fn resolve_orphan_locks(
    mut scheduler: SchedulerConnection,
    dialer: Dialer,
    schedulers: Vec<String>,
    executor: Executor,
    mut shutdown: Shutdown,
) {
    let api = executor.api();
    let resolver = OrphanResolver {
        dialer,
        schedulers,
        api,
        with_keyspace: OnceCell::new(),
        without_keyspace: OnceCell::new(),
    };
    let watch = executor.concurrency_manager().clone();
    let mut resolving = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            () = shutdown.requested() => return,
            Some(()) = resolving.next() => continue,
            () = watch.orphans().urgent() => {}
            () = sleep(ORPHANS_POLL_INTERVAL) => {}
        }
        if !executor.may_have_orphans() {
            continue;
        }
        let now = match scheduler.timestamp().await {
            Ok(now) => now,
            Err(status) => {
                tracing::debug!(%status, "no timestamp to check orphaned locks");
                continue;
            }
        };
        match executor.orphans(now) {
            // Locks beyond the limit are returned again in the next iteration.
            Ok(orphans) => {
                let free_slots = ORPHANS_IN_FLIGHT_MAX.saturating_sub(resolving.len());
                resolving.extend(
                    orphans.into_iter().take(free_slots).map(|locks| resolver.resolve(locks)),
                );
            }
            Err(error) => tracing::warn!(%error, "cannot read locks"),
        }
    }
}

/// Clients of this cluster, connected when the first orphaned lock is found.
struct OrphanResolver {
    dialer: Dialer,
    schedulers: Vec<String>,
    api: ApiVersion,
    with_keyspace: OnceCell<Client>,
    /// Client for keys outside of keyspaces, which clusters of API version 2 can have as well.
    without_keyspace: OnceCell<Client>,
}

impl OrphanResolver {
    /// Resolves the locks of one transaction, if it has ended.
    async fn resolve(&self, locks: Vec<LockInfo>) {
        let Some(lock) = locks.first() else { return };
        let start_ts = lock.start_ts;
        let has_keyspace = lock.key.as_bytes().starts_with(b"x");
        let client = if self.api == ApiVersion::V2 && !has_keyspace {
            self.without_keyspace.get_or_try_init(|| self.connect(ApiVersion::V1)).await
        } else {
            self.with_keyspace.get_or_try_init(|| self.connect(self.api)).await
        };
        let client = match client {
            Ok(client) => client,
            Err(error) => {
                tracing::debug!(%error, "failed to resolve orphaned locks");
                return;
            }
        };
        match client.resolve_orphans(locks).await {
            Ok(true) => tracing::debug!(%start_ts, "resolved the locks of a dead client"),
            Ok(false) => tracing::trace!(%start_ts, "transaction is still running"),
            Err(error) => tracing::debug!(%start_ts, %error, "failed to resolve orphaned locks"),
        }
    }

    async fn connect(&self, api_version: ApiVersion) -> Result<Client, ConnectError> {
        let options = Options { api_version, timeout: ORPHANS_TIMEOUT, ..Options::default() };
        Client::connect_over(self.dialer.clone(), self.schedulers.clone(), options).await
    }
}
