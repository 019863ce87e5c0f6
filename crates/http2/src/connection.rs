//! State of a connection in either role, without a socket or a clock.

mod receive;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::Request;
use http_body::Body;
use tonic::{ConnectError, Status};

use crate::flow_control::ConnectionWindow;
use crate::frame::{
    CONNECTION, DEFAULT_WINDOW, ErrorCode, FrameHead, NUMBER_MAX, PREFACE, kind, payload_size,
    setting,
};
use crate::hpack::HpackDecoder;
use crate::incoming::{IncomingBody, SharedStream};
use crate::limits::{OUTPUT_SIZE, SMALL_CHUNK_SIZE_MAX};
use crate::output::OutputBuffer;
use crate::send_queue::SendQueue;
use crate::settings::Http2Settings;
use crate::stream::{HandlerFuture, OpenStream, Receiving, SendStop, Sending};
use crate::wakeups::ConnectionWakeups;

/// Payload of the ping after which all requests from before a shutdown have arrived.
const SHUTDOWN_PING: [u8; payload_size::PING] = *b"shutdown";

/// Starter of the handlers of a server; `None` on a client.
pub(crate) type RequestHandler<'a, B> =
    Option<&'a dyn Fn(Request<IncomingBody>) -> HandlerFuture<B>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionRole {
    Client,
    Server,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionStage {
    Open,
    /// The server has announced its shutdown, and accepts the requests that are on their way.
    Announced,
    /// No stream above this id is processed.
    Draining(u32),
}

pub(crate) struct Http2Connection<B> {
    pub(crate) role: ConnectionRole,
    pub(crate) settings: Http2Settings,
    pub(crate) output: OutputBuffer,
    pub(crate) wakeups: Arc<ConnectionWakeups>,
    stage: ConnectionStage,
    streams: BTreeMap<u32, Box<OpenStream<B>>>,
    /// Streams that have been woken. Ids may be stale, here and in `blocked`.
    runnable: VecDeque<u32>,
    /// Streams that take turns at the socket and at the window of the connection.
    blocked: SendQueue,
    /// True if the peer has changed the windows of all streams.
    has_new_windows: bool,
    pub(crate) last_stream: u32,
    /// Highest stream that this end has reset. Up to it, late frames are no errors.
    last_reset: u32,
    error_resets: u32,
    /// Limit of the peer; `None` before its first settings.
    peer_streams_max: Option<u32>,
    pub(crate) window: ConnectionWindow,
    decoder: HpackDecoder,
    /// Start of a frame that has not arrived completely.
    partial: Vec<u8>,
    /// Unfinished header block, with its first frame. Its size is that of all frames so far.
    block: Option<(FrameHead, Vec<u8>)>,
}

/// Returns the status of a call that the server has not processed.
pub(crate) fn unsent(cause: impl Into<tonic::codegen::StdError>) -> Status {
    let cause = ConnectError(cause.into());
    let mut status = Status::unavailable(cause.to_string());
    status.set_source(Arc::new(cause));
    status
}

impl<B: Body<Data = Bytes> + Unpin> Http2Connection<B> {
    pub(crate) fn new(
        role: ConnectionRole,
        settings: Http2Settings,
        wakeups: Arc<ConnectionWakeups>,
    ) -> Self {
        // Both ends begin with their settings, a client after its preface (§3.4).
        let (preface, role_setting) = match role {
            ConnectionRole::Client => (&PREFACE[..], (setting::ENABLE_PUSH, 0)),
            ConnectionRole::Server => {
                (&[][..], (setting::MAX_CONCURRENT_STREAMS, settings.streams_max))
            }
        };
        let announced = [
            role_setting,
            (setting::INITIAL_WINDOW_SIZE, settings.initial_window),
            (setting::MAX_FRAME_SIZE, settings.frame_size_max),
            (setting::MAX_HEADER_LIST_SIZE, settings.headers_size_max),
        ];
        let mut output = OutputBuffer::new(preface);
        output.settings(&announced);
        // No setting changes the window of the connection (§6.9.2).
        output.window_update(CONNECTION, settings.connection_window - DEFAULT_WINDOW);
        Self {
            role,
            settings,
            output,
            wakeups,
            stage: ConnectionStage::Open,
            streams: BTreeMap::new(),
            runnable: VecDeque::new(),
            blocked: SendQueue::default(),
            has_new_windows: false,
            last_stream: 0,
            last_reset: 0,
            error_resets: 0,
            peer_streams_max: None,
            window: ConnectionWindow::new(settings),
            decoder: HpackDecoder::new(),
            partial: Vec::new(),
            block: None,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }

    /// Returns true while a stream is open, or the first settings of the peer are missing.
    pub(crate) fn awaits_peer(&self) -> bool {
        !self.is_idle() || self.peer_streams_max.is_none()
    }

    /// Returns true if there will be no further streams.
    pub(crate) fn is_draining(&self) -> bool {
        // Ids are never reused, so a connection that has had the last one must be replaced
        // (§5.1.1).
        matches!(self.stage, ConnectionStage::Draining(_)) || self.last_stream == NUMBER_MAX
    }

    /// Returns true if the last run has left woken streams.
    pub(crate) fn is_behind(&self) -> bool {
        !self.runnable.is_empty()
    }

    /// Returns true if a run would make progress without a wakeup.
    pub(crate) fn can_run(&self) -> bool {
        self.is_behind() || (self.blocked.len() > 0 && self.output.room() > 0)
    }

    /// Returns true if a client may open another stream now.
    pub(crate) fn can_open(&self) -> bool {
        // A client may begin before the server's settings (§3.4). But the kernel also accepts bytes
        // for a process that starts or hangs, and the outcome of those calls would be unknown.
        self.peer_streams_max.is_some_and(|max| self.streams.len() < max as usize)
            // Headers are not subject to flow control (§6.9), and must not pile up.
            && self.output.size() < OUTPUT_SIZE
            && !self.is_draining()
    }

    /// Opens a stream of a client.
    pub(crate) fn open(&mut self, authority: &str, request: Request<B>, shared: Arc<SharedStream>) {
        // The ids of a client are odd, and ascend (§5.1.1).
        let id = (self.last_stream + 1) | 1;
        let pseudo_fields = [
            (":method", request.method().as_str()),
            (":scheme", "http"),
            (":path", request.uri().path_and_query().map_or("/", |it| it.as_str())),
            (":authority", authority),
        ];
        self.output.headers(id, &pseudo_fields, request.headers(), false);
        let body = Sending::Body(request.into_body());
        self.insert(id, OpenStream::new(shared, body, Receiving::Response, &self.window));
    }

    fn insert(&mut self, id: u32, stream: Box<OpenStream<B>>) {
        self.last_stream = id;
        stream.shared.id.store(id, Ordering::Relaxed);
        self.streams.insert(id, stream);
        self.runnable.push_back(id);
    }

    /// Begins the graceful shutdown of a server.
    pub(crate) fn shut_down(&mut self) {
        if self.stage == ConnectionStage::Open {
            self.stage = ConnectionStage::Announced;
            // Naming the last stream now would refuse the requests that are on their way. This
            // frame only stops new ones, and a second follows the answer to the ping (§6.8).
            self.output.go_away(NUMBER_MAX, ErrorCode::NoError);
            self.output.ping(SHUTDOWN_PING);
        }
    }

    /// Tells the peer why the connection ends.
    pub(crate) fn go_away(&mut self, code: ErrorCode) {
        let last = match (self.role, self.stage) {
            // The id is that of a stream which the peer has opened, and a server opens none.
            (ConnectionRole::Client, _) => 0,
            // It must not grow: the client may have repeated the later calls elsewhere (§6.8).
            (_, ConnectionStage::Draining(last)) => last,
            _ => self.last_stream,
        };
        self.stage = ConnectionStage::Draining(last);
        self.output.go_away(last, code);
    }

    /// Ends all streams above an id.
    pub(crate) fn fail_above(&mut self, id: u32, error: &Status) {
        for stream in self.streams.split_off(&(id + 1)).values() {
            stream.shared.fail(error.clone());
        }
    }

    /// Runs each stream that can make progress once, for as long as `may_continue`.
    pub(crate) fn run(&mut self, may_continue: impl Fn() -> bool) {
        if std::mem::take(&mut self.has_new_windows) {
            // Settings can open the window of a stream without any `WINDOW_UPDATE` (§6.9.2).
            for stream in self.streams.values().filter(|stream| !stream.chunk.is_empty()) {
                stream.shared.schedule();
            }
        }
        // The ids of reset streams leave the queue at their turn, which never comes while the peer
        // keeps its window shut.
        if self.blocked.len() > 2 * self.streams.len() {
            self.blocked.retain(|id| self.streams.contains_key(id));
        }
        // Those that have waited come first, or newly woken streams could take all room for ever.
        while self.output.room() > 0
            && let Some(id) = self.blocked.pop()
        {
            self.streams.entry(id).and_modify(|stream| stream.is_blocked = false);
            self.run_stream(id);
        }
        // At least one, whatever the blocked streams have taken.
        while let Some(id) = self.runnable.pop_front() {
            self.run_stream(id);
            if !may_continue() {
                break;
            }
        }
        if self.window.update(&self.wakeups.window, self.streams.len(), &mut self.output) {
            // A stream that has read more than its new window would otherwise wait for ever.
            for (&id, stream) in &mut self.streams {
                stream.update_window(id, &mut self.window, &mut self.output);
            }
        }
    }

    /// Resets the streams that have been [stalled](OpenStream::check_stall) for `checks_max` calls
    /// of this function. Returns their number.
    pub(crate) fn reset_stalled(&mut self, progress_min: u64, checks_max: u32) -> usize {
        let mut stalled = Vec::new();
        for (&id, stream) in &mut self.streams {
            if stream.check_stall(progress_min, &self.output) >= checks_max {
                stalled.push(id);
            }
        }
        for &id in &stalled {
            // After any other code, etcd's client gives up its watches instead of resuming them.
            self.reset(id, ErrorCode::Internal);
        }
        stalled.len()
    }

    /// Adds the streams that have been woken to the next run.
    pub(crate) fn collect_wakeups(&mut self) {
        self.wakeups.take(&mut self.runnable);
    }

    fn run_stream(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let sent_before = stream.sent;
        match catch_unwind(AssertUnwindSafe(|| stream.send(id, &mut self.output))) {
            Ok(SendStop::Blocked) if !stream.is_blocked => {
                stream.is_blocked = true;
                // The short rest of a large chunk, or the last of many small ones in this turn,
                // belongs to a bulk transfer.
                if stream.sent == sent_before && stream.chunk.len() <= SMALL_CHUNK_SIZE_MAX {
                    self.blocked.push_small(id);
                } else {
                    self.blocked.push_bulk(id);
                }
            }
            Ok(SendStop::Idle | SendStop::Blocked) => {}
            Ok(SendStop::Failed) | Err(_) => return self.reset(id, ErrorCode::Internal),
        }
        let has_sent = matches!(stream.sending, Sending::Done);
        let has_received = stream.receiving == Receiving::Done;
        let is_abandoned = stream.shared.is_abandoned.load(Ordering::Relaxed);
        match self.role {
            _ if has_sent && has_received => drop(self.streams.remove(&id)),
            // The response is complete, and nobody reads the rest of the request. This code stops
            // the upload without voiding the response (§8.1).
            ConnectionRole::Server if has_sent && is_abandoned => {
                self.reset(id, ErrorCode::NoError)
            }
            // Nobody waits for the rest, and a half-closed stream would keep its place in the
            // server's limit (§5.1.2).
            ConnectionRole::Client if has_received || is_abandoned => {
                self.reset(id, ErrorCode::Cancel);
            }
            _ => stream.update_window(id, &mut self.window, &mut self.output),
        }
    }

    fn reset(&mut self, id: u32, code: ErrorCode) {
        // The peer sends on until it sees the reset (§5.4.2). One number excuses such frames
        // without any state for closed streams.
        self.last_reset = self.last_reset.max(id);
        self.output.frame(kind::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
        if let Some(stream) = self.streams.remove(&id) {
            stream.shared.fail(Status::internal(format!("HTTP/2 stream error: {code:?}")));
        }
    }
}
