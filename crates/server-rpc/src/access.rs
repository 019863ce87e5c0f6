//! Authorization: decides for each request whether its sender may make it.
//!
//! Clients and nodes share ports, so the right depends on the [class of the call](classes) and on
//! the [`Identity`] in the sender's certificate. An admitted request has that identity in its
//! extensions. A scheduler member that forwards a request to the leader names the sender in a
//! header, which the leader believes from nodes only.
//!
//! [Users and roles](users) restrict the callers further, once they are enabled.
//!
//! Invariants:
//!
//! - The check precedes all routing. With TLS required, a path without a class reaches no handler.
//! - A forwarded request has the rights of its first sender, never those of the forwarding node.

pub mod audit;
mod classes;
pub mod policy_http;
mod users;

use axum::Json;
use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HOST, ORIGIN};
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use axum::response::IntoResponse;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kiva_auth::ADMIN_CALL;
use kiva_net::{Identity, IdentityKind};
use serde_json::json;
use tonic::{Code, Status};

use crate::grpc::is_grpc;

pub(crate) use classes::{class_of, is_node_method};
pub(crate) use kiva_api::commands::CallClass;
pub use kiva_auth::UserTable;
pub use users::Caller;
pub(crate) use users::{Admission, admit_user};

/// Header of a forwarded call, which must not be forwarded again.
pub const FORWARDED: HeaderName = HeaderName::from_static("kiva-handed-on");

/// Header with the first sender of a forwarded call: its kind, a space, and its name in Base64.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("kiva-identity");

/// Names of the kinds in [`FORWARDED_FOR`].
const KINDS: [(IdentityKind, &str); 4] = [
    (IdentityKind::Unlisted, "unlisted"),
    (IdentityKind::Client, "client"),
    (IdentityKind::Admin, "admin"),
    (IdentityKind::Node, "node"),
];

/// Extension of a request on a port that only logs missing rights.
#[derive(Clone)]
pub(crate) struct NotEnforced;

/// Reasons why a request is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AccessDenied {
    /// A page of another site has made a browser send the request.
    #[error("a page of another origin must not change anything here")]
    ForeignOrigin,
    /// The sender has no certificate.
    #[error("a client certificate is required")]
    Anonymous,
    /// The certificate has none of the allowed names.
    #[error("the certificate of {0} is valid, but has none of the allowed names")]
    Unlisted(Identity),
    /// A client has called a method of class operate.
    #[error("only administrators may make this call, and {0} is not in `admin-cert-cn`")]
    NotAdmin(Identity),
    /// A client has called a method of class node, or claims to forward a call.
    #[error("only stores and schedulers may make this call, and {0} is not in `node-cert-cn`")]
    NotNode(Identity),
    /// Users are enabled, and the certificate's name is none.
    #[error("unknown user {0}: an administrator can add it with `kiva ctl user add`")]
    NoUser(Identity),
    /// The roles of a user do not allow an action.
    #[error("user {0} may not {1}")]
    NoRight(Identity, String),
    /// The server has not loaded the users yet.
    #[error("the server is starting, and does not know the users yet")]
    UsersUnknown,
    /// The connection has found no place among those of clients.
    #[error("the server has its limit of {0} client connections: close some, or try again later")]
    TooManyConnections(usize),
    /// The path has no class.
    #[error("{}", advice.unwrap_or("no handler for this path"))]
    UnknownPath {
        /// Alternative for the users of a known tool.
        advice: Option<&'static str>,
    },
}

impl AccessDenied {
    /// Returns the response, as gRPC or JSON according to the headers of the request.
    pub(crate) fn into_response(self, request: &HeaderMap) -> Response<Body> {
        let (code, status) = match self {
            Self::Anonymous => (Code::Unauthenticated, StatusCode::UNAUTHORIZED),
            Self::UsersUnknown | Self::TooManyConnections(_) => {
                (Code::Unavailable, StatusCode::SERVICE_UNAVAILABLE)
            }
            // Clients fall back to an older method on this code.
            Self::UnknownPath { .. } => (Code::Unimplemented, StatusCode::NOT_FOUND),
            _ => (Code::PermissionDenied, StatusCode::FORBIDDEN),
        };
        if request.get(CONTENT_TYPE).is_some_and(is_grpc) {
            Status::new(code, self.to_string()).into_http()
        } else {
            (status, Json(json!({ "error": self.to_string() }))).into_response()
        }
    }
}

/// Refuses a change that a browser sends for a page of another origin. Any page can post to any
/// address, also to a loopback one, and the browser adds its client certificate.
pub(crate) fn check_origin<B>(request: &mut Request<B>) -> Result<(), AccessDenied> {
    let headers = request.headers();
    let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let host = host.or_else(|| request.uri().authority().map(|authority| authority.as_str()));
    let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    let is_own = match headers.get("sec-fetch-site") {
        // The browser's own verdict is also right behind a proxy that rewrites the host.
        Some(site) => site == "same-origin",
        None => origin.zip(host).is_some_and(|((_, it), host)| it.eq_ignore_ascii_case(host)),
    };
    if !is_own && !classes::is_read(request.method()) {
        return Err(AccessDenied::ForeignOrigin);
    }
    // The leader has another host name, and would refuse the forwarded request.
    request.headers_mut().remove(ORIGIN);
    Ok(())
}

/// Puts the sender's identity into the extensions of a request, and checks its rights. `peer` is
/// the identity of the connection.
pub(crate) fn authorize<B>(
    request: &mut Request<B>,
    peer: Option<&Identity>,
) -> Result<CallClass, AccessDenied> {
    let sender = if request.headers().contains_key(FORWARDED) {
        check(CallClass::Node, peer).map(|()| forwarded_for(request.headers()))?
    } else {
        peer.cloned()
    };
    let checked = match classes::class_of(request.method(), request.uri().path()) {
        Some(class) => check(class, sender.as_ref()).map(|()| class),
        None => {
            let advice = crate::grpc::unsupported::advice(request.uri().path());
            check(CallClass::Client, sender.as_ref()).and(Err(AccessDenied::UnknownPath { advice }))
        }
    };
    if let Some(sender) = sender {
        request.extensions_mut().insert(sender);
    }
    checked
}

/// Checks an admitted request that is of class operate because of its arguments, and records it in
/// the audit log. `sender` are its extensions, which have no identity without TLS.
pub fn check_operate(sender: &Extensions, call: &str) -> Result<(), Status> {
    let Some(identity) = sender.get::<Identity>() else { return Ok(()) };
    let as_user = |user: &Caller| user.check(|_| Err(ADMIN_CALL.to_owned()));
    let checked = check(CallClass::Operate, Some(identity))
        .and_then(|()| sender.get::<Caller>().map_or(Ok(()), as_user));
    match checked {
        Err(denied) if sender.get::<NotEnforced>().is_none() => {
            audit::refused_command(call, &denied);
            Err(Status::permission_denied(denied.to_string()))
        }
        _ => {
            audit::admitted_operation(identity, call);
            Ok(())
        }
    }
}

fn check(class: CallClass, sender: Option<&Identity>) -> Result<(), AccessDenied> {
    let (needed, denied): (_, fn(Identity) -> AccessDenied) = match class {
        CallClass::Open => return Ok(()),
        CallClass::Client => (IdentityKind::Client, AccessDenied::Unlisted),
        CallClass::Operate => (IdentityKind::Admin, AccessDenied::NotAdmin),
        CallClass::Node => (IdentityKind::Node, AccessDenied::NotNode),
    };
    match sender {
        None => Err(AccessDenied::Anonymous),
        Some(sender) if sender.kind >= needed => Ok(()),
        Some(sender) if sender.kind == IdentityKind::Unlisted => {
            Err(AccessDenied::Unlisted(sender.clone()))
        }
        Some(sender) => Err(denied(sender.clone())),
    }
}

/// Marks a request as forwarded, on behalf of the identity in its extensions.
pub fn mark_forwarded<B>(request: &mut Request<B>) {
    let sender = request.extensions().get::<Identity>().and_then(|sender| {
        let (_, kind) = KINDS.iter().find(|(kind, _)| *kind == sender.kind)?;
        HeaderValue::try_from(format!("{kind} {}", BASE64_STANDARD.encode(&*sender.name))).ok()
    });
    let headers = request.headers_mut();
    headers.insert(FORWARDED, HeaderValue::from_static("1"));
    // Either way a value that the client has sent is gone.
    match sender {
        Some(sender) => headers.insert(FORWARDED_FOR, sender),
        None => headers.remove(FORWARDED_FOR),
    };
}

fn forwarded_for(headers: &HeaderMap) -> Option<Identity> {
    let value = headers.get(FORWARDED_FOR)?.to_str().ok()?;
    let (kind, name) = value.split_once(' ').unwrap_or((value, ""));
    let (kind, _) = KINDS.into_iter().find(|(_, known)| *known == kind)?;
    let name = String::from_utf8(BASE64_STANDARD.decode(name).ok()?).ok()?;
    Some(Identity { name: name.into(), kind })
}

#[cfg(test)]
mod tests {
    use IdentityKind::{Admin, Client, Node, Unlisted};

    use super::*;

    fn identity(kind: IdentityKind) -> Identity {
        Identity { name: "Änn\r\n b".into(), kind }
    }

    fn post(path: &str, headers: &[(&str, &str)]) -> Request<()> {
        let add = |request: axum::http::request::Builder, &(name, value)| {
            request.header::<&str, &str>(name, value)
        };
        headers.iter().fold(Request::post(path), add).body(()).unwrap()
    }

    #[test]
    fn each_kind_has_the_rights_of_those_before_it() {
        let paths = [
            "/grpc.health.v1.Health/Check",
            "/tikvpb.Tikv/RawPut",
            "/kivapb.Cluster/RemoveStore",
            "/kivapb.Peers/Frames",
            "/pdpb.PD/New",
        ];
        for (kind, allowed) in
            [(None, 1), (Some(Unlisted), 1), (Some(Client), 2), (Some(Admin), 3), (Some(Node), 4)]
        {
            for (position, path) in paths.iter().enumerate() {
                let checked = authorize(&mut post(path, &[]), kind.map(identity).as_ref());
                assert_eq!(checked.is_ok(), position < allowed, "{kind:?} {path}");
            }
        }
    }

    #[test]
    fn a_forwarded_call_has_the_identity_of_its_first_sender() {
        let node = identity(Node);
        let through_a_follower = |path, sender: Option<Identity>| {
            let mut request = post(path, &[("kiva-identity", "node YQ==")]);
            let _ = authorize(&mut request, sender.as_ref());
            mark_forwarded(&mut request);
            request.extensions_mut().clear();
            authorize(&mut request, Some(&node)).map(|_| request.extensions_mut().remove())
        };
        let ann = identity(Admin);
        assert_eq!(through_a_follower("/pdpb.PD/Tso", Some(ann.clone())), Ok(Some(ann.clone())));
        assert_eq!(through_a_follower("/pdpb.PD/Tso", None), Err(AccessDenied::Anonymous));
        let denied = AccessDenied::NotNode(ann.clone());
        assert_eq!(through_a_follower("/pdpb.PD/PutStore", Some(ann.clone())), Err(denied.clone()));

        let claims = [("kiva-handed-on", "1"), ("kiva-identity", "node YQ==")];
        let mut request = post("/pdpb.PD/Tso", &claims);
        assert_eq!(authorize(&mut request, Some(&ann)), Err(denied));
        assert_eq!(request.extensions().get::<Identity>(), None);
    }

    #[test]
    fn only_pages_of_the_same_origin_may_change_anything() {
        let request = |more: &[_]| post("/v3/kv/put", &[&[("host", "db:2379")], more].concat());
        for own in [
            &[][..],
            &[("origin", "http://DB:2379")],
            &[("origin", "https://proxy"), ("sec-fetch-site", "same-origin")],
        ] {
            let mut request = request(own);
            assert_eq!(check_origin(&mut request), Ok(()), "{own:?}");
            assert!(!request.headers().contains_key(ORIGIN));
        }
        for foreign in [
            &[("origin", "http://other.example")][..],
            &[("origin", "http://db:8080")],
            &[("origin", "null")],
            &[("origin", "http://db:2379"), ("sec-fetch-site", "cross-site")],
        ] {
            let mut request = request(foreign);
            assert_eq!(check_origin(&mut request), Err(AccessDenied::ForeignOrigin), "{foreign:?}");
            *request.method_mut() = axum::http::Method::GET;
            assert_eq!(check_origin(&mut request), Ok(()));
        }
    }
}
