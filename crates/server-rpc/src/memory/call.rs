//! Memory of one call, from the first byte of its request to the last of its response.
//!
//! Every request of every port passes through here before it is routed, so a new method or route is
//! counted without being listed anywhere. A small call costs one allocation, and its method is not
//! even looked up.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::uri::PathAndQuery;
use axum::http::{Method, Request, Response, StatusCode};
use axum::response::IntoResponse;
use futures_util::future::BoxFuture;
use kiva_api::commands::CallClass::{Node, Open};
use kiva_base::clock::with_timeout;
use kiva_base::{IgnorePoison, RegionError};
use tonic::{Code, Status};

use crate::access::{self, Admission};
use crate::call_deadline::client_timeout;
use crate::grpc::gateway::{TXN_GRPC_PREFIX, error_json, gateway_target};
use crate::grpc::{BATCH_COMMANDS, MethodInfo, busy_response, is_grpc, is_gzip};
use crate::limits::{
    ANONYMOUS_REQUEST_SIZE_MAX, COUNTED_BUFFER_SIZE_MIN, LARGE_MESSAGE_SIZE_MIN, STORE_WAIT_MAX,
};
use crate::memory::connection::{ConnectionMemory, HeldMemory, QueuedBytes, RequestPart};
use RequestPart::{Fields, Message, NodeFields, NodeMessage};

/// Names of the clients' methods that are [urgent](CallMemory::is_urgent).
const URGENT_METHODS: [&str; 3] = ["LeaseKeepAlive", "KvTxnHeartBeat", "Tso"];

/// Account of one call. Handlers that decode requests themselves find it in the extensions.
pub struct CallMemory {
    /// Account of its connection.
    pub connection: Arc<ConnectionMemory>,
    path: Option<PathAndQuery>,
    pub(crate) is_grpc: bool,
    /// Set for a batch stream, which counts its commands and responses one by one.
    pub(crate) is_batch: bool,
    /// Timeout of the client, if it has named one.
    pub(crate) timeout: Option<Duration>,
    method: OnceLock<Option<&'static MethodInfo>>,
    /// Set for the call of a user.
    admission: OnceLock<Admission>,
    state: Mutex<CallState>,
}

/// Extension of the response to a read whose body keeps a buffer until the client has read it.
#[derive(Clone)]
pub struct BufferedRead {
    /// Size of the buffer in bytes.
    pub size: usize,
    /// Executes the read again. Without memory for the buffer the response is dropped, and the call
    /// waits.
    pub repeat: Arc<dyn Fn() -> BoxFuture<'static, Response<Body>> + Send + Sync>,
}

#[derive(Default)]
struct CallState {
    message: Option<HeldMemory>,
    fields: Option<HeldMemory>,
    /// Buffer of a stream between its messages, or that of a response.
    buffer: Option<HeldMemory>,
    /// Size of the largest message, which the buffer of a stream keeps to its end.
    buffer_size: usize,
    /// Bytes that the client can send while the call waits.
    window: usize,
    /// Reason why the request was not read to its end.
    refusal: Option<Status>,
    /// The same for a response with a region error, if the reason is a lack of memory.
    busy: Option<RegionError>,
}

impl CallMemory {
    /// Opens the account of a request.
    pub(crate) fn open<B>(
        connection: Arc<ConnectionMemory>,
        request: &mut Request<B>,
    ) -> Arc<Self> {
        let call = Arc::new(Self {
            connection,
            path: request.uri().path_and_query().cloned(),
            is_grpc: request.headers().get(CONTENT_TYPE).is_some_and(is_grpc),
            is_batch: request.uri().path() == BATCH_COMMANDS,
            timeout: client_timeout(request.headers()),
            method: OnceLock::new(),
            admission: OnceLock::new(),
            state: Mutex::default(),
        });
        let is_txn = call.path().starts_with(TXN_GRPC_PREFIX);
        if !call.is_grpc || call.is_batch || is_txn || is_gzip(request.headers()) {
            request.extensions_mut().insert(call.clone());
        }
        call
    }

    /// Returns the account of a batch stream, of a compressed request, of one to the transaction
    /// service, or of one that is not gRPC.
    pub fn of<B>(request: &Request<B>) -> Option<Arc<Self>> {
        request.extensions().get().cloned()
    }

    /// Returns the path of the request.
    pub(crate) fn path(&self) -> &str {
        self.path.as_ref().map_or("", PathAndQuery::path)
    }

    /// Returns the method, also that behind a path of the JSON gateway.
    pub(crate) fn method(&self) -> Option<&'static MethodInfo> {
        *self.method.get_or_init(|| {
            if self.is_grpc {
                MethodInfo::of(self.path())
            } else {
                MethodInfo::of(&gateway_target(self.path())?)
            }
        })
    }

    /// Returns true if the request may have any number of messages.
    pub(crate) fn is_client_streaming(&self) -> bool {
        self.method().is_some_and(|method| method.is_client_streaming)
    }

    /// Returns true for a call that only nodes make.
    pub(crate) fn is_between_nodes(&self) -> bool {
        self.is_grpc && access::is_node_method(self.path())
    }

    /// Makes the rest of the call depend on the rights with which it was admitted.
    pub(crate) fn set_admission(&self, admission: Admission) {
        self.admission.get_or_init(|| admission);
    }

    /// Returns true if it does.
    pub(crate) fn has_admission(&self) -> bool {
        self.admission.get().is_some()
    }

    /// Fails if the caller has lost those rights.
    pub(crate) fn check_rights(&self) -> Result<(), Status> {
        let name = || self.method().map_or("an HTTP request", |method| method.path);
        self.admission.get().map_or(Ok(()), |admission| admission.renew(name))
    }

    /// Refuses a message that is too large for a client without a certificate.
    pub(crate) fn check_size(&self, size: usize) -> Result<(), Status> {
        if size <= ANONYMOUS_REQUEST_SIZE_MAX || !self.connection.is_anonymous() {
            return Ok(());
        }
        Err(self.refuse(Status::out_of_range(format!(
            "a request without a client certificate may have {ANONYMOUS_REQUEST_SIZE_MAX} bytes"
        ))))
    }

    /// Returns true for a call that keeps a lease or a transaction alive, gets timestamps or checks
    /// health, and for a call between nodes. Those never wait behind other responses.
    pub(crate) fn is_urgent(&self) -> bool {
        let name = self.method().and_then(|method| method.path.rsplit_once('/')).map(|it| it.1);
        name.is_some_and(|name| URGENT_METHODS.contains(&name))
            || matches!(access::class_of(&Method::GET, self.path()), Some(Node | Open))
    }

    /// Sets the bytes that the client can send while the call waits.
    pub(crate) fn set_window(&self, window: usize) {
        self.state().window = window;
    }

    /// Waits for memory for a message of `size` bytes, unless the call has as much.
    pub async fn reserve_message(&self, size: usize) -> Result<(), Status> {
        let (queued, has_buffer) = {
            let mut state = self.state();
            state.buffer_size = state.buffer_size.max(size);
            let received = state.message.as_ref().map_or(0, HeldMemory::size);
            if received >= size {
                return Ok(());
            }
            // Released first: requests that hold memory and wait for more could wait for ever.
            state.message = None;
            state.fields = None;
            if size < LARGE_MESSAGE_SIZE_MIN {
                state.message = self.connection.take_allowance(size);
                if state.message.is_some() {
                    return Ok(());
                }
            }
            let has_buffer = state.buffer.as_ref().is_some_and(|buffer| buffer.size() >= size);
            (QueuedBytes { received, window: state.window.min(size - received) }, has_buffer)
        };
        if size >= COUNTED_BUFFER_SIZE_MIN && !has_buffer && self.keeps_buffer() {
            self.connection.room_for_buffers().await;
        }
        let part = if self.is_between_nodes() { NodeMessage } else { Message };
        let held = self.reserve(part, size, queued).await?;
        self.state().message = Some(held);
        Ok(())
    }

    /// Waits for `size` bytes for the decoded fields of a complete message, unless the call has as
    /// many.
    pub async fn reserve_fields(&self, size: usize) -> Result<(), Status> {
        {
            let mut state = self.state();
            if state.fields.as_ref().map_or(0, HeldMemory::size) >= size {
                return Ok(());
            }
            state.fields = None;
            if state.buffer_size < LARGE_MESSAGE_SIZE_MIN {
                state.fields = self.connection.take_allowance(size);
                if state.fields.is_some() {
                    return Ok(());
                }
            }
        }
        let part = if self.is_between_nodes() { NodeFields } else { Fields };
        let held = self.reserve(part, size, QueuedBytes::default()).await?;
        self.state().fields = Some(held);
        Ok(())
    }

    async fn reserve(
        &self,
        part: RequestPart,
        size: usize,
        queued: QueuedBytes,
    ) -> Result<HeldMemory, Status> {
        let connection = &self.connection;
        if let Some(held) = connection.try_reserve(part, size) {
            return Ok(held);
        }
        let in_line = connection.reserve(part, size, queued);
        let reserved = match self.wait_max() {
            Some(limit) => with_timeout(connection.clock(), limit, in_line).await,
            None => Some(in_line.await),
        };
        let late = || Err(connection.refuse("the request has waited for memory".to_owned()));
        reserved.unwrap_or_else(late).map_err(|busy| {
            let status = self.refuse(exhausted(&busy));
            self.state().busy = Some(busy);
            status
        })
    }

    /// Returns the longest wait for memory of a store's command. Its client repeats it if the
    /// server is busy, but after its own timeout it cannot know that the command was not executed.
    fn wait_max(&self) -> Option<Duration> {
        self.method().filter(|it| !it.is_client_streaming)?.region_error_field?;
        Some(self.timeout.map_or(STORE_WAIT_MAX, |timeout| timeout / 4 * 3))
    }

    /// Releases the decoded messages of a stream that waits for its next one, or a request that its
    /// handler counts from now on.
    pub fn release_messages(&self) {
        let mut state = self.state();
        state.fields = None;
        if state.message.take().is_some()
            && state.buffer_size >= COUNTED_BUFFER_SIZE_MIN
            && state.buffer.as_ref().is_none_or(|buffer| buffer.size() < state.buffer_size)
            && self.keeps_buffer()
        {
            state.buffer = Some(self.connection.track_stream_buffer(state.buffer_size));
        }
    }

    /// Returns true if the call holds memory for its request.
    pub(crate) fn holds_memory(&self) -> bool {
        let state = self.state();
        state.message.is_some() || state.fields.is_some() || state.buffer.is_some()
    }

    /// Returns true if the buffer of the call counts between its messages. A node has few streams.
    fn keeps_buffer(&self) -> bool {
        self.is_client_streaming() && !self.is_between_nodes()
    }

    /// Records why the request is not read to its end, and returns the reason.
    pub(crate) fn refuse(&self, status: Status) -> Status {
        self.state().refusal.insert(status).clone()
    }

    /// Releases the request. Returns the response of the handler, or the refusal if there is one:
    /// each handler has an error of its own for a failed body. Fails with a read that has to be
    /// [repeated](Self::repeat).
    pub(crate) fn finish(&self, response: Response<Body>) -> Result<Response<Body>, BufferedRead> {
        let mut state = self.state();
        if (state.message.is_some() || state.fields.is_some()) && !self.is_client_streaming() {
            state.message = None;
            state.fields = None;
        }
        let Some(refusal) = state.refusal.take() else {
            if let Some(read) = response.extensions().get::<BufferedRead>()
                && read.size >= COUNTED_BUFFER_SIZE_MIN
            {
                let held = self.connection.try_reserve_buffer(read.size);
                state.buffer = Some(held.ok_or_else(|| read.clone())?);
            }
            return Ok(response);
        };
        if !self.is_grpc {
            return Ok(http_refusal(&refusal));
        }
        let busy = state.busy.take().and_then(|busy| busy_response(self.method()?, busy));
        Ok(busy.unwrap_or_else(|| refusal.into_http()))
    }

    /// Executes a read again once there is memory for its buffer.
    pub(crate) async fn repeat(&self, read: BufferedRead) -> Response<Body> {
        let _turn = self.connection.wait_for_buffers().await;
        loop {
            if let Ok(response) = self.finish((read.repeat)().await) {
                return response;
            }
            // Another connection was faster.
            self.connection.room_for_buffers().await;
        }
    }

    /// Releases a request whose deadline has passed, and returns its response.
    pub(crate) fn expire(&self, status: Status) -> Response<Body> {
        *self.state() = CallState::default();
        if self.is_grpc {
            return status.into_http();
        }
        (StatusCode::GATEWAY_TIMEOUT, Json(error_json(&status))).into_response()
    }

    fn state(&self) -> MutexGuard<'_, CallState> {
        self.state.lock().ignore_poison()
    }
}

/// Returns the status of a call for which there is no memory.
pub fn exhausted(busy: &RegionError) -> Status {
    Status::resource_exhausted(format!("{busy}: try again"))
}

/// Returns a refusal with the fields that clients of the scheduler and of etcd's gateway read.
fn http_refusal(refusal: &Status) -> Response<Body> {
    let status = match refusal.code() {
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::DeadlineExceeded => StatusCode::REQUEST_TIMEOUT,
        _ => StatusCode::PAYLOAD_TOO_LARGE,
    };
    (status, Json(error_json(refusal))).into_response()
}
