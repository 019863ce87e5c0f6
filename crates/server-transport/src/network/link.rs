//! Link to one store: for each [`Lane`] a connection with one stream of frames, reopened when it
//! breaks.
//!
//! Streams of one connection would not do, because a heartbeat would wait behind the bytes in the
//! socket's buffers. The receiver treats all streams alike, and need not know of lanes.
//!
//! Both connections open together. The control lane decides whether the store is reachable, and its
//! failure ends both. The bulk lane fails alone, so that heartbeats go on while it reconnects.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

use futures_util::StreamExt;
use kiva_base::{IgnorePoison, StoreId};
use kiva_net::{ConnectionDeadlines, Dialer, Http2Channel};
use kiva_proto::kivapb::peers_client::PeersClient;
use kiva_raftstore::transport::{Envelope, Feedback, Lane};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::Shared;
use super::addresses::StoreAddressError;
use super::backoff::LinkBackoff;
use super::queue::TransportQueue;
use super::service::STOPPING;
use super::zones::{COMPRESSION_HEADER, compress};
use crate::limits::{CONTROL_QUEUE_MAX, GREETING_TIMEOUT};

/// Lanes to a store, and the signals for the task that sends them.
pub(super) struct StoreLink {
    store: StoreId,
    control: LinkLane,
    bulk: LinkLane,
    reachable: Notify,
    /// Address that the store has announced in its last call, until it is tried.
    announced: Mutex<Option<String>>,
}

/// Sending end of one lane.
pub(super) struct LinkLane {
    queue: Arc<TransportQueue>,
    /// Channel of the stream, while that is open.
    channel: Mutex<Option<Http2Channel>>,
    /// True while the receiver of that stream asks for compression.
    compresses: Arc<AtomicBool>,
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
    pub(super) fn new(store: StoreId, bulk_bytes_max: usize) -> Self {
        Self {
            store,
            control: LinkLane::new(CONTROL_QUEUE_MAX),
            bulk: LinkLane::new(bulk_bytes_max),
            reachable: Notify::new(),
            announced: Mutex::default(),
        }
    }

    /// Ends the backoff, because the store is reachable again. A non-empty `address` is tried
    /// first.
    pub(super) fn mark_reachable(&self, address: String) {
        *self.announced() = Some(address).filter(|address| !address.is_empty());
        self.reachable.notify_one();
    }

    pub(super) fn lane(&self, lane: Lane) -> &LinkLane {
        match lane {
            Lane::Control => &self.control,
            Lane::Bulk => &self.bulk,
        }
    }

    /// Returns true if the store asks for compression.
    pub(super) fn compresses(&self) -> bool {
        self.control.compresses.load(Ordering::Relaxed)
    }

    /// Waits until a lane has something to send.
    async fn wait_for_envelopes(&self) {
        poll_fn(|context| match self.control.queue.poll_not_empty(context) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => self.bulk.queue.poll_not_empty(context),
        })
        .await;
    }

    /// Reports lost messages to the loops. Frames in transit may be among them, so this is due even
    /// if the queues were empty.
    fn report_failure(&self, shared: &Shared) {
        shared.inbox.report(&Feedback::Unreachable(self.store));
        shared.link_failures.count(self.store);
    }

    fn announced(&self) -> MutexGuard<'_, Option<String>> {
        self.announced.lock().ignore_poison()
    }
}

impl LinkLane {
    fn new(bytes_max: usize) -> Self {
        let (channel, compresses) = Default::default();
        Self { queue: Arc::new(TransportQueue::new(bytes_max)), channel, compresses }
    }

    /// Queues envelopes with their sizes for the link's task. Returns the number of dropped ones.
    pub(super) fn push(&self, envelopes: impl Iterator<Item = (usize, Envelope)>) -> usize {
        self.queue.push(envelopes)
    }

    /// Like [`Self::push`], but writes to the socket on this thread if the connection is free.
    pub(super) fn push_inline(&self, envelopes: impl Iterator<Item = (usize, Envelope)>) -> usize {
        let channel = self.channel().clone();
        match channel {
            Some(channel) => channel.write_inline(|| self.push(envelopes)),
            None => self.push(envelopes),
        }
    }

    /// Ends the stream, and drops the queued envelopes.
    fn close(&self) {
        self.queue.clear();
        *self.channel() = None;
        self.compresses.store(false, Ordering::Relaxed);
    }

    fn channel(&self) -> MutexGuard<'_, Option<Http2Channel>> {
        self.channel.lock().ignore_poison()
    }
}

/// Sends the queues to the store, reconnecting forever.
pub(super) async fn run(link: Arc<StoreLink>, shared: Arc<Shared>) {
    let role = shared.options.remote_role;
    let (store, member) = role.log_fields(link.store);
    let mut last_address = LastAddress::default();
    let mut backoff = LinkBackoff::new(shared.options.seed ^ link.store.get());
    let mut is_away = false;
    loop {
        link.wait_for_envelopes().await;
        let mut was_accepted = false;
        let Err(error) = run_lanes(&link, &shared, &mut last_address, &mut was_accepted).await;
        link.control.close();
        link.bulk.close();
        link.report_failure(&shared);
        if was_accepted {
            backoff.reset();
        }
        if was_accepted || !is_away {
            let address = &last_address.address;
            if error.is_shutdown() {
                tracing::info!(store, member, "another {role} is shutting down")
            } else {
                tracing::warn!(store, member, address, %error, "{role} unreachable")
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

/// Runs both lanes, from the address lookup to the end of the control lane's stream.
async fn run_lanes(
    link: &StoreLink,
    shared: &Shared,
    last_address: &mut LastAddress,
    was_accepted: &mut bool,
) -> Result<Infallible, LinkError> {
    let address = last_address.find(shared, link).await?;
    last_address.is_verified = false;
    let control = run_stream(link, Lane::Control, shared, &address, || {
        let role = shared.options.remote_role;
        let (store, member) = role.log_fields(link.store);
        tracing::info!(store, member, address, "connected to a {role}");
        *was_accepted = true;
        last_address.is_verified = true;
    });
    tokio::select! {
        biased;
        ended = control => ended,
        never = run_bulk_lane(link, shared, &address) => match never {},
    }
}

/// Keeps the stream of the bulk lane open.
async fn run_bulk_lane(link: &StoreLink, shared: &Shared, address: &str) -> Infallible {
    let (store, member) = shared.options.remote_role.log_fields(link.store);
    let mut backoff = LinkBackoff::new(shared.options.seed ^ link.store.get());
    let mut is_logged = false;
    loop {
        let on_accepted = || {
            backoff.reset();
            is_logged = false;
        };
        let Err(error) = run_stream(link, Lane::Bulk, shared, address, on_accepted).await;
        // If the whole store is gone, the control lane fails meanwhile, and reports that once.
        sleep(backoff.next()).await;
        link.bulk.close();
        link.report_failure(shared);
        if !std::mem::replace(&mut is_logged, true) && !error.is_shutdown() {
            tracing::warn!(store, member, address, %error, "connection for log entries failed");
        }
    }
}

/// Runs one connection until its stream ends.
async fn run_stream(
    link: &StoreLink,
    lane: Lane,
    shared: &Shared,
    address: &str,
    on_accepted: impl FnOnce(),
) -> Result<Infallible, LinkError> {
    let lane = link.lane(lane);
    let channel = connect(&shared.options.dialer, address);
    let mut client = PeersClient::new(channel.clone());
    let traffic = shared.traffic.clone();
    let compresses = lane.compresses.clone();
    let frames = lane.queue.open(shared.greeting(link.store)).map(move |mut sent| {
        if compresses.load(Ordering::Relaxed) {
            (sent.frame, sent.is_compressed) = compress(sent.frame);
        }
        traffic.sent.fetch_add(sent.frame.len() as u64, Ordering::Relaxed);
        sent
    });
    // The call includes connecting, which has deadlines of its own.
    let call = client.frames(shared.request(frames));
    let call = timeout(kiva_net::OPEN_TIME_MAX + GREETING_TIMEOUT, call);
    let response = call.await.map_err(|_| LinkError::Timeout)??;
    let (header, lz4) = COMPRESSION_HEADER;
    let is_asked = response.metadata().get(header).is_some_and(|value| value == lz4);
    lane.compresses.store(is_asked, Ordering::Relaxed);
    let mut answers = response.into_inner();
    *lane.channel() = Some(channel);
    on_accepted();
    while answers.message().await?.is_some() {}
    Err(LinkError::Ended)
}

/// Returns a new channel to a store.
pub fn connect(dialer: &Dialer, address: &str) -> Http2Channel {
    dialer.channel(kiva_net::without_scheme(address), ConnectionDeadlines::PEER)
}
