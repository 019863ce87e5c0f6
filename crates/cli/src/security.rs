//! TLS flags of servers. A flag precedes its variable, and that the file.

use clap::Args;
use kiva_console::exit::CliError;
use kiva_console::output::note;
use kiva_console::tls::TlsPathArgs;
use kiva_server::config::{SecurityConfig, TlsSetting};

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
        Ok(SecurityConfig { tls, ..merge_paths(&self.paths, file) })
    }
}

/// Merges the paths of the flags into the section of the file.
pub(crate) fn merge_paths(flags: &TlsPathArgs, file: SecurityConfig) -> SecurityConfig {
    let [ca, cert, key] = flags.paths();
    // A shell that has exported a client's certificate for `kiva ctl` passes it on to servers.
    if let Some(variable) = std::env::var_os("KIVA_CERT_PATH")
        && cert.as_ref().is_some_and(|it| *it == variable && *it != file.cert_path)
        && !file.cert_path.as_os_str().is_empty()
    {
        note("warning: KIVA_CERT_PATH overrides cert-path in the file: unset a client's one");
    }
    SecurityConfig {
        ca_path: ca.unwrap_or(file.ca_path),
        cert_path: cert.unwrap_or(file.cert_path),
        key_path: key.unwrap_or(file.key_path),
        ..file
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
