//! gRPC service for other stores: incoming frames and snapshots.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use kiva_base::{StoreId, is_out_of_space};
use kiva_proto::kivapb::peers_server::{Peers, PeersServer};
use kiva_proto::kivapb::{
    FramesRequest, FramesResponse, Greeting, SendSnapshotRequest, SendSnapshotResponse,
};
use kiva_raft::{Body, Message};
use kiva_raftstore::snapshot::{ReceiveError, ReceiveStart, ReceivedSnapshot, SnapshotId};
use kiva_raftstore::transport::{Content, Envelope};
use kiva_raftstore::wire::decode_frame;
use kiva_server_rpc::limits::NODE_REQUEST_SIZE_MAX;
use kiva_server_rpc::runtime::{Shutdown, blocking};
use tokio::time::timeout;
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::Shared;
use super::zones::{COMPRESSION_HEADER, DelayLine, decompress};
use crate::limits::{GREETING_TIMEOUT, LINK_TIMEOUT};

/// Message of the refusal while all slots for incoming snapshots are taken.
pub(super) const NO_FREE_SLOT: &str = "too many snapshots are being received";

/// Status text for the streams of other stores on shutdown.
pub(super) const STOPPING: &str = "the store is shutting down";

/// Receiving end of the transport. Clones share it.
#[derive(Clone)]
pub struct PeersService {
    shared: Arc<Shared>,
    shutdown: Shutdown,
}

impl PeersService {
    pub(super) fn new(shared: Arc<Shared>, shutdown: Shutdown) -> Self {
        Self { shared, shutdown }
    }

    /// Service for the routes of a port.
    pub fn into_server(self) -> PeersServer<Self> {
        PeersServer::new(self).max_decoding_message_size(NODE_REQUEST_SIZE_MAX)
    }

    /// Checks that a greeting is meant for this store. Returns the sender with its address.
    fn check_greeting(&self, greeting: Option<Greeting>) -> Result<(StoreId, String), Status> {
        let greeting =
            greeting.ok_or_else(|| Status::invalid_argument("a stream begins with a greeting"))?;
        let local = self.shared.local;
        let Greeting { cluster_id, from_store, to_store, from_address, .. } = greeting;
        if cluster_id != local.cluster.get() || to_store != local.store.get() {
            return Err(Status::failed_precondition(format!(
                "store {to_store} of cluster {cluster_id} is called, this is store {} of \
                 cluster {}",
                local.store, local.cluster
            )));
        }
        StoreId::new(from_store).map(|store| (store, from_address)).ok_or_else(|| {
            Status::invalid_argument("a greeting from store 0, which is not a valid id")
        })
    }

    /// Delivers frames until the sender ends the stream, this store shuts down, or a frame is
    /// malformed.
    async fn receive(
        mut self,
        mut frames: Streaming<FramesRequest>,
        mut delayed: DelayLine,
    ) -> Result<(), Status> {
        loop {
            let message = tokio::select! {
                biased;
                () = self.shutdown.requested() => return Err(shutting_down()),
                envelopes = delayed.next(&*self.shared.clock) => {
                    self.shared.inbox.deliver(envelopes);
                    continue;
                }
                message = frames.message() => message?,
            };
            let Some(FramesRequest { frame, is_compressed, .. }) = message else { return Ok(()) };
            self.shared.traffic.received.fetch_add(frame.len() as u64, Ordering::Relaxed);
            let envelopes = decode_frame(decompress(frame, is_compressed)?)
                .map_err(|error| Status::invalid_argument(format!("malformed frame: {error}")))?;
            if let Some(envelopes) = delayed.hold(envelopes, &*self.shared.clock) {
                self.shared.inbox.deliver(envelopes);
            }
        }
    }

    /// Writes chunks to the disk until the snapshot is complete.
    async fn take_snapshot(
        &self,
        expected: SnapshotId,
        chunks: &mut Streaming<SendSnapshotRequest>,
    ) -> Result<ReceivedSnapshot, Status> {
        let folder = self.shared.snapshot_dir.clone();
        let clock = Arc::clone(&self.shared.clock);
        let first = self.next_chunk(chunks).await?;
        let start =
            blocking(move || folder.begin_receive(first, clock.now())).await.map_err(refused)?;
        let found = match &start {
            ReceiveStart::Present(received) => received.id(),
            ReceiveStart::Receiving(receiver) => receiver.meta().id,
        };
        if found != expected {
            return Err(Status::invalid_argument(format!(
                "the chunks are of snapshot {found}, the envelope announces {expected}"
            )));
        }
        let mut receiver = match start {
            ReceiveStart::Present(received) => return Ok(received),
            ReceiveStart::Receiving(receiver) => receiver,
        };
        loop {
            let chunk = self.next_chunk(chunks).await?;
            let clock = Arc::clone(&self.shared.clock);
            let work = move || {
                let received = receiver.on_chunk(chunk, clock.now())?;
                Ok::<_, ReceiveError>((receiver, received))
            };
            let (back, received) = blocking(work).await.map_err(refused)?;
            match received {
                Some(received) => return Ok(received),
                None => receiver = back,
            }
        }
    }

    async fn next_chunk(
        &self,
        chunks: &mut Streaming<SendSnapshotRequest>,
    ) -> Result<Bytes, Status> {
        let mut shutdown = self.shutdown.clone();
        let message = tokio::select! {
            biased;
            () = shutdown.requested() => return Err(shutting_down()),
            message = timeout(self.shared.options.snapshot_stall_max, chunks.message()) => message,
        };
        match message.map_err(|_| Status::deadline_exceeded("no chunk in time"))?? {
            Some(it) if it.is_compressed => blocking(|| decompress(it.chunk, true)).await,
            Some(message) => Ok(message.chunk),
            None => Err(Status::data_loss("the chunks ended before the end of the snapshot")),
        }
    }
}

#[tonic::async_trait]
impl Peers for PeersService {
    async fn frames(
        &self,
        request: Request<Streaming<FramesRequest>>,
    ) -> Result<Response<BoxStream<FramesResponse>>, Status> {
        let mut frames = request.into_inner();
        let first = first(frames.message()).await?;
        let options = &self.shared.options;
        let zone = first.greeting.as_ref().map(|it| &it.from_zone).filter(|it| !it.is_empty());
        let is_distant = zone.zip(options.zone.as_ref()).is_some_and(|(theirs, own)| theirs != own);
        let delay = if is_distant { options.zone_latency / 2 } else { Duration::ZERO };
        let (from, address) = self.check_greeting(first.greeting)?;
        self.shared.mark_reachable(from, address);
        let receiving = self.clone().receive(frames, DelayLine::new(delay));
        // The response headers are sent at once; the frames are read while the response body is
        // pending.
        let answer = async move { receiving.await.map(|()| FramesResponse {}) };
        let mut response = Response::<BoxStream<_>>::new(Box::pin(stream::once(answer)));
        if is_distant {
            let (header, lz4) = COMPRESSION_HEADER;
            response.metadata_mut().insert(header, MetadataValue::from_static(lz4));
        }
        Ok(response)
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<SendSnapshotRequest>>,
    ) -> Result<Response<SendSnapshotResponse>, Status> {
        let mut chunks = request.into_inner();
        let first = first(chunks.message()).await?;
        self.check_greeting(first.greeting)?;
        let (envelope, id) = envelope_of(first.envelope)?;
        if envelope.to.store != self.shared.local.store {
            return Err(Status::invalid_argument("the snapshot is for a peer of another store"));
        }
        // A short wait: the sender may have snapshots for other stores.
        let _slot = timeout(LINK_TIMEOUT, self.shared.receive_slots.acquire())
            .await
            .map_err(|_| Status::resource_exhausted(NO_FREE_SLOT))?;
        let received = self.take_snapshot(id, &mut chunks).await?;
        self.shared.inbox.deliver_snapshot(envelope, received);
        Ok(Response::new(SendSnapshotResponse {}))
    }
}

/// First message of a stream.
async fn first<T>(message: impl Future<Output = Result<Option<T>, Status>>) -> Result<T, Status> {
    timeout(GREETING_TIMEOUT, message)
        .await
        .map_err(|_| Status::deadline_exceeded("no greeting in time"))??
        .ok_or_else(|| Status::invalid_argument("a stream begins with a greeting"))
}

/// Decodes the single envelope that announces a snapshot, with the snapshot's id.
fn envelope_of(frame: Bytes) -> Result<(Envelope, SnapshotId), Status> {
    let refused = |reason: &str| {
        Status::invalid_argument(format!("malformed announcement of a snapshot: {reason}"))
    };
    let envelopes = decode_frame(frame).map_err(|error| refused(&error.to_string()))?;
    let [envelope] = <[Envelope; 1]>::try_from(envelopes)
        .map_err(|_| refused("expected exactly one envelope"))?;
    let last = match &envelope.content {
        Content::Raft(Message { body: Body::Snapshot(snapshot), .. }) => snapshot.last,
        _ => return Err(refused("expected a snapshot message")),
    };
    let id = SnapshotId { region: envelope.region, last };
    Ok((envelope, id))
}

fn refused(error: ReceiveError) -> Status {
    let text = error.to_string();
    match error {
        ReceiveError::Busy { .. } => Status::aborted(text),
        ReceiveError::NotEnoughSpace { .. } => Status::resource_exhausted(text),
        ReceiveError::Io { source, .. } if is_out_of_space(&source) => {
            Status::resource_exhausted(text)
        }
        ReceiveError::Io { .. } => Status::internal(text),
        _ => Status::data_loss(text),
    }
}

fn shutting_down() -> Status {
    Status::unavailable(STOPPING)
}
