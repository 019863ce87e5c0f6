//! Outgoing snapshots, each on a connection of its own.

use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{IgnorePoison, Peer, RegionId, StoreId};
use kiva_engine::{EngineError, EngineSnapshot};
use kiva_net::{ChannelActivity, ConnectionDeadlines, without_scheme};
use kiva_proto::kivapb::SendSnapshotRequest;
use kiva_proto::kivapb::peers_client::PeersClient;
use kiva_raftstore::mailbox::Inbox;
use kiva_raftstore::snapshot::{SnapshotBuilder, SnapshotSpool};
use kiva_raftstore::transport::{Envelope, Feedback, OutgoingSnapshot};
use kiva_raftstore::wire::encode_frames;
use kiva_server_rpc::runtime::blocking;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::Shared;
use super::addresses::StoreAddressError;
use super::backoff::LinkBackoff;
use super::link::LinkError;
use super::service::NO_FREE_SLOT;
use super::zones::compress;
use crate::limits::{LINK_TIMEOUT, SNAPSHOT_SPOOL_DELAY, SNAPSHOT_WAIT_MAX, SNAPSHOT_WAIT_MIN};

/// Number of chunks that the rate limiter has granted and that wait for the connection.
const CHUNKS_AHEAD: usize = 1;

/// Number of chunks that buffers may take although the receiver has not accepted the snapshot.
const CHUNKS_BUFFERED_MAX: u64 = 8;

/// Destination of a requested chunk.
type ChunkReply = oneshot::Sender<SendSnapshotRequest>;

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
    /// True if only other snapshots were in the way, on either side.
    fn is_queueing(&self) -> bool {
        matches!(self, Self::Outdated)
            || matches!(self, Self::Refused(status) if status.message() == NO_FREE_SLOT)
    }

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
        let (store, member) = sender.options.remote_role.log_fields(to);
        let outcome = deliver(&sender, to, snapshot).await;
        match &outcome {
            Ok(()) => tracing::info!(region_id, store, member, "sent a snapshot"),
            Err(error) if error.is_queueing() => {
                tracing::debug!(region_id, store, member, "renewing a snapshot")
            }
            Err(error) => {
                tracing::warn!(region_id, store, member, %error, "failed to send a snapshot")
            }
        }
        report.end(outcome.is_ok());
    });
}

/// Waits for a slot, and retries while the receiver is busy, until the view has expired.
async fn deliver(
    shared: &Shared,
    to: StoreId,
    snapshot: OutgoingSnapshot,
) -> Result<(), SnapshotError> {
    let meta = snapshot.meta().ok_or(SnapshotError::Malformed)?;
    let mut backoff = LinkBackoff::new(shared.options.seed ^ meta.id.region.get());
    let view = Arc::downgrade(&snapshot.view);
    let mut expiry = pin!(hold_until_expired(snapshot.view));
    let mut outcome = Err(SnapshotError::Outdated);
    loop {
        let slot = tokio::select! {
            biased;
            () = &mut expiry => return outcome,
            slot = shared.send_slots.acquire() => slot,
        };
        let builder = SnapshotBuilder::new(view.upgrade().expect("has not expired"), meta.clone());
        let mut attempt = pin!(attempt(shared, to, &snapshot.envelope, builder));
        outcome = tokio::select! {
            biased;
            outcome = &mut attempt => outcome,
            () = &mut expiry => return attempt.await,
        };
        if !outcome.as_ref().is_err_and(SnapshotError::is_busy) {
            return outcome;
        }
        drop(slot);
        sleep(backoff.next()).await;
    }
}

/// Keeps a view for further attempts until it is outdated, or too old.
async fn hold_until_expired(view: Arc<dyn EngineSnapshot>) {
    for _ in 0..SNAPSHOT_WAIT_MAX.as_millis() / SNAPSHOT_WAIT_MIN.as_millis() {
        sleep(SNAPSHOT_WAIT_MIN).await;
        if view.is_outdated() {
            return;
        }
    }
}

async fn attempt(
    shared: &Shared,
    to: StoreId,
    envelope: &Envelope,
    builder: SnapshotBuilder,
) -> Result<(), SnapshotError> {
    let address = shared.addresses.find(to).await?;
    let (channel, activity) =
        shared.options.dialer.observed_channel(without_scheme(&address), ConnectionDeadlines::PEER);
    let mut client = PeersClient::new(channel);
    let (messages, requests) = mpsc::channel(CHUNKS_AHEAD);
    let envelope = encode_frames(std::slice::from_ref(envelope), usize::MAX).pop();
    let first = SendSnapshotRequest {
        greeting: Some(shared.greeting(to)),
        envelope: envelope.ok_or(SnapshotError::Malformed)?,
        ..Default::default()
    };
    let (reader, reads) = sync_channel(1);
    let spool = SnapshotSpool::new(builder, &shared.snapshot_dir);
    let compresses = shared.links().get(&to).is_some_and(|link| link.compresses());
    let encode = if compresses { compress } else { |chunk| (chunk, false) };
    let reading = blocking(move || read_chunks(spool, &reads, encode));
    let sending = async {
        let forwarding = send_chunks(shared, &activity, first, reader, messages);
        tokio::try_join!(async { Ok(reading.await?) }, forwarding)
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
            // Buffers hold the last chunks, which may take minutes on a slow link.
            let answer = activity.unless_silent(shared.options.snapshot_stall_max, call).await;
            answer.ok_or(SnapshotError::Stalled)??;
        }
    }
    Ok(())
}

/// Reads each chunk on request, and spools the others while none comes. Ends early when the
/// receiver is gone.
fn read_chunks(
    mut spool: SnapshotSpool,
    reads: &Receiver<ChunkReply>,
    encode: fn(Bytes) -> (Bytes, bool),
) -> Result<(), EngineError> {
    let mut is_spooling = false;
    let mut taken = 0;
    loop {
        let delay = if is_spooling {
            Duration::ZERO
        } else if taken > CHUNKS_BUFFERED_MAX {
            SNAPSHOT_SPOOL_DELAY
        } else {
            // A receiver without a free slot refuses within one such timeout.
            10 * LINK_TIMEOUT
        };
        match reads.recv_timeout(delay) {
            Ok(reply) => {
                let Some(chunk) = spool.next_chunk()? else { return Ok(()) };
                taken += 1;
                let (chunk, is_compressed) = encode(chunk.encoded().clone());
                let _ =
                    reply.send(SendSnapshotRequest { chunk, is_compressed, ..Default::default() });
            }
            Err(RecvTimeoutError::Timeout) => is_spooling = spool.read_ahead()?,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

/// Forwards chunks at the rate that the limiter grants. Dropping `messages` ends the stream.
async fn send_chunks(
    shared: &Shared,
    activity: &ChannelActivity,
    first: SendSnapshotRequest,
    reader: SyncSender<ChunkReply>,
    messages: mpsc::Sender<SendSnapshotRequest>,
) -> Result<(), SnapshotError> {
    let mut message = first;
    loop {
        // The next chunk is read while this one is sent. A reader that has ended drops the reply.
        let (reply, next) = oneshot::channel();
        let _ = reader.try_send(reply);
        let sent =
            activity.unless_silent(shared.options.snapshot_stall_max, messages.send(message));
        if sent.await.ok_or(SnapshotError::Stalled)?.is_err() {
            // The receiver has ended the call; its response contains the reason.
            return Ok(());
        }
        let Ok(next) = next.await else { return Ok(()) };
        let now = shared.clock.now();
        let granted = {
            let mut throttle = shared.throttle.lock().ignore_poison();
            throttle.grant(next.chunk.len() as u64, now)
        };
        if granted > now {
            shared.clock.sleep(granted.since(now)).await;
        }
        message = next;
    }
}
