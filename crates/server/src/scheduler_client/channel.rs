//! gRPC channel to the scheduler that fails over between its members.
//!
//! Every member accepts every call, because followers forward it to the leader. The channel stays
//! with one member until a call fails, and then switches to the next one.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use kiva_base::Clock;
use kiva_net::Dialer;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Code, Status};
use tower::{Service, ServiceExt};

use super::SchedulerCallMetrics;
use crate::clock::SystemClock;
use crate::http;
use crate::limits::SCHEDULER_TIMEOUT;

/// Channel to one of the known members. Clones share the choice.
#[derive(Clone)]
pub struct MemberChannel {
    dialer: Dialer,
    shared: Arc<Mutex<KnownMembers>>,
    pub(super) metrics: Arc<SchedulerCallMetrics>,
}

struct KnownMembers {
    /// Channels by URL. Never empty.
    channels: Vec<(String, Channel)>,
    /// Position of the member in use.
    active: usize,
}

/// Endpoint of a member with its timeouts.
pub(super) fn endpoint(address: &str) -> Result<Endpoint, Error> {
    let endpoint = Endpoint::from_shared(http::url(address))?;
    Ok(endpoint.timeout(SCHEDULER_TIMEOUT).connect_timeout(SCHEDULER_TIMEOUT))
}

impl MemberChannel {
    /// Starts with an established connection to the member at `address`.
    pub(super) fn new(dialer: Dialer, address: &str, channel: Channel) -> Self {
        let channels = vec![(http::url(address), channel)];
        let shared = Arc::new(Mutex::new(KnownMembers { channels, active: 0 }));
        Self { dialer, shared, metrics: Arc::default() }
    }

    /// Adds members for failover.
    pub(super) fn add_members(&self, addresses: impl IntoIterator<Item = String>) {
        let mut members = self.lock();
        for address in addresses.into_iter().map(|address| http::url(&address)) {
            let is_known = members.channels.iter().any(|(known, _)| *known == address);
            if !is_known && let Ok(endpoint) = endpoint(&address) {
                members.channels.push((address, self.dialer.connect_lazy(&endpoint)));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, KnownMembers> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> (usize, Channel) {
        let members = self.lock();
        (members.active, members.channels[members.active].1.clone())
    }

    /// Switches to the next member, unless another call has switched already.
    fn fail_over(&self, active: usize) {
        let mut members = self.lock();
        if members.active == active {
            members.active = (active + 1) % members.channels.len();
        }
    }
}

impl Service<Request<Body>> for MemberChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let members = self.clone();
        Box::pin(async move {
            let (active, channel) = members.current();
            let (uri, began) = (request.uri().clone(), SystemClock.now());
            let answer = channel.oneshot(request).await;
            let is_unavailable = |answer: &Response<Body>| {
                Status::from_header_map(answer.headers())
                    .is_some_and(|status| status.code() == Code::Unavailable)
            };
            if answer.as_ref().map_or(true, is_unavailable) {
                members.fail_over(active);
            } else {
                members.metrics.on_answer(uri.path(), began, SystemClock.now());
            }
            answer
        })
    }
}
