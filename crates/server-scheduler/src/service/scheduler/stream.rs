//! Streams of the scheduler: timestamps, region heartbeats, and others with one response per
//! request.
//!
//! A stream answers all requests that have arrived before it waits, so the responses to one frame
//! leave in one frame. On shutdown it answers a limited number of further requests, and ends with
//! `UNAVAILABLE`; clients then look for another member.

use std::collections::VecDeque;

use futures_util::{FutureExt, stream};
use kiva_base::{Clock, Timestamp};
use kiva_proto::pdpb::{
    RegionHeartbeatRequest, RegionHeartbeatResponse, Timestamp as WireTimestamp, TsoRequest,
    TsoResponse,
};
use kiva_scheduler::limits::{LEADERSHIP_TRANSFER_MAX, TIMESTAMPS_MAX};
use kiva_scheduler::{Error, Instruction, RequestError, wire};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::runtime::Shutdown;
use tokio::time::timeout;
use tonic::codegen::BoxStream;
use tonic::{Status, Streaming};

use super::SchedulerService;
use super::leader_streams::StreamRegistration;
use crate::limits::{DRAINED_REQUESTS_MAX, TIMESTAMP_REQUESTS_BATCHED_MAX};

/// Answers each request with the number of timestamps it asks for, in order.
pub(super) fn timestamps(
    service: SchedulerService,
    requests: Streaming<TsoRequest>,
    decodes_boundaries: bool,
) -> BoxStream<TsoResponse> {
    let incoming = RequestStream::new(requests, service.shutdown.clone());
    let state = (service, incoming, VecDeque::new(), decodes_boundaries);
    Box::pin(stream::try_unfold(state, |state| async move {
        let (service, mut incoming, mut responses, mut must_note) = state;
        if responses.is_empty()
            && let Some(request) = incoming.next().await?
        {
            // Not before its first request: a raw client opens this stream too.
            if must_note {
                service.check(&request.header)?;
                must_note = !service.note_decoding_client().await.map_err(ends_stream)?;
            }
            answer(&service, request, &mut incoming, &mut responses).await?;
        }
        Ok(responses.pop_front().map(|it| (it, (service, incoming, responses, must_note))))
    }))
}

/// Answers requests one after another, in order.
pub(super) fn answers<Q, A, F>(
    service: SchedulerService,
    requests: Streaming<Q>,
    answer: impl Fn(SchedulerService, Q) -> F + Send + 'static,
) -> BoxStream<A>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    let incoming = RequestStream::new(requests, service.shutdown.clone());
    let state = (service, incoming, answer);
    Box::pin(stream::try_unfold(state, |(service, mut incoming, answer)| async move {
        let Some(request) = incoming.next().await? else {
            return Ok(None);
        };
        let response = answer(service.clone(), request).await?;
        Ok(Some((response, (service, incoming, answer))))
    }))
}

/// Answers a request for timestamps. If that has to wait for the other members, the requests that
/// have arrived behind it share the wait, and are answered too.
async fn answer(
    service: &SchedulerService,
    request: TsoRequest,
    incoming: &mut RequestStream<TsoRequest>,
    responses: &mut VecDeque<TsoResponse>,
) -> Result<(), Status> {
    service.check(&request.header)?;
    let count = request.count;
    let began = SystemClock.now();
    let mut respond = |count, last| {
        service.scheduler.counters().timestamp_requests.record_duration(SystemClock.now() - began);
        let timestamp = Some(timestamp_to_wire(last));
        responses.push_back(TsoResponse { header: service.header(), count, timestamp });
    };
    let at_once = service.scheduler.try_timestamps(count).map_err(|it| ends_stream(it.into()))?;
    if let Some(last) = at_once {
        respond(count, last);
        return Ok(());
    }
    let mut counts = vec![count];
    let mut total = count;
    while counts.len() < TIMESTAMP_REQUESTS_BATCHED_MAX
        && let Some(next) = incoming.next_ready_if(|next| {
            (1..=TIMESTAMPS_MAX - total).contains(&next.count)
                && service.check(&next.header).is_ok()
        })
    {
        counts.push(next.count);
        total += next.count;
    }
    let allocated = service.scheduler.timestamps(total).await;
    if matches!(allocated, Err(Error::LeadershipLost(_))) {
        // The client asks for the leader next. If this member still named itself, a second stream
        // would fail, and client-go doubles its pause each time.
        let _ = timeout(LEADERSHIP_TRANSFER_MAX, incoming.shutdown.requested()).await;
    }
    let last = allocated.map_err(ends_stream)?;
    for count in counts {
        total -= count;
        respond(count, Timestamp(last.0 - u64::from(total)));
    }
    Ok(())
}

/// Splits a timestamp into its physical and logical part.
pub(super) fn timestamp_to_wire(timestamp: Timestamp) -> WireTimestamp {
    WireTimestamp {
        // 46 and 18 bits.
        physical: timestamp.physical_ms() as i64,
        logical: timestamp.logical() as i64,
        suffix_bits: 0,
    }
}

/// Any failure ends the stream: clients would read a response without a timestamp as a valid one.
pub(super) fn ends_stream(error: Error) -> Status {
    match error {
        Error::Rejected(RequestError::TimestampsExhausted) => {
            Status::resource_exhausted(error.to_string())
        }
        Error::Rejected(refusal) => Status::invalid_argument(refusal.to_string()),
        Error::LeadershipLost(lost) => Status::unavailable(lost.to_string()),
    }
}

/// Processes region heartbeats and sends instructions to their leaders. A refused heartbeat is
/// answered with its error.
pub(super) fn reports(
    service: SchedulerService,
    requests: Streaming<RegionHeartbeatRequest>,
) -> BoxStream<RegionHeartbeatResponse> {
    let incoming = RequestStream::new(requests, service.shutdown.clone());
    let registration = service.leader_streams.register();
    let state = (service, incoming, registration);
    Box::pin(stream::try_unfold(state, |(service, mut incoming, mut registration)| async move {
        loop {
            let response = tokio::select! {
                biased;
                // Checked first, because heartbeats may arrive without a pause.
                instruction = registration.next_instruction() => {
                    Some(instruction_to_response(&service, &instruction))
                }
                request = incoming.next() => match request? {
                    Some(request) => handle_report(&service, &registration, request)?,
                    None => return Ok(None),
                },
            };
            if let Some(response) = response {
                return Ok(Some((response, (service, incoming, registration))));
            }
        }
    }))
}

/// Processes one heartbeat. Returns the refusal, if any.
fn handle_report(
    service: &SchedulerService,
    registration: &StreamRegistration,
    request: RegionHeartbeatRequest,
) -> Result<Option<RegionHeartbeatResponse>, Status> {
    service.check(&request.header)?;
    let report = wire::heartbeat_from_wire(&request).map_err(RequestError::from);
    let handled = report.and_then(|report| registration.on_heartbeat(report));
    if handled.is_ok() {
        return Ok(None);
    }
    let (header, _) = service.respond(handled)?;
    Ok(Some(RegionHeartbeatResponse {
        header,
        region_id: request.region.map_or(0, |region| region.id),
        target_peer: request.leader,
        ..RegionHeartbeatResponse::default()
    }))
}

fn instruction_to_response(
    service: &SchedulerService,
    instruction: &Instruction,
) -> RegionHeartbeatResponse {
    RegionHeartbeatResponse { header: service.header(), ..wire::instruction_to_wire(instruction) }
}

/// Requests of a stream, until the client or a shutdown ends it.
struct RequestStream<T> {
    requests: Streaming<T>,
    shutdown: Shutdown,
    /// Requests that are still accepted after a shutdown was requested.
    left: usize,
    /// Result of [`Self::next`] that was looked at, and not taken.
    peeked: Option<Result<Option<T>, Status>>,
}

impl<T> RequestStream<T> {
    fn new(requests: Streaming<T>, shutdown: Shutdown) -> Self {
        Self { requests, shutdown, left: DRAINED_REQUESTS_MAX, peeked: None }
    }

    /// Next request, if it has arrived and is wanted.
    fn next_ready_if(&mut self, is_wanted: impl FnOnce(&T) -> bool) -> Option<T> {
        match self.next().now_or_never()? {
            Ok(Some(request)) if is_wanted(&request) => Some(request),
            other => {
                self.peeked = Some(other);
                None
            }
        }
    }

    /// Next request; `None` when the client has ended the stream.
    async fn next(&mut self) -> Result<Option<T>, Status> {
        if let Some(peeked) = self.peeked.take() {
            return peeked;
        }
        let is_over = self.shutdown.is_requested() && self.left == 0;
        if is_over {
            return Err(not_leader());
        }
        tokio::select! {
            biased;
            request = self.requests.message() => {
                if self.shutdown.is_requested() {
                    self.left -= 1;
                }
                // A disconnected client ends its stream with an error, which is routine.
                request
            }
            () = self.shutdown.requested() => Err(not_leader()),
        }
    }
}

/// Status that ends a stream when the client should look for another member.
pub(super) fn not_leader() -> Status {
    Status::unavailable("not leader: this scheduler member stops, or another one leads")
}
