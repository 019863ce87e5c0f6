//! `--check-config`: checks of valid settings against this machine. Changes nothing, so it can run
//! beside the server that it is meant for.

use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::path::Path;

use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;
use rustix::fs::{Access, access};

/// Checks the data directory and the listening addresses of a section of the configuration.
pub(crate) fn run(
    section: &str,
    data_dir: &Path,
    addresses: &[(&str, &String)],
) -> Result<ExitStatus, CliError> {
    let invalid = |field: &str, reason| CliError::usage(format!("`{section}.{field}` {reason}"));
    check_directory(data_dir).map_err(|reason| invalid("data-dir", reason))?;
    let mut taken: Vec<(SocketAddr, &str)> = Vec::new();
    for (field, text) in addresses {
        let address = local_address(text).map_err(|reason| invalid(field, reason))?;
        if let Some((_, other)) = taken.iter().find(|(other, _)| collide(*other, address)) {
            return Err(invalid(field, format!("has the port of `{section}.{other}`")));
        }
        taken.push((address, field));
    }
    Output::print(format!("the configuration of the {section} is valid\n"))
}

/// Checks that this user can write to the directory, or create it.
fn check_directory(path: &Path) -> Result<(), String> {
    let existing = path.ancestors().find(|it| it.exists()).unwrap_or(Path::new("."));
    let path = path.display();
    let shown = existing.display();
    if !existing.is_dir() {
        return Err(format!("is {path}, but {shown} is not a directory"));
    }
    access(existing, Access::WRITE_OK | Access::EXEC_OK)
        .map_err(|error| format!("is {path}, but this user cannot write to {shown}: {error}"))
}

/// Resolves a listening address, and tries its host with a free port: its own may be in use by the
/// running server.
fn local_address(text: &str) -> Result<SocketAddr, String> {
    let mut all = text.to_socket_addrs().map_err(|error| format!("is {text}: {error}"))?;
    all.find(|address| TcpListener::bind((address.ip(), 0)).is_ok())
        .ok_or_else(|| format!("is {text}, which is not an address of this machine"))
}

fn collide(one: SocketAddr, other: SocketAddr) -> bool {
    let is_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() != 0 && one.port() == other.port() && (is_wildcard || one.ip() == other.ip())
}
