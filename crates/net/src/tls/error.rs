//! Errors of certificates and handshakes, in words that name the cause.

use std::io;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};
use x509_parser::time::ASN1Time;

/// Unusable file of certificates, keys or revocations.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{} {reason}", path.display())]
pub struct TlsFileError {
    path: PathBuf,
    reason: String,
}

impl TlsFileError {
    /// Creates an error. `reason` follows the path in a sentence.
    pub(super) fn new(path: &Path, reason: impl Into<String>) -> Self {
        Self { path: path.to_owned(), reason: reason.into() }
    }
}

/// Failed handshake, which fails again until certificates or settings change. It is the cause of an
/// [`io::Error`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsHandshakeError {
    /// The peer has answered in another protocol.
    #[error("the peer does not speak TLS")]
    NotTls,
    /// The peer's certificate was refused here.
    #[error("the peer's certificate {0}")]
    PeerCertificate(String),
    /// The peer has refused the certificate of this side.
    #[error("the peer refuses our certificate, which {0}")]
    OwnCertificate(&'static str),
}

impl TlsHandshakeError {
    /// Returns the cause of an error, if it is a failed handshake.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// Replaces an error of the TLS library by a [`TlsHandshakeError`], if one applies. In TLS 1.3 a
/// client learns only at its first read that its certificate was refused.
pub(super) fn explain(error: io::Error) -> io::Error {
    let explained = match error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) {
        Some(cause @ (Error::InvalidCertificate(_) | Error::NoCertificatesPresented)) => {
            TlsHandshakeError::PeerCertificate(describe(cause))
        }
        Some(Error::AlertReceived(alert)) => TlsHandshakeError::OwnCertificate(match alert {
            AlertDescription::CertificateExpired => "has expired or is not valid yet",
            AlertDescription::CertificateRevoked => "is revoked",
            AlertDescription::CertificateRequired => "is missing",
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "is signed by a CA that it does not trust"
            }
            AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate => "is not valid for this name or purpose",
            _ => return error,
        }),
        _ => return error,
    };
    io::Error::new(io::ErrorKind::InvalidData, explained)
}

/// Returns the fault of a certificate, to follow its name in a sentence.
pub(super) fn describe(error: &Error) -> String {
    let date = |time: &UnixTime| date(i64::try_from(time.as_secs()).unwrap_or(i64::MAX));
    let fault = match error {
        Error::InvalidCertificate(fault) => fault,
        Error::NoCertificatesPresented => return "is missing".into(),
        other => return format!("is unusable: {other}"),
    };
    match fault {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired on {}", date(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}: check the clocks", date(not_before))
        }
        CertificateError::Revoked => "is revoked".into(),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is signed by another CA than the trusted one".into()
        }
        CertificateError::NotValidForNameContext { expected, .. } => {
            format!("does not have {} among its subject alternative names", expected.to_str())
        }
        other => format!("is unusable: {other}"),
    }
}

/// Formats Unix seconds.
pub(super) fn date(seconds: i64) -> String {
    let Ok(time) = ASN1Time::from_timestamp(seconds) else { return seconds.to_string() };
    let time = time.to_datetime();
    format!("{} {:02}:{:02}:{:02} UTC", time.date(), time.hour(), time.minute(), time.second())
}
