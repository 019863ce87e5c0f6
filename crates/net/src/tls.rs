//! TLS on top of TCP.
//!
//! ```text
//!  TlsFiles ─▶ TlsCredentials ─┬─▶ ClientTls ─▶ Dialer::Tls
//!              (reloaded)      └─▶ ServerTls ─▶ Listener ─▶ Identity of each client
//! ```
//!
//! Invariants:
//!
//! - Credentials are replaced as a whole, and only by files that pass all checks of the start.
//! - Sessions are not resumed: each connection verifies a certificate against the current files.
//! - Every configuration names its cryptography. The default of the process is neither read nor
//!   set, because it belongs to the program that embeds this crate.

mod client;
mod credentials;
mod error;
mod identity;
mod issue;
mod lenient;
mod material;
mod p521;
mod server;
mod stream;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, LazyLock};

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

pub use client::{ClientTls, HttpVersion};
pub use credentials::{CertificateExpiry, TlsCredentials, TlsFiles, TlsStatus};
pub use error::{TlsFileError, TlsHandshakeError};
pub use identity::{AllowedNames, Identity, IdentityKind, NamePolicy};
pub use issue::{CertificateAuthority, CertificateUse, IssueError, IssuedCertificate, Validity};
pub use server::{ClientCertificate, ServerTls};
pub use stream::MaybeTlsStream;

/// Treatment of peers that do not speak TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsMode {
    /// Plain connections are accepted, and opened to servers without TLS. This protects nothing,
    /// but lets a cluster change over one process at a time.
    Accept,
    /// All connections use TLS.
    Required,
}

impl fmt::Display for TlsMode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Accept => "accept",
            Self::Required => "required",
        })
    }
}

#[allow(deprecated, reason = "the successor with post-quantum key exchange needs cmake")]
fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(p521::with_p521(ring::default_provider())));
    PROVIDER.clone()
}
