//! Client's side of the handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::error::{TlsHandshakeError, explain};
use super::{MaybeTlsStream, TlsCredentials, TlsMode, TlsStatus, provider};
use crate::listener::ByteStream;
use crate::opening::connect_tcp;

/// Protocol that a client announces in its handshake (ALPN).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpVersion {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2, and so gRPC.
    Http2,
}

impl HttpVersion {
    pub(super) fn alpn(self) -> Vec<u8> {
        match self {
            Self::Http1 => b"http/1.1".to_vec(),
            Self::Http2 => b"h2".to_vec(),
        }
    }
}

/// Settings of outgoing connections.
#[derive(Clone, Debug)]
pub struct ClientTls {
    credentials: TlsCredentials,
    mode: TlsMode,
    verifies_servers: bool,
}

impl ClientTls {
    /// Verifies servers against the CA of `credentials`. Without a CA no connection opens.
    pub fn new(credentials: TlsCredentials, mode: TlsMode) -> Self {
        Self { credentials, mode, verifies_servers: true }
    }

    /// Encrypts, but accepts the certificate of any server: etcd's `--peer-auto-tls`.
    pub fn unverified(credentials: TlsCredentials, mode: TlsMode) -> Self {
        Self { credentials, mode, verifies_servers: false }
    }

    /// Returns the treatment of servers without TLS.
    pub fn mode(&self) -> TlsMode {
        self.mode
    }

    /// Returns the certificates.
    pub fn credentials(&self) -> &TlsCredentials {
        &self.credentials
    }

    pub(crate) fn status(&self) -> TlsStatus {
        TlsStatus {
            mode: self.mode,
            certificates: self.credentials.expiry(),
            reload_error: self.credentials.reload_error().map(|error| error.to_string()),
        }
    }

    /// Connects to `HOST:PORT` at one of its `targets`. In [`TlsMode::Accept`] only a server that
    /// answers in another protocol gets a plain connection: a wrong certificate must not go
    /// unnoticed.
    pub(crate) async fn open(
        &self,
        address: &str,
        targets: &[SocketAddr],
        version: HttpVersion,
    ) -> io::Result<MaybeTlsStream<ByteStream>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let socket = connect_tcp(targets).await?;
        let error = match self.connector(version)?.connect(name, socket).await {
            Ok(stream) => return Ok(MaybeTlsStream::tls(stream)),
            Err(error) => error,
        };
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
        match (cause, self.mode) {
            (Some(Error::InvalidMessage(_)), TlsMode::Accept) => {
                connect_tcp(targets).await.map(MaybeTlsStream::plain)
            }
            (Some(Error::InvalidMessage(_)), TlsMode::Required) => {
                Err(io::Error::new(io::ErrorKind::InvalidData, TlsHandshakeError::NotTls))
            }
            _ => Err(explain(error)),
        }
    }

    fn connector(&self, version: HttpVersion) -> io::Result<TlsConnector> {
        self.credentials.reload_if_changed();
        let material = self.credentials.current();
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?;
        let builder = match (&material.verifiers, self.verifies_servers) {
            (_, false) => builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyServer)),
            (Some(verifiers), true) => builder.with_webpki_verifier(verifiers.servers.clone()),
            (None, true) => return Err(io::Error::other("no CA is set to verify the server")),
        };
        let mut config = match material.own.clone() {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![version.alpn()];
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config).into())
    }
}

/// Verifier that accepts any certificate of which the server has the key.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, signed, &provider().signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signed, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
