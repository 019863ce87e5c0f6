//! Server's side of the handshake.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{CertificateError, DEFAULT_VERSIONS, Error, ServerConfig, version};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::error::explain;
use super::identity::CertificateNames;
use super::material::Material;
use super::{
    ClientTls, HttpVersion, Identity, MaybeTlsStream, NamePolicy, TlsCredentials, TlsMode, provider,
};
use crate::runtime::now;

/// Settings of a port.
#[derive(Clone, Debug)]
pub struct ServerTls {
    /// Certificates of the port. Without a CA, clients are not asked for theirs.
    pub credentials: TlsCredentials,
    /// Treatment of plain connections.
    pub mode: TlsMode,
    /// True if the handshake fails without a client certificate. Otherwise such a client connects,
    /// and has no identity. A certificate that is sent must be valid in both cases.
    pub demands_certificate: bool,
    /// True to refuse TLS 1.2.
    pub demands_tls13: bool,
    /// Kinds of clients by their names.
    pub names: NamePolicy,
    /// Settings of the connections that the server opens itself.
    pub outgoing: ClientTls,
}

/// Verified certificate of the client of one connection.
pub struct ClientCertificate {
    /// Name and kind of the client.
    pub identity: Identity,
    chain: Vec<CertificateDer<'static>>,
    verified_at: UnixTime,
    material: watch::Receiver<Arc<Material>>,
}

impl ServerTls {
    /// Creates the settings of a port that admits clients without a certificate, and opens its own
    /// connections with the same files.
    pub fn new(credentials: TlsCredentials, mode: TlsMode, names: NamePolicy) -> Self {
        let outgoing = ClientTls::new(credentials.clone(), mode);
        Self {
            credentials,
            mode,
            demands_certificate: false,
            demands_tls13: false,
            names,
            outgoing,
        }
    }

    /// Performs the handshake, without a timeout. After a failure the stream is returned with the
    /// error: if it is closed at once, the client may miss the alert with the reason.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> Result<(MaybeTlsStream<S>, Option<ClientCertificate>), (io::Error, S)> {
        let mut changes = self.credentials.subscribe();
        let verified_at = now();
        let material = changes.borrow_and_update().clone();
        let acceptor = match self.acceptor(&material) {
            Ok(acceptor) => acceptor,
            Err(error) => return Err((error, stream)),
        };
        let accepted = acceptor.accept(stream).into_fallible().await;
        let stream = accepted.map_err(|(error, stream)| (explain(error), stream))?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| {
            let (_, own) = X509Certificate::from_der(chain.first()?).ok()?;
            let identity = self.names.identify(&CertificateNames::of(&own));
            let chain = chain.to_vec();
            Some(ClientCertificate { identity, chain, verified_at, material: changes })
        });
        Ok((MaybeTlsStream::tls(stream), certificate))
    }

    fn acceptor(&self, material: &Material) -> io::Result<TlsAcceptor> {
        let own = material.own.clone().ok_or_else(|| io::Error::other("no certificate is set"))?;
        let verifier = match &material.verifiers {
            Some(verifiers) if self.demands_certificate => verifiers.clients.clone(),
            Some(verifiers) => verifiers.optional_clients.clone(),
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let tls13 = [&version::TLS13];
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(if self.demands_tls13 { &tls13 } else { DEFAULT_VERSIONS })
            .map_err(io::Error::other)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.alpn_protocols = vec![HttpVersion::Http2.alpn(), HttpVersion::Http1.alpn()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config).into())
    }
}

impl ClientCertificate {
    /// Resolves when a reloaded revocation list names the certificate. Neither its expiry nor a
    /// change of the CA has this effect, so that a renewal breaks no connection.
    pub async fn revoked(mut self) {
        while self.material.changed().await.is_ok() {
            let material = self.material.borrow_and_update().clone();
            if let (Some(verifiers), Some((own, issuers))) =
                (&material.verifiers, self.chain.split_first())
                && let Err(Error::InvalidCertificate(CertificateError::Revoked)) =
                    verifiers.clients.verify_client_cert(own, issuers, self.verified_at)
            {
                return;
            }
        }
        std::future::pending().await
    }
}
