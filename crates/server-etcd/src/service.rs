//! Services of etcd's API, on every member.

mod audit;
mod auth;
mod cluster;
pub(crate) mod gateway;
mod kv;
mod lease;
mod list;
mod lock;
mod maintenance;
mod migration;
mod passwords;
mod routes;
mod watch;

use std::sync::Arc;
use std::task::Poll;

use futures_util::{FutureExt, Stream, StreamExt, stream};
use kiva_etcd::auth::Rights;
use kiva_etcd::pb::{Caller, Op, Outcome, ResponseHeader};
use kiva_etcd::{EtcdError, EtcdMember, EtcdResult, MvccView};
use kiva_server_rpc::wake_batch::WakeBatch;
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::error::{Served, respond, status};
use crate::host::{EtcdGroup, EtcdHandle};

pub(crate) use routes::EtcdApi;

/// Metadata of a request that is to fail without a leader.
const REQUIRES_LEADER: &str = "hasleader";

/// Metadata with the common name of the client's certificate. The front sets it, because the
/// metadata is all that streams keep of their request.
const CERTIFICATE_USER: &str = "kiva-certificate-user";

/// Metadata that the front sets for a user of the cluster who is no administrator.
const RESTRICTED: &str = "kiva-restricted";

/// All services on one runtime.
#[derive(Clone)]
struct EtcdService {
    host: EtcdHandle,
    group: Arc<EtcdGroup>,
    member: Arc<EtcdMember>,
    wakeups: WakeBatch,
}

impl EtcdService {
    async fn caller(&self, metadata: &MetadataMap) -> EtcdResult<Caller> {
        let is_restricted = metadata.contains_key(RESTRICTED);
        Ok(Caller { is_restricted, ..self.identify(metadata).await? })
    }

    async fn identify(&self, metadata: &MetadataMap) -> EtcdResult<Caller> {
        let Some(token) = metadata.get("token").or_else(|| metadata.get("authorization")) else {
            let name =
                self.host.config.has_certificate_users.then(|| metadata.get(CERTIFICATE_USER));
            return match name.flatten().and_then(|name| str::from_utf8(name.as_bytes()).ok()) {
                None | Some("") => Ok(Caller::default()),
                Some(name) => Box::pin(self.member.identify_by_name(name)).await,
            };
        };
        let token = token.as_bytes();
        Box::pin(self.member.identify(token.strip_prefix(b"Bearer ").unwrap_or(token))).await
    }

    /// Returns the sender and the message of a request.
    async fn open<T>(&self, request: Request<T>) -> Result<(Caller, T), Status> {
        let (metadata, _, message) = request.into_parts();
        Ok((self.caller(&metadata).await.map_err(status)?, message))
    }

    /// Executes a request as a command of the leader.
    async fn execute<T>(
        &self,
        request: Request<T>,
        op: impl FnOnce(T) -> Op,
    ) -> Result<(Option<ResponseHeader>, Option<Outcome>), Status> {
        let (caller, message) = self.open(request).await?;
        let reply = self.member.execute(&caller, op(message)).await.map_err(status)?;
        Ok((self.member.header(reply.revision), reply.outcome))
    }

    /// Returns the local data if the sender is a user, or if authentication is disabled. Without a
    /// leader it does not wait to catch up.
    async fn as_user(&self, metadata: &MetadataMap) -> Result<MvccView, Status> {
        let view = match self.member.leader() {
            Some(_) => self.member.serializable_view().await,
            None => self.member.local_view(),
        };
        self.authorize(metadata, view, |_| Ok(())).await.map_err(status)
    }

    /// Returns the local data if the sender may do everything.
    async fn as_root(&self, metadata: &MetadataMap) -> Result<MvccView, Status> {
        let view = self.member.serializable_view().await;
        self.authorize(metadata, view, |rights| rights.check_root_or(|_| false))
            .await
            .map_err(status)
    }

    async fn authorize(
        &self,
        metadata: &MetadataMap,
        view: EtcdResult<MvccView>,
        check: fn(Rights<'_>) -> EtcdResult<()>,
    ) -> EtcdResult<MvccView> {
        let caller = self.caller(metadata).await?;
        let view = view?;
        check(Rights::of(&*self.member.auth(&view)?, &caller)?)?;
        Ok(view)
    }

    fn header(&self, view: &MvccView) -> Option<ResponseHeader> {
        self.member.header(view.state.revision)
    }

    /// Resolves when a request without an end of its own has to fail.
    fn interruption(&self, metadata: &MetadataMap) -> impl Future<Output = Status> + Send + use<> {
        let requires_leader = metadata.get(REQUIRES_LEADER).is_some_and(|it| it == "true");
        let mut stop = self.host.stop.clone();
        let mut phase = self.host.phase.subscribe();
        async move {
            let leaderless = phase.wait_for(|phase| requires_leader && phase.is_leaderless);
            tokio::select! {
                () = stop.requested() => status(EtcdError::STOPPED),
                _ = leaderless => status(EtcdError::NO_LEADER),
            }
        }
    }

    /// Responds with a stream that ends at its first error, or by an interruption.
    fn stream<T: 'static>(
        &self,
        metadata: &MetadataMap,
        messages: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> Served<BoxStream<T>> {
        let mut running = Some((messages.boxed(), self.interruption(metadata).boxed()));
        Ok(Response::new(Box::pin(stream::poll_fn(move |context| {
            let Some((messages, interruption)) = &mut running else { return Poll::Ready(None) };
            let next = match messages.poll_next_unpin(context) {
                Poll::Ready(next) => next,
                Poll::Pending => Some(Err(std::task::ready!(interruption.poll_unpin(context)))),
            };
            if !matches!(next, Some(Ok(_))) {
                running = None;
            }
            Poll::Ready(next)
        }))))
    }
}
