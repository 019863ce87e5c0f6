//! Batch stream: many commands per message.
//!
//! ```text
//!  call ─▶ queue ─▶ BatchSender ─▶ message ─────▶ store
//!            ▲           │ moves to                 │
//!            │           ▼                          │
//!         expire      pending ◀── by id ── message ─┘ ─▶ caller
//! ```
//!
//! There is no batching delay: a message takes the commands that were queued while the previous
//! message was being written. That is one command with a single caller and dozens with hundreds of
//! callers, and the server handles each message at once.
//!
//! If the stream breaks, commands in `pending` may have been executed and fail as lost; queued
//! commands were not sent. The next command reopens the stream.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::stream::Stream;
use futures_util::{FutureExt, select_biased};
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, IgnorePoison, Moment};
use kiva_net::Http2Channel;
use kiva_proto::tikvpb::batch_commands_request::Request as Frame;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Request;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Response;
use kiva_proto::tikvpb::tikv_client::TikvClient;
use kiva_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tokio::sync::Notify;
use tonic::Streaming;

use super::transfer::{CallDeadline, SAMPLE_INTERVAL, TransferMonitor, TransferSample};
use super::{call_error, describe};
use crate::limits::{BATCH_COMMANDS_MAX, BATCH_IN_FLIGHT_MAX, BATCH_MESSAGE_SIZE};
use crate::rpc::{CallError, Spawn};
use crate::wire::malformed;

/// Description of the response to a command that the store does not know.
pub(super) const EMPTY_RESPONSE: &str = "an empty response";

/// Interval of the timeout check. One timer serves all commands, because a timer per command would
/// cost as much as sending it.
const EXPIRY_INTERVAL: Duration = SAMPLE_INTERVAL;
/// Method name for error messages.
const NAME: &str = "BatchCommands";

/// Handle to a batch stream. The stream ends when the handle is dropped.
pub(crate) struct BatchStream {
    shared: Arc<Shared>,
}

/// State shared by the callers, the sender and the receiver.
struct Shared {
    /// Plain mutex, held for a push or a pop.
    state: Mutex<State>,
    /// Wakes [`run`] when a command is queued, or when the handle is dropped.
    has_commands: Notify,
    transfers: Arc<TransferMonitor>,
}

/// Invariants:
/// - An id is in `pending` or its command in `queue`, never both.
/// - `pending` has at most [`BATCH_IN_FLIGHT_MAX`] ids, and `queue` as many commands.
/// - Only the [`BatchSender`] of the current `generation` takes commands from `queue`.
#[derive(Default)]
struct State {
    queue: VecDeque<QueuedCommand>,
    pending: BTreeMap<u64, PendingCommand>,
    next_id: u64,
    /// Incremented when a stream breaks.
    generation: u64,
    /// Waker of the sender while the queue is empty.
    idle_sender: Option<Waker>,
    is_closed: bool,
    /// Sample of the last timeout check.
    sample: TransferSample,
}

struct QueuedCommand {
    request: Request,
    /// Encoded size in bytes.
    size: usize,
    waiting: PendingCommand,
}

struct PendingCommand {
    answer: oneshot::Sender<Result<Response, CallError>>,
    deadline: CallDeadline,
}

impl Drop for BatchStream {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        state.is_closed = true;
        let sender = state.idle_sender.take();
        drop(state);
        self.shared.has_commands.notify_one();
        if let Some(sender) = sender {
            sender.wake();
        }
    }
}

impl BatchStream {
    /// Creates a stream over a connection. It opens with the first command.
    pub(super) fn open(
        client: TikvClient<Http2Channel>,
        transfers: Arc<TransferMonitor>,
        clock: Arc<dyn Clock>,
        spawn: &dyn Spawn,
    ) -> Self {
        let shared =
            Arc::new(Shared { state: Mutex::default(), has_commands: Notify::new(), transfers });
        spawn.spawn(Box::pin(run(shared.clone(), client, clock)));
        Self { shared }
    }

    /// Queues a command of `size` bytes. The future resolves with the response, or with an error
    /// soon after `timeout` without progress.
    pub(crate) fn call(
        &self,
        request: Request,
        size: usize,
        timeout: Duration,
    ) -> impl Future<Output = Result<Response, CallError>> + Send + 'static {
        let (answer, receiver) = oneshot::channel();
        let deadline = self.shared.transfers.begin_call(size, timeout);
        let mut state = self.shared.state();
        let is_full = state.queue.len() >= BATCH_IN_FLIGHT_MAX;
        if !is_full {
            let waiting = PendingCommand { answer, deadline };
            state.queue.push_back(QueuedCommand { request, size, waiting });
        }
        let sender = state.idle_sender.take();
        let is_first = state.queue.len() == 1;
        drop(state);
        match sender {
            Some(sender) => sender.wake(),
            None if is_first => self.shared.has_commands.notify_one(),
            None => {}
        }
        async move {
            if is_full {
                let reason = format!("queue full: {BATCH_IN_FLIGHT_MAX} commands");
                return Err(CallError::Unsent(reason));
            }
            // The task drops its senders only if the runtime shuts down.
            let stopped = || CallError::Lost("the client is closing".into());
            receiver.await.unwrap_or_else(|_| Err(stopped()))
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    /// Passes responses to their callers.
    fn dispatch(&self, message: BatchCommandsResponse) {
        self.transfers.on_answer();
        let mut state = self.state();
        for (id, response) in message.request_ids.into_iter().zip(message.responses) {
            // Expired commands have already been answered.
            if let Some(waiting) = state.pending.remove(&id) {
                let response = response.cmd.ok_or(malformed(EMPTY_RESPONSE));
                let _ = waiting.answer.send(response);
            }
        }
        // The sender may have waited for capacity in `pending`.
        let sender = if state.queue.is_empty() { None } else { state.idle_sender.take() };
        drop(state);
        if let Some(sender) = sender {
            sender.wake();
        }
    }

    /// Fails the commands whose deadline has passed.
    fn expire(&self, now: Moment) {
        let sample = self.transfers.sample(now);
        let mut state = self.state();
        state.sample = sample;
        state.queue.retain_mut(|entry| {
            let is_over = entry.waiting.deadline.due(&sample) <= now;
            if is_over {
                entry.waiting.fail(CallError::Unsent("timed out in the queue".into()));
            }
            !is_over
        });
        state.pending.retain(|_, waiting| {
            let is_over = waiting.deadline.due(&sample) <= now;
            if is_over {
                waiting.fail(CallError::Lost("no answer in time".into()));
            }
            !is_over
        });
    }

    /// Ends the current stream: stops its sender and fails the commands in flight. Queued commands
    /// wait for the next stream.
    fn end_stream(&self, error: &CallError) {
        let mut state = self.state();
        state.generation += 1;
        state.idle_sender = None;
        let pending = std::mem::take(&mut state.pending);
        drop(state);
        for mut waiting in pending.into_values() {
            waiting.fail(error.clone());
        }
    }

    /// Fails all queued commands because the stream cannot be opened.
    fn fail_queued(&self, error: &CallError) {
        let error = match error {
            // Queued commands were not sent, so their outcome is certain.
            CallError::Lost(reason) => &CallError::Unsent(reason.clone()),
            error => error,
        };
        let queue = std::mem::take(&mut self.state().queue);
        for mut entry in queue {
            entry.waiting.fail(error.clone());
        }
    }

    fn is_closed(&self) -> bool {
        self.state().is_closed
    }
}

impl PendingCommand {
    fn fail(&mut self, error: CallError) {
        let (closed, _) = oneshot::channel();
        let answer = std::mem::replace(&mut self.answer, closed);
        let _ = answer.send(Err(error));
    }
}

/// Opens a stream whenever commands are queued, until the handle is dropped.
async fn run(shared: Arc<Shared>, mut client: TikvClient<Http2Channel>, clock: Arc<dyn Clock>) {
    let mut driver = StreamDriver { timer: clock.sleep(EXPIRY_INTERVAL), clock, shared };
    let shared = driver.shared.clone();
    while !shared.is_closed() {
        if shared.state().queue.is_empty() {
            shared.has_commands.notified().await;
            continue;
        }
        let sender = BatchSender {
            shared: shared.clone(),
            generation: shared.state().generation,
            clock: driver.clock.clone(),
        };
        match driver.until(client.batch_commands(sender)).await {
            Ok(response) => {
                let error = driver.receive(response.into_inner()).await;
                shared.end_stream(&error);
            }
            Err(status) => {
                let error = call_error(&status, NAME);
                shared.end_stream(&error);
                shared.fail_queued(&error);
            }
        }
    }
}

/// Drives the receiver of a stream and the periodic timeout check.
struct StreamDriver {
    shared: Arc<Shared>,
    clock: Arc<dyn Clock>,
    timer: BoxFuture<'static, ()>,
}

impl StreamDriver {
    /// Passes on the responses until the stream ends. Returns the reason.
    async fn receive(&mut self, mut incoming: Streaming<BatchCommandsResponse>) -> CallError {
        loop {
            match self.until(incoming.message()).await {
                Ok(Some(message)) => self.shared.dispatch(message),
                Ok(None) => return CallError::Lost("the store has closed the stream".into()),
                // The stream was open, so the store may have executed its messages.
                Err(status) => return CallError::Lost(describe(&status)),
            }
        }
    }

    /// Awaits a future and runs the timeout check meanwhile. The timer is polled first, because it
    /// is cheap and a busy stream would starve it.
    async fn until<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work.fuse());
        loop {
            select_biased! {
                () = (&mut self.timer).fuse() => {
                    self.shared.expire(self.clock.now());
                    self.timer = self.clock.sleep(EXPIRY_INTERVAL);
                }
                output = work => return output,
            }
        }
    }
}

/// Sender of a stream: each message takes the queued commands.
struct BatchSender {
    shared: Arc<Shared>,
    generation: u64,
    clock: Arc<dyn Clock>,
}

impl Stream for BatchSender {
    type Item = BatchCommandsRequest;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.shared.state();
        if state.is_closed || state.generation != self.generation {
            return Poll::Ready(None);
        }
        let capacity = BATCH_IN_FLIGHT_MAX.saturating_sub(state.pending.len());
        let count = state.queue.len().min(BATCH_COMMANDS_MAX).min(capacity);
        if count == 0 {
            state.idle_sender = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let now = self.clock.now();
        let mut message = BatchCommandsRequest {
            requests: Vec::with_capacity(count),
            request_ids: Vec::with_capacity(count),
        };
        let mut left = BATCH_MESSAGE_SIZE;
        for _ in 0..count {
            let Some(QueuedCommand { request, size, mut waiting }) = state.queue.pop_front() else {
                break;
            };
            if waiting.deadline.due(&state.sample) <= now {
                waiting.fail(CallError::Unsent("timed out in the queue".into()));
                continue;
            }
            let id = state.next_id;
            state.next_id += 1;
            state.pending.insert(id, waiting);
            message.request_ids.push(id);
            message.requests.push(Frame { cmd: Some(request) });
            left = left.saturating_sub(size);
            if left == 0 {
                break;
            }
        }
        Poll::Ready(Some(message))
    }
}
