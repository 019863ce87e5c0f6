//! Client of the etcd that `--follow` names.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{StreamExt, TryFutureExt};
use kiva_base::IgnorePoison;
use kiva_base::clock::BoxFuture;
use kiva_etcd::follow::FollowSource;
use kiva_etcd::limits::{REQUEST_TIMEOUT, RESPONSE_SIZE_MAX};
use kiva_etcd::pb::auth_client::AuthClient;
use kiva_etcd::pb::kv_client::KvClient;
use kiva_etcd::pb::lease_client::LeaseClient;
use kiva_etcd::pb::maintenance_client::MaintenanceClient;
use kiva_etcd::pb::watch_client::WatchClient;
use kiva_etcd::pb::*;
use kiva_etcd::{EtcdError, EtcdResult, backup};
use kiva_net::{ConnectionDeadlines, Dialer, TlsCredentials, TlsFiles, with_causes};
use kiva_server_rpc::runtime::{BackgroundRuntime, blocking};
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// Codes with which etcd refuses a missing, expired or outdated token. Its maintenance service does
/// not always translate them. A call without an answer may have been executed, so its code is
/// not among them.
const TOKEN_CODES: [Code; 4] =
    [Code::Unauthenticated, Code::InvalidArgument, Code::PermissionDenied, Code::Unknown];

/// Addresses and credentials of the source, or of the cluster that is asked to take over.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct FollowConfig {
    /// Client addresses of its members, as `HOST:PORT`.
    pub addresses: Vec<String>,
    /// Certificates, if it has TLS.
    pub tls: Option<TlsFiles>,
    /// Name and password of a user with the role `root`.
    pub user: Option<(String, String)>,
}

/// Leaves the password out.
impl fmt::Debug for FollowConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.addresses.fmt(formatter)
    }
}

/// Connection to one member of the source.
pub(crate) struct SourceClient {
    channel: Channel,
    user: Option<(String, String)>,
    /// Metadata of each call, with the token.
    metadata: Mutex<MetadataMap>,
    /// Folder for temporary snapshots.
    folder: PathBuf,
}

fn failed(status: Status) -> EtcdError {
    EtcdError::other(format!("the followed etcd: {}", status.message()))
}

impl FollowConfig {
    /// Checks that the source answers, and lets this client read.
    pub fn check(&self) -> EtcdResult<()> {
        let runtime = BackgroundRuntime::start("follow").map_err(EtcdError::other)?;
        let config = self.clone();
        // etcd 3.7 tells its status to anybody.
        let read = RangeRequest { key: vec![0].into(), ..Default::default() };
        runtime.block_on(async move { config.connect(Path::new("")).await?.range(read).await })?;
        Ok(())
    }

    /// Connects to the source.
    pub(crate) async fn connect(&self, folder: &Path) -> EtcdResult<SourceClient> {
        if self.addresses.is_empty() {
            return Err(EtcdError::other("this member was started without --follow"));
        }
        self.connect_any(folder).await.map_err(|status| match status.code() {
            Code::Unimplemented => EtcdError::other("etcd is older than 3.5: upgrade it first"),
            _ => failed(status),
        })
    }

    /// Connects to the member that answers first, and has a leader. One that hangs delays nothing.
    pub(crate) async fn connect_any(&self, folder: &Path) -> Result<SourceClient, Status> {
        let credentials = self.tls.clone().map(TlsCredentials::open).transpose();
        let credentials = credentials.map_err(|it| Status::invalid_argument(it.to_string()))?;
        let dialer = credentials.map_or(Dialer::Tcp, Dialer::tls);
        let mut attempts = FuturesUnordered::new();
        for address in &self.addresses {
            attempts.push(self.connect_to(&dialer, address, folder));
        }
        let mut failure = Status::unavailable("no address");
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(client) => return Ok(client),
                // A refusal says more than a member that is down.
                Err(status) if failure.code() == Code::Unavailable => failure = status,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    async fn connect_to(
        &self,
        dialer: &Dialer,
        address: &str,
        folder: &Path,
    ) -> Result<SourceClient, Status> {
        let unreachable = |it| Status::unavailable(format!("{address}: {}", with_causes(&it)));
        let endpoint = ConnectionDeadlines::ETCD.endpoint(format!("http://{address}"));
        let endpoint = endpoint.map_err(unreachable)?.timeout(REQUEST_TIMEOUT);
        let channel = dialer.connect(&endpoint).await.map_err(unreachable)?;
        let user = self.user.clone();
        let metadata = Mutex::default();
        let client = SourceClient { channel, user, metadata, folder: folder.into() };
        // Not only after a refusal: a watch without a token begins well, and is then cancelled.
        client.log_in().await?;
        client.auth_status().await?;
        Ok(client)
    }
}

impl SourceClient {
    /// Gets a token, unless there is no user or authentication is disabled.
    async fn log_in(&self) -> Result<(), Status> {
        let Some((name, password)) = self.user.clone() else { return Ok(()) };
        let mut client = AuthClient::new(self.channel.clone());
        let token = match client.authenticate(AuthenticateRequest { name, password }).await {
            Ok(response) => response.into_inner().token.parse(),
            Err(refusal) if refusal.message() == EtcdError::AUTH_NOT_ENABLED.text => return Ok(()),
            Err(refusal) => return Err(refusal),
        };
        self.metadata().insert("token", token.map_err(|_| Status::internal("invalid token"))?);
        Ok(())
    }

    fn metadata(&self) -> MutexGuard<'_, MetadataMap> {
        self.metadata.lock().ignore_poison()
    }

    /// Returns the channel, and a request with the token.
    pub(crate) fn request<M>(&self, message: M) -> (Channel, Request<M>) {
        let metadata = self.metadata().clone();
        (self.channel.clone(), Request::from_parts(metadata, Default::default(), message))
    }

    /// Makes a call. Logs in again and repeats it if the token may be outdated.
    async fn try_call<M, T, F>(
        &self,
        message: impl Fn() -> M,
        send: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let attempt = || {
            let (channel, request) = self.request(message());
            send(channel, request).map_ok(Response::into_inner)
        };
        match attempt().await {
            Err(refusal) if self.user.is_some() && TOKEN_CODES.contains(&refusal.code()) => {}
            answer => return answer,
        }
        self.log_in().await?;
        attempt().await
    }

    async fn call<M, T, F>(
        &self,
        message: impl Fn() -> M,
        send: impl Fn(Channel, Request<M>) -> F,
    ) -> EtcdResult<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.try_call(message, send).await.map_err(failed)
    }

    async fn auth_status(&self) -> Result<AuthStatusResponse, Status> {
        let send = |channel, it| async move { AuthClient::new(channel).auth_status(it).await };
        self.try_call(AuthStatusRequest::default, send).await
    }

    /// Downloads and verifies a snapshot, into a file without a name.
    pub(crate) async fn snapshot(&self) -> EtcdResult<File> {
        let send = |channel, it| async move { MaintenanceClient::new(channel).snapshot(it).await };
        let mut parts = self.call(SnapshotRequest::default, send).await?;
        let mut file = tempfile::tempfile_in(&self.folder).map_err(EtcdError::other)?;
        while let Some(part) = parts.message().await.map_err(failed)? {
            let written = blocking(move || file.write_all(&part.blob).map(|()| file));
            file = written.await.map_err(EtcdError::other)?;
        }
        blocking(|| backup::verify(&mut file).map(|()| file)).await.map_err(EtcdError::other)
    }
}

impl FollowSource for SourceClient {
    fn status(&self) -> BoxFuture<'_, EtcdResult<AuthStatusResponse>> {
        Box::pin(self.auth_status().map_err(failed))
    }

    fn watch(&self, start_revision: i64) -> BoxStream<'_, EtcdResult<Vec<Event>>> {
        let requests = move || {
            let RangeRequest { key, range_end, .. } = kiva_etcd::keys::prefix("");
            let all = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
            let request_union = Some(watch_request::RequestUnion::CreateRequest(all));
            stream::iter([WatchRequest { request_union }]).chain(stream::pending())
        };
        let send = |channel, it| async move {
            WatchClient::new(channel).max_decoding_message_size(RESPONSE_SIZE_MAX).watch(it).await
        };
        let events = |response: Result<WatchResponse, Status>| match response.map_err(failed)? {
            it if it.compact_revision != 0 => {
                Err(EtcdError::divergence("etcd has compacted revisions that have not arrived"))
            }
            it if it.canceled => Err(failed(Status::cancelled(it.cancel_reason))),
            it => Ok(it.events),
        };
        self.call(requests, send).map_ok(move |it| it.map(events)).try_flatten_stream().boxed()
    }

    fn range(&self, request: RangeRequest) -> BoxFuture<'_, EtcdResult<RangeResponse>> {
        let send = |channel, it| async move {
            KvClient::new(channel).max_decoding_message_size(RESPONSE_SIZE_MAX).range(it).await
        };
        Box::pin(self.call(move || request.clone(), send))
    }

    fn leases(&self) -> BoxFuture<'_, EtcdResult<BTreeSet<i64>>> {
        let send = |channel, it| async move {
            let mut client = LeaseClient::new(channel).max_decoding_message_size(RESPONSE_SIZE_MAX);
            client.lease_leases(it).await
        };
        let listed = self.call(LeaseLeasesRequest::default, send);
        Box::pin(listed.map_ok(|all| all.leases.iter().map(|lease| lease.id).collect()))
    }

    fn lease(&self, id: i64) -> BoxFuture<'_, EtcdResult<LeaseRecord>> {
        let send =
            |channel, it| async move { LeaseClient::new(channel).lease_time_to_live(it).await };
        let found = self.call(move || LeaseTimeToLiveRequest { id, keys: false }, send);
        Box::pin(found.map_ok(move |lease| LeaseRecord { id, ttl: lease.granted_ttl }))
    }

    /// Only a snapshot has the hashes.
    fn auth(&self) -> BoxFuture<'_, EtcdResult<AuthState>> {
        let read = |file| blocking(move || backup::users(file).map_err(EtcdError::other));
        Box::pin(self.snapshot().and_then(read))
    }

    fn alarm(&self, request: AlarmRequest) -> BoxFuture<'_, EtcdResult<AlarmResponse>> {
        let send = |channel, it| async move { MaintenanceClient::new(channel).alarm(it).await };
        Box::pin(self.call(move || request, send))
    }
}
