//! Settings of TLS.

use std::path::PathBuf;
use std::str::FromStr;

use kiva_net::{AllowedNames, Listener, NamePolicy, ServerTls, TlsCredentials, TlsFiles, TlsMode};
use serde::Deserialize;

use super::{ServerConfigError, invalid};

/// Section `[security]`, the same for schedulers and stores.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct SecurityConfig {
    /// Certificates of the trusted CAs. PD calls it `cacert-path`. An empty path is none.
    #[serde(alias = "cacert-path")]
    pub ca_path: PathBuf,
    /// Certificate of this process, for its ports and for its own connections.
    pub cert_path: PathBuf,
    /// Private key of the certificate.
    pub key_path: PathBuf,
    /// Lists of revoked certificates. Default: none.
    pub crl_path: PathBuf,
    /// Use of TLS. Default: required with the three paths, off without.
    pub tls: Option<TlsSetting>,
    /// Common names of the clients. Default, with `cert_allowed_san`: all that the CA has signed.
    pub cert_allowed_cn: Vec<String>,
    /// Subject alternative names of the clients.
    pub cert_allowed_san: Vec<String>,
    /// Common names of the clients that may change the cluster. Default: all clients.
    pub admin_cert_cn: Vec<String>,
    /// Common names of stores and schedulers. Default, with `node_cert_san`: that of `cert_path`.
    pub node_cert_cn: Vec<String>,
    /// Subject alternative names of stores and schedulers.
    pub node_cert_san: Vec<String>,
}

/// Use of TLS by a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TlsSetting {
    /// Plain connections only.
    Off,
    /// Both kinds of connections, while a cluster changes over.
    Accept,
    /// TLS only, with per-call authorization.
    Required,
}

impl FromStr for TlsSetting {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "off" => Ok(Self::Off),
            "accept" => Ok(Self::Accept),
            "required" => Ok(Self::Required),
            _ => Err("expected off, accept or required"),
        }
    }
}

/// Loaded certificates of a store or a scheduler member, with the settings of its ports.
#[derive(Clone, Debug, Default)]
pub struct NodeSecurity(Option<ServerTls>);

impl SecurityConfig {
    /// Returns the mode; `None` for off. Refuses settings that would be ignored, unless `tls` is
    /// set to off.
    pub fn mode(&self) -> Result<Option<TlsMode>, ServerConfigError> {
        let mode = match self.tls {
            Some(TlsSetting::Off) => return Ok(None),
            None if *self == Self::default() => return Ok(None),
            Some(TlsSetting::Accept) => TlsMode::Accept,
            Some(TlsSetting::Required) | None => TlsMode::Required,
        };
        let paths = [
            ("security.ca-path", &self.ca_path),
            ("security.cert-path", &self.cert_path),
            ("security.key-path", &self.key_path),
        ];
        match paths.iter().find(|(_, path)| path.as_os_str().is_empty()) {
            Some((field, _)) => {
                Err(invalid(field, "is missing: TLS needs `ca-path`, `cert-path` and `key-path`"))
            }
            None => Ok(Some(mode)),
        }
    }

    /// Loads and checks the files of a process that others dial at the `advertised` addresses.
    pub fn open(&self, advertised: &[&str]) -> Result<NodeSecurity, ServerConfigError> {
        let Some(mode) = self.mode()? else { return Ok(NodeSecurity(None)) };
        let mut files = TlsFiles::new(&self.ca_path, &self.cert_path, &self.key_path);
        if !self.crl_path.as_os_str().is_empty() {
            files = files.with_crl(&self.crl_path);
        }
        let names = |common: &[String], alternative: &[String]| AllowedNames {
            common: common.to_vec(),
            alternative: alternative.to_vec(),
        };
        let hosts = advertised.iter().map(|address| host(address).to_owned()).collect();
        let nodes = names(&self.node_cert_cn, &self.node_cert_san);
        let credentials = TlsCredentials::open_node(files, hosts, nodes)?;
        let policy = NamePolicy {
            clients: names(&self.cert_allowed_cn, &self.cert_allowed_san),
            admins: names(&self.admin_cert_cn, &[]),
            nodes: Some(credentials.node_names().cloned().unwrap_or_default()),
        };
        Ok(NodeSecurity(Some(ServerTls::new(credentials, mode, policy))))
    }
}

/// Returns the host of an address or a URL, without brackets.
fn host(address: &str) -> &str {
    let bare = address.trim().rsplit("://").next().unwrap_or(address);
    bare.rsplit_once(':').map_or(bare, |(host, _)| host).trim_matches(['[', ']'])
}

impl NodeSecurity {
    /// Secures a port for clients. Probes and Prometheus connect without a certificate.
    pub fn client_port(&self, listener: impl Into<Listener>) -> Listener {
        match self.0.clone() {
            Some(tls) => listener.into().with_tls(tls),
            None => listener.into(),
        }
    }

    /// Secures the port for other scheduler members, which all have a certificate.
    pub fn member_port(&self, listener: impl Into<Listener>) -> Listener {
        let tls = self.0.clone().map(|tls| ServerTls { demands_certificate: true, ..tls });
        Self(tls).client_port(listener)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_settings_never_means_off() {
        let mode = |text: &str| {
            toml::from_str::<SecurityConfig>(text).unwrap().mode().map_err(|it| it.to_string())
        };
        let all = "ca-path = 'a'\ncert-path = 'b'\nkey-path = 'c'\n";
        assert_eq!(mode("ca-path = ''\ncert-allowed-cn = []"), Ok(None));
        assert_eq!(mode(all), Ok(Some(TlsMode::Required)));
        assert_eq!(mode(&format!("{all}tls = 'accept'")), Ok(Some(TlsMode::Accept)));
        assert_eq!(mode(&format!("{all}tls = 'off'")), Ok(None));
        for (text, missing) in [
            ("cacert-path = 'a'\ncert-path = 'b'", "`security.key-path` is missing"),
            ("tls = 'required'", "`security.ca-path` is missing"),
            ("cert-allowed-cn = ['app']", "`security.ca-path` is missing"),
        ] {
            assert!(mode(text).is_err_and(|error| error.contains(missing)), "{text}");
        }
    }

    #[test]
    fn the_host_is_found_in_all_forms_of_an_address() {
        let hosts = ["db1:2379", "https://db1:2379/", "[::1]:2379"].map(host);
        assert_eq!(hosts, ["db1", "db1", "::1"]);
    }
}
