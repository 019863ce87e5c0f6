//! One type for all handlers.
//!
//! axum compiles some thirty functions for each type of handler, and every function has a type of
//! its own. Boxed handlers share these functions.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures_util::future::BoxFuture;

use crate::service::scheduler::SchedulerService;

type HandlerFuture = BoxFuture<'static, Response>;

/// Handler with any extractors and any response.
#[derive(Clone)]
pub(super) struct BoxedHandler(
    Arc<dyn Fn(Request, SchedulerService) -> HandlerFuture + Send + Sync>,
);

/// Erases the type of a handler.
pub(super) fn boxed<T>(
    handler: impl Handler<T, SchedulerService, Future = HandlerFuture>,
) -> BoxedHandler {
    BoxedHandler(Arc::new(move |request, service| handler.clone().call(request, service)))
}

impl Handler<(), SchedulerService> for BoxedHandler {
    type Future = HandlerFuture;

    fn call(self, request: Request, service: SchedulerService) -> HandlerFuture {
        self.0(request, service)
    }
}
