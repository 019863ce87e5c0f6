//! TLS on a port: handshakes, the check of each request, and the upkeep of the certificates.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::Request;
use axum::http::header::USER_AGENT;
use kiva_base::Clock;
use kiva_net::{
    ByteStream, ClientCertificate, Identity, IdentityKind, MaybeTlsStream, ServerTls,
    TlsCredentials, TlsMode,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info, warn};

use super::ConnectionCount;
use super::connections::CallerKind;
use super::front::{Affinity, MovableSocket};
use crate::access::{self, AccessDenied, Admission, CallClass, UserTable};
use crate::clock::SystemClock;
use crate::grpc::STORE_AGENT;
use crate::limits::{
    CERTIFICATE_RELOAD_INTERVAL, EXPIRY_WARNING_AHEAD, EXPIRY_WARNING_INTERVAL, HANDSHAKE_TIMEOUT,
    REFUSAL_LOG_INTERVAL, REFUSED_BYTES_MAX, USERS_CHECK_INTERVAL, USERS_WAIT_MAX,
};
use crate::throttle::is_due;

/// Answer to a plain connection. Kiva's client recognises the header `server`.
const TLS_REQUIRED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nserver: kiva-tls\r\n\
    content-type: text/plain\r\ncontent-length: 32\r\nconnection: close\r\n\r\n\
    this port speaks TLS: use HTTPS\n";

/// TLS settings and open connections of one port.
#[derive(Debug)]
pub(crate) struct PortSecurity {
    tls: Option<Arc<ServerTls>>,
    plain_connections: Arc<AtomicUsize>,
    tls_connections: Arc<AtomicUsize>,
}

/// Connection after its handshake.
pub(super) struct SecuredConnection {
    pub(super) stream: MaybeTlsStream<MovableSocket>,
    pub(super) guard: RequestGuard,
    pub(super) certificate: Option<ClientCertificate>,
    pub(super) count: ConnectionCount,
}

impl PortSecurity {
    pub(super) fn new(tls: Option<Arc<ServerTls>>) -> Self {
        Self { tls, plain_connections: Arc::default(), tls_connections: Arc::default() }
    }

    /// Returns the numbers of the open connections without and with TLS.
    pub(crate) fn connections(&self) -> (usize, usize) {
        let load = |count: &AtomicUsize| count.load(Ordering::Relaxed);
        (load(&self.plain_connections), load(&self.tls_connections))
    }

    /// Returns the certificates of the port and of the connections that its server opens.
    pub(crate) fn credentials(&self) -> impl Iterator<Item = &TlsCredentials> {
        self.tls.iter().flat_map(|tls| [&tls.credentials, tls.outgoing.credentials()])
    }

    /// Takes up new files before a connection is handed to a runtime, so that runtimes read none.
    pub(super) fn on_connection(&self) {
        if let Some(tls) = &self.tls {
            tls.credentials.reload_if_changed();
        }
    }

    /// Reloads the certificates at intervals, and warns of their end. Never returns.
    pub(super) async fn maintain(&self) {
        if self.tls.is_none() {
            return pending().await;
        }
        loop {
            for credentials in self.credentials() {
                credentials.reload();
                warn_of_expiry(credentials);
            }
            sleep(CERTIFICATE_RELOAD_INTERVAL).await;
        }
    }

    /// Performs the handshake that the port and the client ask for. `None` if there is no
    /// connection to serve.
    pub(super) async fn secure(
        &self,
        stream: ByteStream,
        affinity: &Affinity,
    ) -> Option<SecuredConnection> {
        let address = stream.addresses().map(|(peer, _)| peer);
        let (stream, certificate) = match &self.tls {
            None => (MaybeTlsStream::plain(affinity.socket(stream)), None),
            Some(tls) => {
                let handshake = Box::pin(handshake(tls, stream, affinity, address));
                timeout(HANDSHAKE_TIMEOUT, handshake).await.ok()??
            }
        };
        let verifying = self.tls.as_ref().filter(|tls| stream.is_tls() && tls.credentials.has_ca());
        let identity = certificate.as_ref().map(|certificate| certificate.identity.clone());
        let guard = RequestGuard { rights: verifying.map(|tls| tls.mode), identity, address };
        let open = if stream.is_tls() { &self.tls_connections } else { &self.plain_connections };
        let count = ConnectionCount::on(open);
        Some(SecuredConnection { stream, guard, certificate, count })
    }
}

async fn handshake(
    tls: &ServerTls,
    stream: ByteStream,
    affinity: &Affinity,
    peer: Option<SocketAddr>,
) -> Option<(MaybeTlsStream<MovableSocket>, Option<ClientCertificate>)> {
    let is_tls = stream.begins_with_tls().await.ok()?;
    let socket = affinity.socket(stream);
    let (reason, answer, socket) = match (is_tls, tls.mode) {
        (false, TlsMode::Accept) => return Some((MaybeTlsStream::plain(socket), None)),
        (false, TlsMode::Required) => ("TLS is required".to_owned(), TLS_REQUIRED, socket),
        (true, _) => match tls.accept(socket).await {
            Ok(accepted) => return Some(accepted),
            // A client that hangs up, for example after its timeout, was not refused.
            Err((error, _)) if error.kind() != ErrorKind::InvalidData => return None,
            Err((error, socket)) => (error.to_string(), &[][..], socket),
        },
    };
    let peer = peer?;
    if is_due(format!("{} {reason}", peer.ip()), REFUSAL_LOG_INTERVAL) {
        warn!(%peer, reason, "refused a connection");
    }
    if let Err(error) = close(socket, answer).await {
        debug!(%error, "connection closed");
    }
    None
}

/// Sends last bytes, and waits for the client to close. A socket that is closed with unread bytes
/// is reset, which may discard the answer.
async fn close(mut socket: impl AsyncRead + AsyncWrite + Unpin, answer: &[u8]) -> io::Result<u64> {
    socket.write_all(answer).await?;
    socket.shutdown().await?;
    copy(&mut socket.take(REFUSED_BYTES_MAX), &mut sink()).await
}

/// Resolves when the certificate of a connection is revoked.
pub(super) async fn revoked(certificate: Option<ClientCertificate>) {
    let Some(certificate) = certificate else { return pending().await };
    let identity = certificate.identity.clone();
    Box::pin(certificate.revoked()).await;
    warn!(%identity, "closing a connection: its certificate is revoked");
}

/// Checker of the requests of one connection.
pub(super) struct RequestGuard {
    /// Mode of the port; `None` if the connection cannot have an identity.
    rights: Option<TlsMode>,
    identity: Option<Identity>,
    address: Option<SocketAddr>,
}

impl RequestGuard {
    /// Returns true if the connection may make only the calls that need no certificate.
    pub(super) fn is_anonymous(&self) -> bool {
        let kind = self.identity.as_ref().map(|identity| identity.kind);
        self.rights == Some(TlsMode::Required) && kind.is_none_or(|it| it == IdentityKind::Unlisted)
    }

    /// Returns the kind of the sender of an admitted request. Without certificates only the request
    /// tells.
    pub(super) fn caller<B>(&self, request: &Request<B>) -> CallerKind {
        let agent = request.headers().get(USER_AGENT);
        let is_node = match &self.identity {
            Some(identity) => identity.kind == IdentityKind::Node,
            None => agent.is_some_and(|it| it.as_bytes().starts_with(STORE_AGENT.as_bytes())),
        };
        match access::class_of(request.method(), request.uri().path()) {
            Some(CallClass::Open) => CallerKind::Probe,
            Some(CallClass::Node) => CallerKind::Node,
            _ if is_node || request.headers().contains_key(access::FORWARDED) => CallerKind::Node,
            _ => CallerKind::Client,
        }
    }

    /// Checks a request, and adds the identity of its sender. In [`TlsMode::Accept`] a missing
    /// right is only logged. Returns what the call needs to go on, if it is that of a user.
    pub(super) fn admit<B>(
        &self,
        request: &mut Request<B>,
        users: Option<&UserTable>,
    ) -> Result<Option<Admission>, AccessDenied> {
        if let Err(denied) = access::check_origin(request) {
            self.log(request, &denied, "refused a request");
            return Err(denied);
        }
        let Some(mode) = self.rights else { return Ok(None) };
        if mode == TlsMode::Accept {
            request.extensions_mut().insert(access::NotEnforced);
        }
        let by_call = access::authorize(request, self.identity.as_ref());
        let by_user = |class| {
            let admission = users.map_or(Ok(None), |it| access::admit_user(it, request, class))?;
            Ok((class, admission))
        };
        match (by_call.and_then(by_user), mode) {
            (Ok((class, admission)), _) => {
                if class == CallClass::Operate {
                    self.audit(request);
                }
                return Ok(admission.filter(|_| mode == TlsMode::Required));
            }
            (Err(AccessDenied::UnknownPath { .. }), TlsMode::Accept) => {}
            (Err(unknown @ AccessDenied::UnknownPath { .. }), _) => return Err(unknown),
            (Err(denied), TlsMode::Accept) => {
                self.log(request, &denied, "serving a request that `required` will refuse");
            }
            (Err(denied), TlsMode::Required) => {
                self.log(request, &denied, "refused a request");
                return Err(denied);
            }
        }
        Ok(None)
    }

    /// Waits a moment if the server would refuse this client only because it has just started.
    pub(super) async fn wait_for_users(&self, users: Option<&UserTable>) {
        let is_user = self.identity.as_ref().is_some_and(|it| it.kind != IdentityKind::Node);
        let Some(users) = users.filter(|_| is_user) else { return };
        let deadline = SystemClock.now() + USERS_WAIT_MAX;
        while users.version().is_none() && SystemClock.now() < deadline {
            SystemClock.sleep(USERS_CHECK_INTERVAL).await;
        }
    }

    /// Records a call of class operate, where it enters the cluster.
    fn audit<B>(&self, request: &Request<B>) {
        if let (Some(identity), Some(peer)) = (&self.identity, self.address)
            && !request.headers().contains_key(access::FORWARDED)
            // Stores allocate ids as a matter of routine.
            && !(identity.kind == IdentityKind::Node && request.uri().path().ends_with("/AllocID"))
        {
            let name = &*identity.name;
            let call = call(request);
            info!(target: "audit", name, %peer, call, "admitted a call of class operate");
        }
    }

    fn log<B>(&self, request: &Request<B>, denied: &AccessDenied, outcome: &str) {
        let Some(peer) = self.address else { return };
        let call = call(request);
        let reason = denied.to_string();
        if is_due(format!("{} {call} {reason}", peer.ip()), REFUSAL_LOG_INTERVAL) {
            warn!(target: "audit", %peer, call, reason, "{outcome}");
        }
    }
}

/// Returns method and path of a request for the log, without the keys that a long path may have.
fn call<B>(request: &Request<B>) -> String {
    let path = request.uri().path();
    let path = path.find("/key/").map_or(path, |position| &path[..position + "/key".len()]);
    format!("{:.16} {path:.100}", request.method().as_str())
}

fn warn_of_expiry(credentials: &TlsCredentials) {
    let now_s = i64::try_from(SystemClock.wall_ms() / 1_000).unwrap_or(i64::MAX);
    for expiry in credentials.expiry() {
        let left = u64::try_from(expiry.not_after_s - now_s).ok().map(Duration::from_secs);
        let file = expiry.path.display();
        let end = expiry.date();
        let is_due = || is_due(format!("{file} {end} {}", left.is_some()), EXPIRY_WARNING_INTERVAL);
        match left {
            None if is_due() => {
                error!(%file, end, "a certificate has expired: new connections fail; replace it");
            }
            Some(left) if left < EXPIRY_WARNING_AHEAD && is_due() => {
                warn!(%file, end, "a certificate expires soon: replace it");
            }
            _ => {}
        }
    }
}
