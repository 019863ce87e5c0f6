//! Memory of one call, from the first byte of its request to the last of its response.
//!
//! Every request of every port passes through here before it is routed, so a new method or route is
//! counted without being listed anywhere. A small call costs one allocation, and its method is not
//! even looked up.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use axum::Json;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::uri::PathAndQuery;
use axum::http::{Request, Response, StatusCode};
use axum::response::IntoResponse;
use kiva_api::admission::AdmissionClass;
use kiva_base::RegionError;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Code, Status};

use crate::access;
use crate::connection_memory::{ConnectionMemory, HeldMemory};
use crate::grpc::gateway::gateway_target;
use crate::grpc::{BATCH_COMMANDS, MethodInfo, busy_response, is_grpc, is_gzip};
use crate::limits::{ANONYMOUS_REQUEST_SIZE_MAX, COUNTED_BUFFER_SIZE_MIN, LARGE_MESSAGE_SIZE_MIN};

/// Account of one call. Handlers that decode requests themselves find it in the extensions.
pub struct CallMemory {
    /// Account of its connection.
    pub connection: Arc<ConnectionMemory>,
    path: Option<PathAndQuery>,
    pub(crate) is_grpc: bool,
    /// Set for a batch stream, which counts its commands and responses one by one.
    pub(crate) is_batch: bool,
    method: OnceLock<Option<&'static MethodInfo>>,
    state: Mutex<CallState>,
}

/// Extension of a read's response: the bytes that its body holds until the client has read it.
#[derive(Clone, Copy)]
pub struct BufferedBytes(pub usize);

#[derive(Default)]
struct CallState {
    held: Option<HeldMemory>,
    /// Place among the decoded requests of the connection.
    turn: Option<OwnedSemaphorePermit>,
    /// Size of the largest message, which the buffer of a stream keeps to its end.
    buffer_size: usize,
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
            method: OnceLock::new(),
            state: Mutex::default(),
        });
        if !call.is_grpc || call.is_batch || is_gzip(request.headers()) {
            request.extensions_mut().insert(call.clone());
        }
        call
    }

    /// Returns the account of a batch stream, of a compressed request, or of one that is not gRPC.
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

    /// Refuses a message that is too large for a client without a certificate.
    pub(crate) fn check_size(&self, size: usize) -> Result<(), Status> {
        if size <= ANONYMOUS_REQUEST_SIZE_MAX || !self.connection.is_anonymous() {
            return Ok(());
        }
        Err(self.refuse(Status::out_of_range(format!(
            "a request without a client certificate may have {ANONYMOUS_REQUEST_SIZE_MAX} bytes"
        ))))
    }

    /// Reserves `memory` bytes in all for a message of `size` bytes, unless the call has as many.
    pub fn reserve(&self, size: usize, memory: usize) -> Result<(), Status> {
        let mut state = self.state();
        state.buffer_size = state.buffer_size.max(size);
        if state.held.as_ref().is_some_and(|held| held.size() >= memory) {
            return Ok(());
        }
        // Released first, or a request that fills the limit alone would refuse itself.
        state.held = None;
        let is_small = state.buffer_size < LARGE_MESSAGE_SIZE_MIN;
        let reserved = match is_small.then(|| self.connection.take_allowance(memory)).flatten() {
            Some(held) => Ok(held),
            None if self.is_between_nodes() => self.connection.reserve_for_node(memory),
            None => self.connection.reserve_request(memory),
        };
        match reserved {
            Ok(held) => {
                state.held = Some(held);
                Ok(())
            }
            Err(busy) => {
                let status = exhausted(&busy);
                state.busy = Some(busy);
                Err(state.refusal.insert(status).clone())
            }
        }
    }

    /// Like [`Self::reserve`] for a complete message. A large one counts already, and so may wait.
    pub(crate) async fn reserve_decoded(
        self: Arc<Self>,
        size: usize,
        memory: usize,
    ) -> Result<(), Status> {
        if size >= LARGE_MESSAGE_SIZE_MIN && !self.is_client_streaming() && !self.is_between_nodes()
        {
            self.state().turn = None;
            let turn = self.connection.wait_for_fields(memory - size).await;
            self.state().turn = turn;
        }
        self.reserve(size, memory)
    }

    /// Releases the decoded messages of a stream that waits for its next one. Returns true if the
    /// call still holds memory.
    pub(crate) fn release_messages(&self) -> bool {
        let mut state = self.state();
        let Some(held) = &state.held else { return false };
        if !self.is_client_streaming() {
            return true;
        }
        let size = state.buffer_size;
        // A node has few streams, and they must not be refused for the size of earlier messages.
        if size < LARGE_MESSAGE_SIZE_MIN || self.is_between_nodes() {
            state.held = None;
        } else if held.size() > size {
            state.held = Some(self.connection.track_request(size));
        }
        state.held.is_some()
    }

    /// Returns true if requests of other clients are refused while this one waits for its bytes.
    pub(crate) fn is_in_the_way(&self) -> bool {
        self.connection.is_in_the_way(AdmissionClass::IncomingRequest) && !self.is_between_nodes()
    }

    /// Records why the request is not read to its end, and returns the reason.
    pub(crate) fn refuse(&self, status: Status) -> Status {
        self.state().refusal.insert(status).clone()
    }

    /// Releases the request. Returns the response of the handler, or the refusal if there is one:
    /// each handler has an error of its own for a failed body.
    pub(crate) fn finish(&self, response: Response<Body>) -> Response<Body> {
        let mut state = self.state();
        state.held.take_if(|_| !self.is_client_streaming());
        state.turn = None;
        let Some(refusal) = state.refusal.take() else {
            if let Some(&BufferedBytes(size @ COUNTED_BUFFER_SIZE_MIN..)) =
                response.extensions().get()
            {
                match self.connection.reserve_buffer(size) {
                    Ok(held) => state.held = Some(held),
                    Err(busy) => return exhausted(&busy).into_http(),
                }
            }
            return response;
        };
        if !self.is_grpc {
            return http_refusal(&refusal);
        }
        let busy = state.busy.take().and_then(|busy| busy_response(self.method()?, busy));
        busy.unwrap_or_else(|| refusal.into_http())
    }

    fn state(&self) -> MutexGuard<'_, CallState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
    let reason = refusal.message();
    let body = json!({ "code": refusal.code() as i32, "message": reason, "error": reason });
    (status, Json(body)).into_response()
}
