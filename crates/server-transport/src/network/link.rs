//! Link to one store: a connection with one stream of frames, reopened when it breaks.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::StreamExt;
use kiva_base::StoreId;
use kiva_net::{ConnectionDeadlines, Dialer, Http2Channel};
use kiva_proto::kivapb::peers_client::PeersClient;
use kiva_raftstore::transport::Feedback;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::Shared;
use super::addresses::StoreAddressError;
use super::backoff::LinkBackoff;
use super::queue::TransportQueue;
use super::service::STOPPING;
use crate::limits::LINK_TIMEOUT;

/// Queue for a store, and the signals for the task that sends it.
pub(super) struct StoreLink {
    store: StoreId,
    pub(super) queue: Arc<TransportQueue>,
    reachable: Notify,
    /// Address that the store has announced in its last call, until it is tried.
    announced: Mutex<Option<String>>,
    /// Channel of the stream, while that is open.
    channel: Mutex<Option<Http2Channel>>,
}

/// Reasons why a link is down.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    /// Unknown address.
    #[error(transparent)]
    Address(#[from] StoreAddressError),
    /// The store has refused the stream, or the connection has failed.
    #[error("{} ({})", .0.message(), .0.code())]
    Status(#[from] Status),
    /// The store accepts connections and does not answer.
    #[error("no answer in time")]
    Timeout,
    /// The store has ended the stream.
    #[error("the stream has ended")]
    Ended,
}

impl LinkError {
    /// True when the store has reported its own shutdown.
    fn is_shutdown(&self) -> bool {
        matches!(self, Self::Status(status) if status.message() == STOPPING)
    }
}

impl StoreLink {
    pub(super) fn new(store: StoreId) -> Self {
        Self {
            store,
            queue: Arc::default(),
            reachable: Notify::new(),
            announced: Mutex::default(),
            channel: Mutex::default(),
        }
    }

    /// Ends the backoff, because the store is reachable again. A non-empty `address` is tried
    /// first.
    pub(super) fn mark_reachable(&self, address: String) {
        *self.announced() = Some(address).filter(|address| !address.is_empty());
        self.reachable.notify_one();
    }

    pub(super) fn channel(&self) -> MutexGuard<'_, Option<Http2Channel>> {
        self.channel.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn announced(&self) -> MutexGuard<'_, Option<String>> {
        self.announced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends the queue to the store, reconnecting forever.
pub(super) async fn run(link: Arc<StoreLink>, shared: Arc<Shared>) {
    let seed = shared.options.seed ^ link.store.get();
    let mut last_address = LastAddress::default();
    let mut backoff = LinkBackoff::new(seed);
    let mut is_away = false;
    loop {
        poll_fn(|context| link.queue.poll_not_empty(context)).await;
        let mut was_accepted = false;
        let ended = run_stream(&link, &shared, &mut last_address, &mut was_accepted).await;
        let error = ended.err().unwrap_or(LinkError::Ended);
        // Frames in transit may be lost too, so the store is reported even if the queue is empty.
        link.queue.clear();
        *link.channel() = None;
        shared.inbox.report(&Feedback::Unreachable(link.store));
        shared.link_failures.count(link.store);
        if was_accepted {
            backoff.reset();
        }
        if was_accepted || !is_away {
            let store = link.store.get();
            if error.is_shutdown() {
                tracing::info!(store, "another store is shutting down")
            } else {
                tracing::warn!(store, address = last_address.address, %error, "store unreachable")
            }
        }
        is_away = true;
        tokio::select! {
            () = link.reachable.notified() => {}
            () = sleep(backoff.next()) => {}
        }
    }
}

/// Last known address of a store.
#[derive(Default)]
struct LastAddress {
    address: Option<String>,
    /// True when the last connection to this address succeeded.
    is_verified: bool,
}

impl LastAddress {
    /// Chooses the address of the last successful connection; otherwise the one that the store has
    /// announced, which may be newer than the scheduler's; otherwise the result of a lookup. If the
    /// lookup fails, the old address is tried again.
    async fn find(
        &mut self,
        shared: &Shared,
        link: &StoreLink,
    ) -> Result<String, StoreAddressError> {
        let announced = link.announced().take();
        if self.is_verified
            && let Some(address) = &self.address
        {
            return Ok(address.clone());
        }
        if let Some(announced) = announced {
            self.address = Some(announced.clone());
            return Ok(announced);
        }
        let found = match (shared.addresses.find(link.store).await, &self.address) {
            (Ok(found), _) => found,
            (Err(_), Some(old)) => old.clone(),
            (Err(error), None) => return Err(error),
        };
        self.address = Some(found.clone());
        Ok(found)
    }
}

/// Runs one connection, from the address lookup to the end of the stream.
async fn run_stream(
    link: &StoreLink,
    shared: &Shared,
    last_address: &mut LastAddress,
    was_accepted: &mut bool,
) -> Result<(), LinkError> {
    let address = last_address.find(shared, link).await?;
    last_address.is_verified = false;
    let channel = connect(&shared.options.dialer, &address);
    let mut client = PeersClient::new(channel.clone());
    let traffic = shared.traffic.clone();
    let frames = link.queue.open(shared.greeting(link.store)).inspect(move |sent| {
        traffic.sent.fetch_add(sent.frame.len() as u64, Ordering::Relaxed);
    });
    // The call includes connecting.
    let call = timeout(2 * LINK_TIMEOUT, client.frames(shared.request(frames)));
    let mut answers = call.await.map_err(|_| LinkError::Timeout)??.into_inner();
    tracing::info!(store = link.store.get(), address, "connected to a store");
    *was_accepted = true;
    *link.channel() = Some(channel);
    last_address.is_verified = true;
    while answers.message().await?.is_some() {}
    Ok(())
}

/// Returns a new channel to a store.
pub fn connect(dialer: &Dialer, address: &str) -> Http2Channel {
    dialer.channel(kiva_net::without_scheme(address), ConnectionDeadlines::PEER)
}
