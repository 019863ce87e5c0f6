//! `BatchCommands`: many commands on one stream, answered in any order and grouping.
//!
//! A unary call costs the server many times as much as a message on an open stream, so this is the
//! fast path. The commands of a frame run concurrently with those of earlier frames. All responses
//! that are complete at the time of a poll leave in one frame: they are batched under load, and
//! sent without delay otherwise.
//!
//! ```text
//!  client ──▶ CommandStream: runs the commands in its own task ──▶ two frames ──▶ client
//! ```
//!
//! Incoming frames are decoded by [`frames`](super::frames).
//!
//! A client that reads no responses is not read from either, but its running commands continue:
//! other clients may wait for their keys. So the commands run in a separate task, and not in the
//! one that sends the responses.

use std::collections::VecDeque;
use std::future::ready;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http;
use bytes::Bytes;
use futures_channel::{mpsc, oneshot};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered, Stream};
use futures_util::{FutureExt, StreamExt};
use kiva_api::admission::AdmissionClass;
use kiva_api::commands::MemoryClass;
use kiva_base::{Moment, RegionError};
use kiva_kv::Error;
use kiva_kv::limits::{LOCK_WAIT_MAX, SHORT_BATCH_MAX};
use kiva_proto::kvrpcpb::HealthFeedback;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Command;
use kiva_proto::tikvpb::batch_commands_response::Response;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use kiva_proto::tikvpb::{BatchCommandsEmptyResponse, BatchCommandsResponse};
use kiva_server_rpc::access::Caller;
use kiva_server_rpc::grpc::is_gzip;
use kiva_server_rpc::grpc_message;
use kiva_server_rpc::limits::{LARGE_MESSAGE_SIZE_MIN, RESPONSE_SIZE_MAX};
use kiva_server_rpc::memory::call::CallMemory;
use kiva_server_rpc::memory::connection::{ConnectionMemory, HeldMemory};
use kiva_server_rpc::memory::response;
use kiva_server_rpc::runtime::{TaskGuard, spawn_guarded};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::client::ClientKind;
use super::errors::{refusal, response_from_status, to_response};
use super::frames::{
    CommandFrame, CommandMemory, ReadCommands, Reservation, carries_values, frames,
};
use super::{Methods, permissions};
use crate::limits::{BATCH_FRAME_SIZE, BATCH_RUNNING_MAX, HEALTH_FEEDBACK_INTERVAL};

/// Maximum overhead of a response in a frame: field key, length and request id.
const ANSWER_OVERHEAD: usize = 16;

/// Future of a command, with its request id. The reply is `None` for unsupported commands.
type Executed = BoxFuture<'static, (u64, Option<Reply>)>;
type RunningCommands = FuturesUnordered<Executed>;

/// Serves a batch stream.
pub(super) fn serve(methods: Arc<Methods>, request: http::Request<Body>) -> http::Response<Body> {
    let Some(memory) = CallMemory::of(&request).map(|call| call.connection.clone()) else {
        return Status::internal("the stream has not arrived at a port").into_http();
    };
    let is_gzip = is_gzip(request.headers());
    let caller = request.extensions().get().cloned();
    let commands = request.into_body();
    let mut shutdown = methods.shutdown.clone();
    let shutdown_requested = async move { shutdown.requested().await };
    // One frame is being sent while the next one waits.
    let (client, answers) = mpsc::channel(1);
    let (fault, fault_receiver) = oneshot::channel();
    let batch = CommandStream {
        frames: Some(frames(commands, is_gzip, memory.clone())),
        methods,
        memory,
        caller,
        reserved: Vec::new(),
        shutdown_requested: Box::pin(shutdown_requested),
        commands: RunningCommands::new(),
        short_reads: RunningCommands::new(),
        pause: None,
        early_writes: RunningCommands::new(),
        early_responses: Vec::new(),
        answers: VecDeque::new(),
        size: 0,
        client,
        last_feedback: None,
        fault: Some(fault),
    };
    let answers = ResponseFrames { frames: answers, _batch: spawn_guarded(batch) };
    let status = fault_receiver.map(|fault| fault.unwrap_or(Status::ok("")));
    grpc_message::response(answers, status).map(Body::new)
}

/// Frames of responses. Dropping them aborts the running commands.
struct ResponseFrames {
    frames: mpsc::Receiver<Bytes>,
    _batch: TaskGuard,
}

impl Stream for ResponseFrames {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.frames.poll_next_unpin(context)
    }
}

/// Commands of one stream. Ready when all are answered and no more will arrive.
struct CommandStream {
    methods: Arc<Methods>,
    memory: Arc<ConnectionMemory>,
    /// Sender of the commands, if users apply to it.
    caller: Option<Caller>,
    /// Incoming commands; `None` once the client has ended them, or no more are accepted.
    frames: Option<BoxStream<'static, Result<ReadCommands, Status>>>,
    /// Memory of commands that have not started.
    reserved: Vec<Reservation>,
    shutdown_requested: BoxFuture<'static, ()>,
    /// Commands that run whether or not the client reads: they may hold latches for which others
    /// wait, or the results of long reads, which have to count for this connection.
    commands: RunningCommands,
    /// Reads that take no memory until they are polled. They pause while too many responses are
    /// pending, because their results may be large.
    short_reads: RunningCommands,
    /// Wait of these reads for the connection to fall below its share of memory.
    pause: Option<BoxFuture<'static, ()>>,
    /// Writes of an incomplete frame, with their positions instead of request ids, and the
    /// responses of those that have completed.
    early_writes: RunningCommands,
    early_responses: Vec<BatchResponse>,
    /// Completed responses that have not been sent.
    answers: VecDeque<BatchResponse>,
    /// Size of `answers` in bytes.
    size: usize,
    client: mpsc::Sender<Bytes>,
    /// Time of the last health feedback to this client.
    last_feedback: Option<Moment>,
    /// Receives the error that ends the stream, for its gRPC status.
    fault: Option<oneshot::Sender<Status>>,
}

struct BatchResponse {
    id: u64,
    response: Response,
    size: usize,
    /// Memory reservation of a large response.
    reservation: Option<HeldMemory>,
}

impl Future for CommandStream {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let batch = &mut *self;
        if batch.frames.is_some() && batch.shutdown_requested.as_mut().poll(context).is_ready() {
            batch.frames = None;
        }
        loop {
            batch.take_requests(context);
            let mut was_full = batch.is_full();
            batch.poll_commands(context);
            was_full |= batch.is_full();
            batch.send(context);
            // A paused read has registered no waker, so it is polled again once there is space.
            if !was_full || batch.is_full() {
                break;
            }
        }
        let running = [&batch.commands, &batch.short_reads, &batch.early_writes];
        let is_idle = running.iter().all(|running| running.is_empty()) && batch.answers.is_empty();
        if batch.frames.is_none() && is_idle { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl CommandStream {
    /// True when the client must read responses before further requests are accepted.
    fn is_full(&self) -> bool {
        let count = self.commands.len()
            + self.short_reads.len()
            + self.early_writes.len()
            + self.answers.len();
        count >= BATCH_RUNNING_MAX || self.size >= BATCH_FRAME_SIZE
    }

    /// Starts arrived commands up to the limit; beyond it the client waits.
    fn take_requests(&mut self, context: &mut Context<'_>) {
        while !self.is_full()
            && let Some(frames) = &mut self.frames
        {
            match frames.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(ReadCommands::Frame(frame)))) => self.start(frame),
                Poll::Ready(Some(Ok(ReadCommands::Early(position, command, memory)))) => {
                    self.early_writes.push(self.execute_within(&memory, position, command.cmd));
                    self.reserved.extend(memory.reserved);
                    // The reader may wait for its memory.
                    self.poll_early_writes(context);
                }
                // Running commands have been proposed, and are still answered.
                Poll::Ready(Some(Err(fault))) => {
                    let _ = self.fault.take().map(|client| client.send(fault));
                    self.frames = None;
                }
                Poll::Ready(None) => self.frames = None,
                Poll::Pending => return,
            }
        }
    }

    fn start(&mut self, CommandFrame { commands, memory, refused, ids }: CommandFrame) {
        for mut answer in take(&mut self.early_responses) {
            answer.id = ids[answer.id as usize];
            self.answer(answer);
        }
        for running in take(&mut self.early_writes) {
            let ids = ids.clone();
            let with_id = running.map(move |(position, reply)| (ids[position as usize], reply));
            self.commands.push(Box::pin(with_id));
        }
        for (id, request, error) in refused {
            match request.cmd.as_ref().and_then(|command| refuse(command, error)) {
                Some(reply) => self.finish((id, Some(reply))),
                None => self.commands.push(self.execute(id, request.cmd)),
            }
        }
        for (id, request) in commands.request_ids.into_iter().zip(commands.requests) {
            let running = match &request.cmd {
                Some(command) if read_class(command) == Some(AdmissionClass::PointRead) => {
                    &self.short_reads
                }
                _ => &self.commands,
            };
            running.push(self.execute_within(&memory, id, request.cmd));
        }
        self.reserved.extend(memory.reserved);
    }

    /// Starts a command that keeps the memory of its frame, unless it is short and small.
    fn execute_within(
        &self,
        memory: &CommandMemory,
        id: u64,
        command: Option<Command>,
    ) -> Executed {
        let is_long = |it| carries_values(it) || read_class(it) == Some(AdmissionClass::LongRead);
        if memory.reserved.is_empty()
            || !(memory.has_many_fields || command.as_ref().is_some_and(is_long))
        {
            return self.execute(id, command);
        }
        let reserved = memory.reserved.clone();
        Box::pin(self.execute(id, command).inspect(move |_| drop(reserved)))
    }

    fn execute(&self, id: u64, command: Option<Command>) -> Executed {
        execute(&self.methods, self.caller.as_ref(), id, command)
    }

    /// Polls all running commands.
    fn poll_commands(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(completed)) = self.commands.poll_next_unpin(context) {
            self.finish(completed);
        }
        while self.size < BATCH_FRAME_SIZE
            && self.has_share_left(context)
            && let Poll::Ready(Some((id, cmd))) = self.short_reads.poll_next_unpin(context)
        {
            let answer = self.measure_short_read(id, cmd);
            self.answer(answer);
        }
        self.poll_early_writes(context);
        // The commands have reserved memory of their own by now.
        self.reserved.clear();
    }

    fn poll_early_writes(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(completed)) = self.early_writes.poll_next_unpin(context) {
            let answer = self.measure(completed);
            self.early_responses.push(answer);
        }
    }

    /// True if the connection may have more responses to short reads. Otherwise the task is woken
    /// when it may.
    fn has_share_left(&mut self, context: &mut Context<'_>) -> bool {
        const CLASS: AdmissionClass = AdmissionClass::PointRead;
        if self.memory.is_at_share(CLASS) {
            let below_share = || self.memory.clone().below_share(CLASS).boxed();
            if self.pause.get_or_insert_with(below_share).as_mut().poll(context).is_pending() {
                return false;
            }
        }
        self.pause = None;
        true
    }

    fn finish(&mut self, completed: (u64, Option<Reply>)) {
        let answer = self.measure(completed);
        self.answer(answer);
    }

    fn answer(&mut self, answer: BatchResponse) {
        self.size += answer.size;
        self.answers.push_back(answer);
    }

    /// Counts the response to a read that has waited for its turn, and so needs no refusal.
    fn measure_short_read(&self, id: u64, cmd: Option<Reply>) -> BatchResponse {
        let response = Response { cmd };
        let size = response.encoded_len();
        let reservation = (size >= LARGE_MESSAGE_SIZE_MIN)
            .then(|| self.memory.track_response(AdmissionClass::PointRead, size));
        BatchResponse { id, response, size, reservation }
    }

    /// Reserves memory for a response, or replaces it by an error if there is none.
    fn measure(&self, (id, cmd): (u64, Option<Reply>)) -> BatchResponse {
        let response = Response { cmd };
        let size = response.encoded_len();
        let Some(reply) = response.cmd.as_ref().filter(|_| size >= LARGE_MESSAGE_SIZE_MIN) else {
            return BatchResponse { id, response, size, reservation: None };
        };
        let reserved = if size > RESPONSE_SIZE_MAX {
            Err(RegionError::ResponseTooLarge { limit: RESPONSE_SIZE_MAX as u64 })
        } else if let Some(class) = reply_class(reply) {
            self.memory.reserve_read(class, size)
        } else {
            self.memory.reserve_response(AdmissionClass::PointRead, size)
        };
        match reserved {
            Ok(held) => BatchResponse { id, response, size, reservation: Some(held) },
            Err(error) => self.measure((id, replace(reply, error))),
        }
    }

    /// Sends completed responses, as fast as the client reads.
    fn send(&mut self, context: &mut Context<'_>) {
        while !self.answers.is_empty()
            && let Poll::Ready(Ok(())) = self.client.poll_ready(context)
        {
            let frame = self.frame();
            // If the client has disconnected, this task is aborted as well.
            let _ = self.client.start_send(frame);
        }
    }

    /// Encodes the next frame, within the size limit of clients.
    fn frame(&mut self) -> Bytes {
        let mut frame = BatchCommandsResponse::default();
        frame.request_ids.reserve(self.answers.len());
        frame.responses.reserve(self.answers.len());
        let mut reservations = Vec::new();
        let mut size = 0;
        while size < BATCH_FRAME_SIZE
            && let Some(answer) = self.answers.pop_front()
        {
            size += answer.size;
            frame.request_ids.push(answer.id);
            frame.responses.push(answer.response);
            reservations.extend(answer.reservation);
        }
        self.size -= size;
        let small = size - reservations.iter().map(HeldMemory::size).sum::<usize>();
        if small >= LARGE_MESSAGE_SIZE_MIN {
            reservations.push(self.memory.track_response(AdmissionClass::PointRead, small));
        }
        frame.health_feedback = self.health_feedback(&frame.responses);
        let overhead = frame.responses.len() * ANSWER_OVERHEAD;
        let framed = grpc_message::framed(&frame, size + overhead);
        if reservations.is_empty() { framed } else { response::hold(framed, reservations) }
    }

    /// Health feedback for a frame with these responses, the only place where clients look for it.
    /// It is added at intervals, and after a request for it.
    fn health_feedback(&mut self, answers: &[Response]) -> Option<HealthFeedback> {
        let requested = answers.iter().find_map(|answer| match &answer.cmd {
            Some(Reply::GetHealthFeedback(reply)) => reply.health_feedback,
            _ => None,
        });
        let now = self.methods.executor.clock().now();
        let is_due = self
            .last_feedback
            .is_none_or(|last_feedback| now.since(last_feedback) >= HEALTH_FEEDBACK_INTERVAL);
        let feedback = requested.or_else(|| is_due.then(|| self.methods.health.feedback()));
        if feedback.is_some() {
            self.last_feedback = Some(now);
        }
        feedback
    }
}

/// Returns the admission class of a command that changes nothing and holds no latches.
fn read_class(command: &Command) -> Option<AdmissionClass> {
    let keys = match command {
        Command::BatchGet(request) => request.keys.len(),
        Command::BufferBatchGet(request) => request.keys.len(),
        Command::RawBatchGet(request) => request.keys.len(),
        _ => return command_class(command).read_class(),
    };
    Some(if keys <= SHORT_BATCH_MAX { AdmissionClass::PointRead } else { AdmissionClass::LongRead })
}

macro_rules! commands {
    ($($name:ident: $access:ident, $memory:ident $(, batch $command:ident)?
        => $method:ident($request:ty) -> $response:ty;)*) => {
        /// Returns the memory class of a command.
        fn command_class(command: &Command) -> MemoryClass {
            match command {
                $($(Command::$command(_) => MemoryClass::$memory,)?)*
                _ => MemoryClass::Other,
            }
        }

        /// Returns the admission class of the response to a read.
        fn reply_class(reply: &Reply) -> Option<AdmissionClass> {
            match reply {
                $($(Reply::$command(_) => MemoryClass::$memory.read_class(),)?)*
                _ => None,
            }
        }

        /// Starts a command. Each kind has a boxed future of its own size: a common type would be
        /// as large as the largest, and most commands are small.
        fn execute(
            methods: &Arc<Methods>,
            caller: Option<&Caller>,
            id: u64,
            command: Option<Command>,
        ) -> Executed {
            match command {
                $($(Some(Command::$command(request)) => {
                    if let Err(status) = methods.check_cluster(&request.context) {
                        let refusal = response_from_status(status);
                        return Box::pin(ready((id, Some(Reply::$command(refusal)))));
                    }
                    let client = methods.client(&request.context).on_batch_stream();
                    if let Err(reason) = permissions::check(caller, &request) {
                        let refusal = refusal(client, reason).unwrap_or_else(response_from_status);
                        return Box::pin(ready((id, Some(Reply::$command(refusal)))));
                    }
                    let answered = methods.clone().$method(request);
                    Box::pin(answered.map(move |result| {
                        let response =
                            to_response(client, result).unwrap_or_else(response_from_status);
                        (id, Some(Reply::$command(response)))
                    }))
                })?)*
                Some(Command::Empty(request)) => {
                    let reply = BatchCommandsEmptyResponse { test_id: request.test_id };
                    let answered = ready((id, Some(Reply::Empty(reply))));
                    if request.delay_time == 0 {
                        return Box::pin(answered);
                    }
                    // A client that measures its timeout.
                    let delay = Duration::from_millis(request.delay_time).min(LOCK_WAIT_MAX);
                    Box::pin(methods.executor.clock().sleep(delay).then(|()| answered))
                }
                _ => Box::pin(ready((id, None))),
            }
        }

        /// Response in place of one that is dropped. Only a read counts as not executed then.
        fn replace(reply: &Reply, error: RegionError) -> Option<Reply> {
            let is_read = reply_class(reply).is_some();
            match reply {
                $($(Reply::$command(_) => {
                    let response = if is_read {
                        to_response(ClientKind::Unknown, Err(error.into()))
                    } else {
                        Err(response::dropped_response(&error))
                    };
                    Some(Reply::$command(response.unwrap_or_else(response_from_status)))
                })?)*
                _ => None,
            }
        }

        /// Response to a skipped command, if its kind may be large.
        fn refuse(command: &Command, error: Error) -> Option<Reply> {
            match command {
                $($(Command::$command(_) => {
                    // Its context was skipped too.
                    let client = ClientKind::Unknown.on_batch_stream();
                    to_response(client, Err(error)).ok().map(Reply::$command)
                })?)*
                _ => None,
            }
        }
    };
}

kiva_api::store_commands!(commands);
