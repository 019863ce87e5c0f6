//! Recognition of clients: the one place that decides how each is treated.
//!
//! Requests do not name their client, so it is told by signs. Only a known sign earns a capability.
//! A client without one, or with a new one, gets every safeguard.
//!
//! | client | signs | [capabilities](ClientCapabilities) |
//! |---|---|---|
//! | Kiva's | fields of its own in the context | standard, and those that it states |
//! | Go | the user agent of gRPC for Go, and a time limit | standard |
//! | TiDB | the same, and a resource group | standard, as a SQL server |
//! | Java | the user agent of gRPC for Java | none |
//! | Rust 0.4 | the user agent of tonic | none |
//! | Python, Rust before 0.4 | that of tonic 0.10, and no support for compression | none |

use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::HeaderMap;
use axum::http::header::USER_AGENT;
use kiva_kv::ClientCapabilities;
use kiva_proto::kvrpcpb::Context;

/// gRPC library of a call, as its headers show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GrpcLibrary {
    Unknown,
    Go,
    Java,
    Tonic,
    /// Tonic as the Python client sets it up.
    PlainTonic,
}

/// Client of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientKind {
    Unknown,
    Kiva,
    Go,
    TiDb,
    Java,
    Rust,
    /// The Python client, or the Rust client before 0.4, which it wraps.
    Python,
}

/// Kinds of clients that this process has logged.
static IS_LOGGED: [AtomicBool; 7] = [const { AtomicBool::new(false) }; 7];

impl GrpcLibrary {
    /// All libraries, each at the position of its number.
    pub(super) const ALL: [Self; 5] =
        [Self::Unknown, Self::Go, Self::Java, Self::Tonic, Self::PlainTonic];

    pub(super) fn of(headers: &HeaderMap) -> Self {
        let agent = headers.get(USER_AGENT).map_or(&[][..], |agent| agent.as_bytes());
        // An application may put its own name first.
        match agent.rsplit(|byte| *byte == b' ').next().unwrap_or_default() {
            it if it.starts_with(b"grpc-go/") => Self::Go,
            it if it.starts_with(b"grpc-java") => Self::Java,
            it if it.starts_with(b"tonic/0.10.")
                && !headers.contains_key("grpc-accept-encoding") =>
            {
                Self::PlainTonic
            }
            it if it.starts_with(b"tonic/") => Self::Tonic,
            _ => Self::Unknown,
        }
    }
}

impl ClientKind {
    pub(super) fn of(library: GrpcLibrary, context: &Context) -> Self {
        let group = context.resource_control_context.as_ref();
        let has_group = group.is_some_and(|it| !it.resource_group_name.is_empty());
        match library {
            _ if context.asks_for_less || context.awaits_commit_ts => Self::Kiva,
            GrpcLibrary::Go if context.max_execution_duration_ms == 0 => Self::Unknown,
            GrpcLibrary::Go if has_group => Self::TiDb,
            GrpcLibrary::Go => Self::Go,
            GrpcLibrary::Java => Self::Java,
            GrpcLibrary::Tonic => Self::Rust,
            GrpcLibrary::PlainTonic => Self::Python,
            GrpcLibrary::Unknown => Self::Unknown,
        }
    }

    pub(super) fn capabilities(self, context: &Context) -> ClientCapabilities {
        let Context { asks_for_less, awaits_commit_ts, .. } = *context;
        let standard = ClientCapabilities::STANDARD;
        match self {
            Self::Kiva => ClientCapabilities { asks_for_less, awaits_commit_ts, ..standard },
            Self::Go => standard,
            Self::TiDb => ClientCapabilities { is_sql: true, ..standard },
            // The Rust client lacks each of them, and nobody has checked the others.
            Self::Java | Self::Rust | Self::Python | Self::Unknown => ClientCapabilities::default(),
        }
    }

    /// Returns true if it accepts responses of 4 MiB only, whatever its settings. A Rust 0.4 client
    /// with that default looks like one with a higher limit.
    pub(super) fn has_fixed_response_limit(self) -> bool {
        self == Self::Python
    }

    /// Returns the client whose form of errors it gets on a batch stream, which has no status.
    pub(super) fn on_batch_stream(self) -> Self {
        if self == Self::Kiva { self } else { Self::Go }
    }

    /// Logs the first request of each kind, so that an operator can see how clients are treated.
    pub(super) fn log_once(self) {
        let is_logged = &IS_LOGGED[self as usize];
        if !is_logged.load(Ordering::Relaxed) && !is_logged.swap(true, Ordering::Relaxed) {
            tracing::info!("serving a client of kind {self:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use kiva_proto::kvrpcpb::ResourceControlContext;

    use super::*;

    fn recognise(agent: &'static str, compresses: bool, context: &Context) -> ClientKind {
        let mut headers = HeaderMap::new();
        if !agent.is_empty() {
            headers.insert(USER_AGENT, agent.parse().expect("it is text"));
        }
        if compresses {
            headers.insert("grpc-accept-encoding", "gzip".parse().expect("it is text"));
        }
        ClientKind::of(GrpcLibrary::of(&headers), context)
    }

    fn with_time_limit() -> Context {
        Context { max_execution_duration_ms: 20_000, ..Context::default() }
    }

    fn with_resource_group() -> Context {
        let group =
            ResourceControlContext { resource_group_name: "default".into(), ..<_>::default() };
        Context { resource_control_context: Some(Box::new(group)), ..with_time_limit() }
    }

    #[test]
    fn each_client_is_told_by_its_signs() {
        let own = Context { awaits_commit_ts: true, ..with_time_limit() };
        for (agent, compresses, context, expected) in [
            ("tonic/0.14.9", false, own, ClientKind::Kiva),
            ("grpc-go/1.64.0", false, with_time_limit(), ClientKind::Go),
            ("shop/2 grpc-go/1.64.0", true, with_time_limit(), ClientKind::Go),
            ("grpc-go/1.64.0", true, with_resource_group(), ClientKind::TiDb),
            ("grpc-java-netty/1.48.0", true, Context::default(), ClientKind::Java),
            ("tonic/0.10.2", true, Context::default(), ClientKind::Rust),
            ("tonic/0.10.2", false, Context::default(), ClientKind::Python),
        ] {
            assert_eq!(recognise(agent, compresses, &context), expected);
        }
        assert!(GrpcLibrary::ALL.iter().enumerate().all(|(at, library)| *library as usize == at));
    }

    #[test]
    fn a_missing_or_new_sign_earns_no_capability() {
        for (agent, context) in [
            // A later Rust client, which sends what only the Go client does today.
            ("tonic/0.15.0", with_resource_group()),
            ("grpc-go/1.64.0", Context::default()),
            ("grpc-go/1.64.0 proxy/1", with_time_limit()),
            ("grpc-c++/1.60.0", with_time_limit()),
            ("", with_time_limit()),
        ] {
            let capabilities = recognise(agent, true, &context).capabilities(&context);
            assert_eq!(capabilities, ClientCapabilities::default(), "{agent}");
        }
    }
}
