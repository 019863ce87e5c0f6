//! Client of the etcd that `--follow` names.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryFutureExt};
use kiva_base::clock::BoxFuture;
use kiva_etcd::follow::FollowSource;
use kiva_etcd::limits::{REQUEST_TIMEOUT, RESPONSE_SIZE_MAX};
use kiva_etcd::pb::auth_client::AuthClient;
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

/// Addresses and credentials of the source.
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
    /// Checks that the source answers and admits this client.
    pub fn check(&self) -> EtcdResult<()> {
        let runtime = BackgroundRuntime::start("follow").map_err(EtcdError::other)?;
        let config = self.clone();
        runtime.block_on(async move { config.connect(Path::new("")).await.map(drop) })
    }

    /// Connects to the first member that has a leader.
    pub(crate) async fn connect(&self, folder: &Path) -> EtcdResult<SourceClient> {
        let credentials = self.tls.clone().map(TlsCredentials::open).transpose();
        let dialer = credentials.map_err(EtcdError::other)?.map_or(Dialer::Tcp, Dialer::tls);
        let mut last = EtcdError::other("the leader was started without --follow");
        for address in &self.addresses {
            let connect = async {
                let unreachable = |it| EtcdError::other(format!("{address}: {}", with_causes(&it)));
                let endpoint = ConnectionDeadlines::ETCD.endpoint(format!("http://{address}"));
                let endpoint = endpoint.map_err(unreachable)?.timeout(REQUEST_TIMEOUT);
                let channel = dialer.connect(&endpoint).await.map_err(unreachable)?;
                let (user, metadata) = (self.user.clone(), Mutex::default());
                let client = SourceClient { channel, user, metadata, folder: folder.into() };
                client.status().await.map(|_| client)
            };
            match connect.await {
                Ok(client) => return Ok(client),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

impl SourceClient {
    /// Makes a call. Logs in and repeats it if the token is missing or outdated.
    async fn call<M, T, F>(
        &self,
        message: impl Fn() -> M,
        send: impl Fn(Channel, Request<M>) -> F,
    ) -> EtcdResult<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let metadata = || self.metadata.lock().unwrap_or_else(PoisonError::into_inner);
        let attempt = || {
            let request = Request::from_parts(metadata().clone(), Default::default(), message());
            send(self.channel.clone(), request).map_ok(Response::into_inner)
        };
        let (name, password) = match (attempt().await, &self.user) {
            (Err(refusal), Some(user)) if refusal.code() != Code::Unavailable => user.clone(),
            (answer, _) => return answer.map_err(failed),
        };
        let mut client = AuthClient::new(self.channel.clone());
        let login = client.authenticate(AuthenticateRequest { name, password }).await;
        let token = login.map_err(failed)?.into_inner().token.parse().map_err(EtcdError::other)?;
        metadata().insert("token", token);
        attempt().await.map_err(failed)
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
        let send = |channel, it| async move { AuthClient::new(channel).auth_status(it).await };
        Box::pin(self.call(AuthStatusRequest::default, send))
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
            it if it.compact_revision != 0 => Err(EtcdError::FOLLOW_GAP),
            it if it.canceled => Err(failed(Status::cancelled(it.cancel_reason))),
            it => Ok(it.events),
        };
        self.call(requests, send).map_ok(move |it| it.map(events)).try_flatten_stream().boxed()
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

    /// Raises the alarm `CORRUPT`. `NOSPACE` would let deletes and the expiry of leases through.
    fn fence(&self) -> BoxFuture<'_, EtcdResult<i64>> {
        Box::pin(async {
            let alarm = AlarmRequest {
                action: alarm_request::AlarmAction::Activate.into(),
                member_id: self.status().await?.header.unwrap_or_default().member_id,
                alarm: AlarmType::Corrupt.into(),
            };
            let send = |channel, it| async move { MaintenanceClient::new(channel).alarm(it).await };
            Ok(self.call(|| alarm, send).await?.header.unwrap_or_default().revision)
        })
    }
}
