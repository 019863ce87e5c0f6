//! Flags for TLS files. A flag overrides its variable, which overrides the configuration file.

use std::path::PathBuf;

use clap::Args;
use kiva_net::{Dialer, TlsCredentials, TlsFiles};

use crate::exit::CliError;

/// Paths of the files for TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct TlsPathArgs {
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
    pub fn paths(&self) -> [Option<PathBuf>; 3] {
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
    pub fn dialer(&self) -> Result<Dialer, CliError> {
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
}
