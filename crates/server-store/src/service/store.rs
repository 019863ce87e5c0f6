//! `tikvpb.Tikv`: the service of a store for its clients.
//!
//! A method decodes a request, calls the executor and encodes the response; no decisions are made
//! here. One function per method converts message to message, for the unary call as well as for the
//! same command in a [`batch`] frame.
//!
//! Most requests are decoded before the future is created. A future reserves space for its
//! arguments and for everything it awaits, side by side, and hundreds are in flight: with the
//! requests inside they would take four times the memory and fall out of the CPU caches.
//!
//! | module | contents |
//! |---|---|
//! | `client` | recognition of the client, and its capabilities |
//! | `context` | target region and flags of a request |
//! | `raw`, `txn`, `large_txn`, `coprocessor`, `flashback`, `gc`, `region`, `debug` | the methods |
//! | `import` | service for bulk imports |
//! | `changes` | service for change feeds |
//! | `raw_snapshot` | service for snapshots of the raw keys of all stores |
//! | `batch`, `frames` | streams with many commands, and their decoding |
//! | `permissions` | permissions that each request needs |
//! | `errors` | conversion of errors to protobuf |
//! | `value_limit` | refusal of values that the client could not read back |

mod batch;
mod changes;
mod client;
mod context;
#[cfg(feature = "sql")]
mod coprocessor;
mod debug;
mod errors;
mod flashback;
mod frames;
mod gc;
mod import;
mod large_txn;
mod permissions;
mod raw;
mod raw_snapshot;
mod region;
mod txn;
mod value_limit;

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::http;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use kiva_api::commands::COMMANDS;
use kiva_base::ClusterId;
use kiva_kv::{CommandContext, Dispatch, Error, Executor};
use kiva_proto::coprocessor::{Request as CoprocessorRequest, Response as CoprocessorResponse};
use kiva_proto::kvrpcpb::*;
use kiva_proto::tikvpb::tikv_server::{Tikv, TikvServer};
use kiva_server_rpc::grpc::{BATCH_COMMANDS, is_grpc};
use kiva_server_rpc::limits::{REQUEST_SIZE_MAX, RESPONSE_SIZE_MAX};
use kiva_server_rpc::runtime::{FrontService, Shutdown};
use kiva_server_rpc::wake_batch::WakeBatch;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tower::Service;

use crate::service::health::StoreHealthReporter;
use client::GrpcLibrary;
use errors::to_response;

/// Service of one store. Clones share it.
#[derive(Clone)]
pub struct StoreService {
    /// For calls in which the client does not matter.
    methods: Arc<Methods>,
    by_library: Arc<[Arc<Methods>; GrpcLibrary::ALL.len()]>,
}

/// Methods from request to response message.
struct Methods {
    /// Library of all callers.
    library: GrpcLibrary,
    cluster: ClusterId,
    executor: Executor,
    health: StoreHealthReporter,
    wakeups: WakeBatch,
    shutdown: Shutdown,
}

/// Future of a request in execution.
trait MethodFuture<R>: Future<Output = Result<R, Error>> + Send + 'static {}

impl<R, F: Future<Output = Result<R, Error>> + Send + 'static> MethodFuture<R> for F {}

impl StoreService {
    /// Creates the service of the store behind `executor`, for the runtime of `wakeups`. Streams
    /// end when `shutdown` is requested.
    pub(crate) fn new(
        cluster: ClusterId,
        executor: Executor,
        health: StoreHealthReporter,
        wakeups: WakeBatch,
        shutdown: Shutdown,
    ) -> Self {
        let by_library = Arc::new(GrpcLibrary::ALL.map(|library| {
            Arc::new(Methods {
                library,
                cluster,
                executor: executor.clone(),
                health: health.clone(),
                wakeups: wakeups.clone(),
                shutdown: shutdown.clone(),
            })
        }));
        Self { methods: by_library[GrpcLibrary::Unknown as usize].clone(), by_library }
    }

    /// Returns the methods for a call with these headers.
    fn methods_for(&self, headers: &http::HeaderMap) -> Arc<Methods> {
        self.by_library[GrpcLibrary::of(headers) as usize].clone()
    }

    /// Service for the routes of a port, with limits on message sizes.
    pub(crate) fn into_server(self) -> StoreServer {
        let service = self.clone();
        let calls = TikvServer::new(self)
            .max_decoding_message_size(REQUEST_SIZE_MAX)
            .max_encoding_message_size(RESPONSE_SIZE_MAX);
        StoreServer { calls, service }
    }
}

/// gRPC service with a custom implementation of batch streams.
#[derive(Clone)]
pub(crate) struct StoreServer {
    calls: TikvServer<StoreService>,
    service: StoreService,
}

impl NamedService for StoreServer {
    const NAME: &'static str = TikvServer::<StoreService>::NAME;
}

impl Service<http::Request<Body>> for StoreServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.calls, context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() == BATCH_COMMANDS {
            let served = batch::serve(self.service.methods_for(request.headers()), request);
            return Box::pin(ready(Ok(served)));
        }
        self.calls.call(request)
    }
}

/// Takes the calls of known methods past the router, which costs as much as a get.
impl FrontService for StoreServer {
    fn claims(&self, path: &str, headers: &http::HeaderMap) -> bool {
        let name = path.strip_prefix("/tikvpb.Tikv/");
        name.is_some_and(|name| COMMANDS.iter().any(|command| command.method == name))
            && headers.get(http::header::CONTENT_TYPE).is_some_and(is_grpc)
    }

    fn serve(
        self: Arc<Self>,
        request: http::Request<axum::body::Body>,
    ) -> BoxFuture<'static, Result<http::Response<axum::body::Body>, Infallible>> {
        let called = self.calls.clone().call(request.map(Body::new));
        Box::pin(called.map_ok(|response| response.map(axum::body::Body::new)))
    }
}

impl Methods {
    #[cfg(not(feature = "sql"))]
    async fn coprocessor(
        self: Arc<Self>,
        _: CoprocessorRequest,
    ) -> Result<CoprocessorResponse, Error> {
        let other_error = "this store was built without the feature `sql`".into();
        Ok(CoprocessorResponse { other_error, ..Default::default() })
    }

    /// Executes a command that may write. Waits for the store loop with batched wakeups, because it
    /// completes many commands at once.
    async fn dispatch<C: Dispatch>(
        &self,
        target: &CommandContext,
        command: C,
    ) -> Result<C::Reply, Error> {
        self.wakeups.wait_for(pin!(command.dispatch(&self.executor, target))).await
    }
}

macro_rules! unary {
    ($($name:ident: $access:ident, $memory:ident $(, batch $command:ident)?
        => $method:ident($request:ty) -> $response:ty;)*) => {
        /// Methods not listed here return `UNIMPLEMENTED` and keep the connection open.
        #[tonic::async_trait]
        impl Tikv for StoreService {
            $(fn $method<'a, 'b>(
                &'a self,
                request: Request<$request>,
            ) -> BoxFuture<'b, Result<Response<$response>, Status>>
            where
                'a: 'b,
                Self: 'b,
            {
                if let Err(status) = self.methods.check_cluster(&request.get_ref().context) {
                    return Box::pin(ready(Err(status)));
                }
                let methods = self.methods_for(request.metadata().as_ref());
                let client = methods.client(&request.get_ref().context);
                let caller = request.extensions().get();
                let checked = permissions::check(caller, request.get_ref()).and_then(|()| {
                    value_limit::check(client, request.get_ref()).map_err(|it| it.to_string())
                });
                if let Err(reason) = checked {
                    return Box::pin(ready(errors::refusal(client, reason).map(Response::new)));
                }
                let answered = methods.$method(request.into_inner());
                Box::pin(answered.map(move |result| to_response(client, result).map(Response::new)))
            })*

            async fn get_store_safe_ts(
                &self,
                request: Request<StoreSafeTsRequest>,
            ) -> Result<Response<StoreSafeTsResponse>, Status> {
                self.methods.store_safe_ts(request.into_inner()).map(Response::new)
            }
        }
    };
}

kiva_api::store_commands!(unary);
