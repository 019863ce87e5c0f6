//! Names in certificates, and the kind of client that they stand for.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use x509_parser::prelude::{GeneralName, X509Certificate};

/// Sender of a request, by its verified certificate. A request without one has no identity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Common name (CN) of the certificate; may be empty.
    pub name: Arc<str>,
    /// Standing of the certificate's names.
    pub kind: IdentityKind,
}

/// Standing of a verified certificate. Each kind has the rights of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum IdentityKind {
    /// Signed by the CA, but with none of the allowed names.
    Unlisted,
    /// Program that reads and writes keys.
    Client,
    /// Client that may also change the cluster.
    Admin,
    /// Store or scheduler member.
    Node,
}

impl fmt::Display for Identity {
    /// Writes the name in quotes, with control characters escaped.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.name)
    }
}

/// List of names, each exact or with `*.` for one label. After a leading backslash the rest is
/// exact. One match is enough.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AllowedNames {
    /// Patterns for the common name.
    pub common: Vec<String>,
    /// Patterns for the subject alternative names: hosts, IP addresses and URIs.
    pub alternative: Vec<String>,
}

impl AllowedNames {
    /// Returns the pattern that matches this name only.
    pub fn exact(name: &str) -> String {
        if name.starts_with(['*', '\\']) { format!("\\{name}") } else { name.to_owned() }
    }

    /// True without any pattern.
    pub fn is_empty(&self) -> bool {
        self.common.is_empty() && self.alternative.is_empty()
    }

    pub(super) fn contains(&self, names: &CertificateNames) -> bool {
        let has_alternative =
            |pattern: &String| names.alternative.iter().any(|name| matches(pattern, name));
        self.common.iter().any(|pattern| matches(pattern, &names.common))
            || self.alternative.iter().any(has_alternative)
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    if let Some(exact) = pattern.strip_prefix('\\') {
        return !name.is_empty() && exact == name;
    }
    match (pattern.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((label, rest))) => !label.is_empty() && rest == domain,
        _ => !name.is_empty() && pattern == name,
    }
}

/// Assignment of certificates to kinds.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NamePolicy {
    /// Clients; if empty, all that the CA has signed.
    pub clients: AllowedNames,
    /// Administrators; if empty, all clients.
    pub admins: AllowedNames,
    /// Stores and scheduler members; if `None`, all clients, as on a port for members only.
    pub nodes: Option<AllowedNames>,
}

impl NamePolicy {
    pub(super) fn identify(&self, names: &CertificateNames) -> Identity {
        let is_client = self.clients.is_empty() || self.clients.contains(names);
        let kind = if self.nodes.as_ref().map_or(is_client, |nodes| nodes.contains(names)) {
            IdentityKind::Node
        } else if self.admins.contains(names) || (is_client && self.admins.is_empty()) {
            IdentityKind::Admin
        } else if is_client {
            IdentityKind::Client
        } else {
            IdentityKind::Unlisted
        };
        Identity { name: names.common.as_str().into(), kind }
    }
}

/// Names of the subject of a certificate.
#[derive(Clone, Debug, Default)]
pub(super) struct CertificateNames {
    pub(super) common: String,
    alternative: Vec<String>,
}

impl CertificateNames {
    pub(super) fn of(certificate: &X509Certificate<'_>) -> Self {
        // Of several the last one counts, as in Go, and so in etcd.
        let common = certificate.subject().iter_common_name().last();
        let common = common.and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned();
        let extension = certificate.subject_alternative_name().ok().flatten();
        let all = extension.iter().flat_map(|extension| &extension.value.general_names);
        let alternative = all.filter_map(|name| match name {
            GeneralName::DNSName(name) | GeneralName::URI(name) => Some((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                address.ok().map(|address| address.to_string())
            }
            _ => None,
        });
        Self { common, alternative: alternative.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_matches_exactly_or_by_one_label() {
        for (pattern, name) in [("app", "app"), ("*.db.example", "one.db.example")] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [
            ("app", "app2"),
            ("app", "my-app"),
            ("", ""),
            ("*", "app"),
            ("*.db.example", "db.example"),
            ("*.db.example", ".db.example"),
            ("*.db.example", "a.b.db.example"),
            ("*.db.example", "a.db.example.org"),
            ("a.db.example", "*.db.example"),
        ] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn lists_decide_the_kind() {
        use IdentityKind::{Admin, Client, Node, Unlisted};
        let list = |name: &str| AllowedNames { common: vec![name.into()], alternative: vec![] };
        let kinds = |policy: &NamePolicy| {
            ["node", "ann", "app", "other"].map(|name| {
                let alternative = vec!["node".into()];
                policy.identify(&CertificateNames { common: name.into(), alternative }).kind
            })
        };
        let mut policy = NamePolicy { nodes: Some(list("node")), ..NamePolicy::default() };
        assert_eq!(kinds(&policy), [Node, Admin, Admin, Admin]);
        policy.admins = list("ann");
        assert_eq!(kinds(&policy), [Node, Admin, Client, Client]);
        policy.clients = list("app");
        assert_eq!(kinds(&policy), [Node, Admin, Client, Unlisted]);
        let members = NamePolicy { clients: list("node"), ..NamePolicy::default() };
        assert_eq!(kinds(&members), [Node, Unlisted, Unlisted, Unlisted]);
    }
}
