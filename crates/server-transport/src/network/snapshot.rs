//! Outgoing snapshots, each on a connection of its own.

use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use kiva_base::{Peer, RegionId, StoreId};
use kiva_engine::EngineError;
use kiva_proto::kivapb::SendSnapshotRequest;
use kiva_proto::kivapb::peers_client::PeersClient;
use kiva_raftstore::mailbox::Inbox;
use kiva_raftstore::snapshot::{SnapshotBuilder, SnapshotMeta};
use kiva_raftstore::transport::{Envelope, Feedback, OutgoingSnapshot};
use kiva_raftstore::wire::encode_frames;
use kiva_server_rpc::runtime::blocking;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::Shared;
use super::addresses::StoreAddressError;
use super::backoff::LinkBackoff;
use super::link::{LinkError, connect};
use crate::limits::SNAPSHOT_WAIT_MAX;

/// Capacity of the two channels of chunks: read from the engine, and granted by the rate limiter.
const CHUNKS_AHEAD: usize = 1;

/// Reasons why a snapshot was not delivered.
#[derive(Debug, thiserror::Error)]
enum SnapshotError {
    #[error("malformed snapshot message")]
    Malformed,
    #[error(transparent)]
    Address(#[from] StoreAddressError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("{} ({})", .0.message(), .0.code())]
    Refused(#[from] Status),
    #[error("the receiver has accepted no data for too long")]
    Stalled,
    #[error("it has waited for other snapshots for too long")]
    Outdated,
}

impl SnapshotError {
    /// True when the receiver has no capacity at the moment: too many other snapshots, or too
    /// little disk space.
    fn is_busy(&self) -> bool {
        matches!(self, Self::Refused(status) if status.code() == Code::ResourceExhausted)
    }
}

/// Reports the outcome to the leader when it is dropped, even if the task is cancelled.
struct SnapshotReport {
    inbox: Inbox,
    region: RegionId,
    to: Peer,
    arrived: bool,
}

impl SnapshotReport {
    fn end(mut self, arrived: bool) {
        self.arrived = arrived;
    }
}

impl Drop for SnapshotReport {
    fn drop(&mut self) {
        let Self { region, to, arrived, .. } = *self;
        self.inbox.report(&Feedback::SnapshotSent { region, to, arrived });
    }
}

/// Sends a snapshot as soon as a slot is free. At most one per receiving peer is pending.
pub(super) fn send(shared: &Arc<Shared>, to: StoreId, snapshot: OutgoingSnapshot) {
    let Envelope { region, to: peer, .. } = snapshot.envelope;
    let inbox = shared.inbox.clone();
    let report = SnapshotReport { inbox, region, to: peer, arrived: false };
    let sender = Arc::clone(shared);
    shared.spawner.spawn(async move {
        let region_id = region.get();
        let store = to.get();
        let outcome = deliver(&sender, to, &snapshot).await;
        match &outcome {
            Ok(()) => tracing::info!(region_id, store, "sent a snapshot"),
            Err(SnapshotError::Outdated) => {
                tracing::debug!(region_id, store, "renewing a snapshot")
            }
            Err(error) => tracing::warn!(region_id, store, %error, "failed to send a snapshot"),
        }
        report.end(outcome.is_ok());
    });
}

/// Retries while the receiver is busy, for [`SNAPSHOT_WAIT_MAX`] at most.
async fn deliver(
    shared: &Shared,
    to: StoreId,
    snapshot: &OutgoingSnapshot,
) -> Result<(), SnapshotError> {
    let meta = snapshot.meta().ok_or(SnapshotError::Malformed)?;
    let mut backoff = LinkBackoff::new(shared.options.seed ^ meta.id.region.get());
    let mut give_up = None;
    loop {
        let outcome = {
            let slot = timeout(SNAPSHOT_WAIT_MAX, shared.send_slots.acquire()).await;
            let _slot = slot.map_err(|_| SnapshotError::Outdated)?;
            attempt(shared, to, snapshot, &meta).await
        };
        if !outcome.as_ref().is_err_and(SnapshotError::is_busy) {
            return outcome;
        }
        // The slot is free meanwhile, so other snapshots can be sent.
        let now = shared.clock.now();
        if now >= *give_up.get_or_insert(now + SNAPSHOT_WAIT_MAX) {
            return outcome;
        }
        sleep(backoff.next()).await;
    }
}

async fn attempt(
    shared: &Shared,
    to: StoreId,
    snapshot: &OutgoingSnapshot,
    meta: &SnapshotMeta,
) -> Result<(), SnapshotError> {
    let address = shared.addresses.find(to).await?;
    let mut client = PeersClient::new(connect(&shared.options.dialer, &address));
    let (messages, requests) = mpsc::channel(CHUNKS_AHEAD);
    let envelope = encode_frames(std::slice::from_ref(&snapshot.envelope), usize::MAX).pop();
    let first = SendSnapshotRequest {
        greeting: Some(shared.greeting(to)),
        envelope: envelope.ok_or(SnapshotError::Malformed)?,
        chunk: Bytes::new(),
    };
    let (chunks, read) = mpsc::channel(CHUNKS_AHEAD);
    let builder = SnapshotBuilder::new(Arc::clone(&snapshot.view), meta.clone());
    let reading = blocking(move || read_chunks(builder, &chunks));
    let sending = async {
        tokio::try_join!(async { Ok(reading.await?) }, send_chunks(shared, first, read, messages),)
    };
    let call = client.send_snapshot(shared.request(ReceiverStream::new(requests)));
    tokio::pin!(call);
    tokio::select! {
        biased;
        // An early response: refused, or the receiver has the snapshot already.
        answer = &mut call => {
            answer?;
        }
        sent = sending => {
            sent?;
            let answer = timeout(shared.options.snapshot_stall_max, call).await;
            answer.map_err(|_| SnapshotError::Stalled)??;
        }
    }
    Ok(())
}

/// Reads chunks from the engine as fast as they are sent. Ends early when the receiver is gone.
fn read_chunks(
    mut builder: SnapshotBuilder,
    chunks: &mpsc::Sender<Bytes>,
) -> Result<(), EngineError> {
    while let Some(chunk) = builder.next_chunk()? {
        if chunks.blocking_send(chunk.encoded().clone()).is_err() {
            break;
        }
    }
    Ok(())
}

/// Forwards chunks at the rate that the limiter grants. Dropping `messages` ends the stream.
async fn send_chunks(
    shared: &Shared,
    first: SendSnapshotRequest,
    mut chunks: mpsc::Receiver<Bytes>,
    messages: mpsc::Sender<SendSnapshotRequest>,
) -> Result<(), SnapshotError> {
    let mut message = first;
    loop {
        let sent = timeout(shared.options.snapshot_stall_max, messages.send(message)).await;
        if sent.map_err(|_| SnapshotError::Stalled)?.is_err() {
            // The receiver has ended the call; its response contains the reason.
            return Ok(());
        }
        let Some(chunk) = chunks.recv().await else { return Ok(()) };
        let now = shared.clock.now();
        let granted = {
            let mut throttle = shared.throttle.lock().unwrap_or_else(PoisonError::into_inner);
            throttle.grant(chunk.len() as u64, now)
        };
        if granted > now {
            shared.clock.sleep(granted.since(now)).await;
        }
        message = SendSnapshotRequest { chunk, ..Default::default() };
    }
}
