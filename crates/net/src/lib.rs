//! Connections between processes, and within one process.
//!
//! A server accepts connections from a [`Listener`], a client opens them with a [`Dialer`]. Both
//! exist for TCP, for TCP with TLS, and for a [`LocalNetwork`], which connects servers and clients
//! of one process through memory. A connection is a stream of bytes in every case. What runs on it
//! is the same: HTTP/2, gRPC, its limits and its shutdown.
//!
//! ```text
//!   Dialer::Tcp   ══ socket ══▶ Listener::Sockets ─┐
//!   Dialer::Tls   ══ socket ══▶ Listener::Sockets ─┼─▶ Acceptor ─▶ ByteStream
//!   Dialer::Local ── memory ──▶ Listener::Local   ─┘
//! ```
//!
//! Every outgoing connection has [`ConnectionDeadlines`].
//!
//! The servers of a local network open no sockets, and its clients reach nothing outside of the
//! process.

mod activity;
mod causes;
mod deadlines;
mod dialer;
mod listener;
mod local;
mod opening;
mod runtime;
mod socket;
mod tls;

pub use activity::ChannelActivity;
pub use causes::{root_cause, with_causes};
pub use deadlines::ConnectionDeadlines;
pub use dialer::{Dialer, without_scheme};
pub use kiva_http2::Http2Channel;
pub use listener::{Acceptor, BoundSocket, ByteStream, DetachedStream, Listener};
pub use local::{LocalListener, LocalNetwork};
pub use opening::OPEN_TIME_MAX;
pub use tls::{
    AllowedNames, CertificateAuthority, CertificateExpiry, CertificateUse, ClientCertificate,
    ClientTls, HttpVersion, Identity, IdentityKind, IssueError, IssuedCertificate, MaybeTlsStream,
    NamePolicy, ServerTls, TlsCredentials, TlsFileError, TlsFiles, TlsHandshakeError, TlsMode,
    TlsStatus, Validity,
};
