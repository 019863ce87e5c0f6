//! Flags for TLS, of servers and of clients. A flag precedes its variable, and that the file.

use std::path::PathBuf;

use clap::Args;
use kiva_net::{Dialer, TlsCredentials, TlsFileError, TlsFiles};
use kiva_server::config::{SecurityConfig, TlsSetting};

use crate::exit::CliError;

/// Paths of the files for TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct TlsPathArgs {
    /// Certificate of the trusted CA, in PEM; enables TLS [env: KIVA_CA_PATH]
    #[arg(long, value_name = "FILE", global = true)]
    ca_path: Option<PathBuf>,
    /// Own certificate, in PEM [env: KIVA_CERT_PATH]
    #[arg(long, value_name = "FILE", global = true)]
    cert_path: Option<PathBuf>,
    /// Private key of the certificate, in PEM [env: KIVA_KEY_PATH]
    #[arg(long, value_name = "FILE", global = true)]
    key_path: Option<PathBuf>,
}

impl TlsPathArgs {
    /// Returns the paths of CA, certificate and key.
    fn paths(&self) -> [Option<PathBuf>; 3] {
        [
            (&self.ca_path, "KIVA_CA_PATH"),
            (&self.cert_path, "KIVA_CERT_PATH"),
            (&self.key_path, "KIVA_KEY_PATH"),
        ]
        .map(|(flag, variable)| {
            let path = flag.clone().or_else(|| std::env::var_os(variable).map(PathBuf::from));
            path.filter(|path| !path.as_os_str().is_empty())
        })
    }

    /// Returns the opener of a client's connections.
    pub(crate) fn dialer(&self) -> Result<Dialer, CliError> {
        let files = match self.paths() {
            [None, None, None] => return Ok(Dialer::Tcp),
            [Some(ca), None, None] => TlsFiles::default().with_ca(ca),
            [Some(ca), Some(cert), Some(key)] => TlsFiles::new(ca, cert, key),
            [None, ..] => {
                return Err(CliError::usage("--ca-path is missing, to verify the servers"));
            }
            [_, None, _] => return Err(CliError::usage("--key-path needs --cert-path")),
            [_, _, None] => return Err(CliError::usage("--cert-path needs --key-path")),
        };
        Ok(Dialer::tls(TlsCredentials::open(files)?))
    }

    /// Merges the paths into the section of a server's file.
    pub(crate) fn merge(&self, file: SecurityConfig) -> SecurityConfig {
        let [ca, cert, key] = self.paths();
        SecurityConfig {
            ca_path: ca.unwrap_or(file.ca_path),
            cert_path: cert.unwrap_or(file.cert_path),
            key_path: key.unwrap_or(file.key_path),
            ..file
        }
    }
}

/// Flags of a store or a scheduler member.
#[derive(Debug, Args)]
#[command(next_help_heading = "TLS")]
pub(crate) struct SecurityArgs {
    #[command(flatten)]
    paths: TlsPathArgs,
    /// Use of TLS: off, accept (plain connections too, to change a running cluster over) or
    /// required [default: required with the three files, else off] [env: KIVA_TLS]
    #[arg(long, value_name = "MODE")]
    tls: Option<TlsSetting>,
}

impl SecurityArgs {
    /// Merges the flags into the section of the file.
    pub(crate) fn merge(&self, file: SecurityConfig) -> Result<SecurityConfig, CliError> {
        let variable = std::env::var_os("KIVA_TLS").filter(|value| !value.is_empty());
        let variable = variable.map(|value| {
            let invalid = |expected| CliError::usage(format!("KIVA_TLS is {value:?}, {expected}"));
            value.to_string_lossy().parse().map_err(invalid)
        });
        let tls = self.tls.map(Ok).or(variable).transpose()?.or(file.tls);
        Ok(SecurityConfig { tls, ..self.paths.merge(file) })
    }
}

/// Removes `https://` from the addresses of a setting. The mode decides on TLS, not the scheme.
pub(crate) fn strip_https(setting: &mut String) {
    let items = setting.split(',').map(|item| match item.split_once("https://") {
        Some((name, address)) => format!("{name}{}", address.trim_end().trim_end_matches('/')),
        None => item.to_owned(),
    });
    *setting = Vec::from_iter(items).join(",");
}

impl From<TlsFileError> for CliError {
    fn from(error: TlsFileError) -> Self {
        Self::usage(error)
    }
}
