//! TLS by etcd's flags, separately for clients and for other members.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use kiva_console::exit::CliError;
use kiva_net::{
    AllowedNames, CertificateUse, ClientTls, IssuedCertificate, Listener, NamePolicy, ServerTls,
    TlsCredentials, TlsFiles, TlsMode,
};

use super::flags::{EtcdFlags, invalid, is_https};
use super::listen::BoundUrl;
use crate::cert::{LONG_LIFETIME_S, NewPair, pair_paths, validity};
use crate::exit;

/// Names of the flags for one kind of port.
pub(super) struct PortFlags {
    /// Beginning of most names.
    prefix: &'static str,
    /// Word for the kind, in other names and for the folder of a self-signed certificate.
    kind: &'static str,
    crl: &'static str,
}

/// Flags of the ports for clients and for metrics.
pub(super) const CLIENT: PortFlags =
    PortFlags { prefix: "", kind: "client", crl: "client-crl-file" };
/// Flags of the port for other members.
pub(super) const PEER: PortFlags =
    PortFlags { prefix: "peer-", kind: "peer", crl: "peer-crl-file" };

impl PortFlags {
    /// Returns a listener for the sockets with TLS, and one for the others, if there are any.
    pub(super) fn secure(
        &self,
        flags: &EtcdFlags,
        data_dir: &Path,
        bound: Vec<BoundUrl>,
    ) -> Result<Vec<Listener>, CliError> {
        let has_https = bound.iter().any(|(_, url)| is_https(url));
        let tls = has_https.then(|| self.open(flags, data_dir)).transpose()?;
        let is_meant = !self.text(flags, "cert-file").is_empty()
            || self.is_set(flags, "client-cert-auth")?
            || self.is_set(flags, "auto-tls")?;
        let mut listeners = Vec::<Listener>::new();
        let tls = tls.map(Arc::new);
        for (socket, url) in bound {
            if is_meant && !is_https(&url) {
                tracing::warn!(url, "the flags for TLS do not apply to a URL with http");
            }
            match listeners.iter_mut().find(|it| it.tls().is_some() == is_https(&url)) {
                Some(Listener::Sockets(sockets, _)) => sockets.push(socket),
                _ => listeners
                    .push(Listener::Sockets(vec![socket], tls.clone().filter(|_| is_https(&url)))),
            }
        }
        Ok(listeners)
    }

    fn text<'a>(&self, flags: &'a EtcdFlags, name: &str) -> &'a str {
        flags.text(&format!("{}{name}", self.prefix))
    }

    fn is_set(&self, flags: &EtcdFlags, name: &str) -> Result<bool, CliError> {
        flags.is_set(&format!("{}{name}", self.prefix))
    }

    /// As in etcd, a trusted CA alone makes client certificates mandatory.
    fn open(&self, flags: &EtcdFlags, data_dir: &Path) -> Result<ServerTls, CliError> {
        let Self { prefix, kind, crl } = *self;
        let is_peer = kind == PEER.kind;
        let list = |name, pattern: fn(&str) -> String| {
            let name = format!("{kind}-cert-allowed-{name}");
            flags.list(&name).map(pattern).collect()
        };
        // etcd compares common names literally.
        let common = list("cn", AllowedNames::exact);
        let clients = AllowedNames { common, alternative: list("hostname", str::to_owned) };
        let ca = self.text(flags, "trusted-ca-file");
        let crl = flags.text(crl);
        let is_auto = self.is_set(flags, "auto-tls")? && self.text(flags, "cert-file").is_empty();
        let verifies = self.is_set(flags, "client-cert-auth")?
            || !(crl.is_empty() && clients.is_empty())
            || (is_peer && !is_auto);
        let mut trust = TlsFiles::default();
        if !ca.is_empty() {
            trust = trust.with_ca(ca);
        } else if verifies {
            let message = format!("--{prefix}trusted-ca-file is missing, to verify each {kind}");
            return Err(CliError::usage(message));
        }
        if !crl.is_empty() {
            trust = trust.with_crl(crl);
        }
        let pair = |cert, key| match (self.text(flags, cert), self.text(flags, key)) {
            ("", _) | (_, "") => Err(CliError::usage(format!(
                "an https URL needs both --{prefix}{cert} and --{prefix}{key}"
            ))),
            (cert, key) => Ok(TlsCredentials::open(trust.clone().with_identity(cert, key))?),
        };
        let credentials = if is_auto {
            self_signed(&trust, &data_dir.join("fixtures"), kind)?
        } else {
            pair("cert-file", "key-file")?
        };
        let dialing = if is_peer && !self.text(flags, "client-cert-file").is_empty() {
            pair("client-cert-file", "client-key-file")?
        } else {
            credentials.clone()
        };
        let mode = match flags.text("peer-tls") {
            "accept" if is_peer => TlsMode::Accept,
            "accept" | "required" => TlsMode::Required,
            other => return Err(invalid("peer-tls", other, "accept or required")),
        };
        Ok(ServerTls {
            credentials,
            mode,
            demands_certificate: true,
            demands_tls13: match flags.text("tls-min-version") {
                "TLS1.2" => false,
                "TLS1.3" => true,
                other => return Err(invalid("tls-min-version", other, "TLS1.2 or TLS1.3")),
            },
            names: NamePolicy {
                clients,
                admins: AllowedNames::default(),
                nodes: (!is_peer).then(AllowedNames::default),
            },
            outgoing: if ca.is_empty() {
                ClientTls::unverified(dialing, mode)
            } else {
                ClientTls::new(dialing, mode)
            },
        })
    }
}

/// Loads a self-signed certificate, which is made anew unless it is usable.
fn self_signed(trust: &TlsFiles, folder: &Path, name: &str) -> Result<TlsCredentials, CliError> {
    let [cert, key] = pair_paths(folder, name);
    if TlsCredentials::open(TlsFiles::default().with_identity(&cert, &key)).is_err() {
        for path in [&cert, &key].into_iter().filter(|path| path.exists()) {
            fs::remove_file(path)?;
        }
        let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let purpose = CertificateUse::Node(&hosts);
        let validity = validity(LONG_LIFETIME_S);
        let issued = IssuedCertificate::self_signed(name, purpose, validity);
        NewPair(issued.map_err(exit::from_certificate)?).save(folder, name)?;
    }
    // Scripts look for the files under etcd's names.
    kiva_durable::create_folder(&folder.join(name), kiva_durable::Audience::Umask)?;
    for (target, link) in pair_paths(Path::new(".."), name).iter().zip(["cert.pem", "key.pem"]) {
        let link = folder.join(name).join(link);
        if !link.exists() {
            symlink(target, &link)?;
            kiva_durable::sync_name(&link)?;
        }
    }
    Ok(TlsCredentials::open(trust.clone().with_identity(cert, key))?)
}
