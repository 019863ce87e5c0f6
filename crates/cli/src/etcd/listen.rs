//! Sockets for the URLs in etcd's flags.

use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::{fs, io};

use kiva_console::exit::CliError;
use kiva_net::BoundSocket;

use super::flags::{EtcdFlags, address, is_https, socket_path};
use crate::serve;

/// Socket, and its URL with the port that the system has chosen.
pub(super) type BoundUrl = (BoundSocket, String);

/// Binds the URLs of a flag. Ports come before Unix sockets.
pub(super) fn bind(flags: &EtcdFlags, name: &str) -> Result<Vec<BoundUrl>, CliError> {
    let mut urls = Vec::from_iter(flags.list(name));
    urls.sort_by_key(|url| socket_path(url).is_some());
    let bind = |url: &str| {
        if let Some(path) = socket_path(url) {
            let refused = |error| CliError::refused(format!("cannot listen on {url}: {error}"));
            return Ok((BoundSocket::Unix(bind_unix(path).map_err(refused)?), url.to_owned()));
        }
        let socket = serve::bind(&as_in_go(address(name, url)?), &format!("--{name}"))?;
        let url =
            format!("{}://{}", if is_https(url) { "https" } else { "http" }, socket.local_addr()?);
        Ok((BoundSocket::Tcp(socket), url))
    };
    urls.into_iter().map(bind).collect()
}

/// Go prefers IPv4 for `localhost`, and takes a missing host for all interfaces.
fn as_in_go(address: &str) -> String {
    match address.rsplit_once(':') {
        Some(("localhost", port)) => format!("127.0.0.1:{port}"),
        Some(("", port)) => format!("0.0.0.0:{port}"),
        _ => address.to_owned(),
    }
}

/// Binds a path. Replaces the socket of a process that has ended, and nothing else.
fn bind_unix(path: &str) -> io::Result<UnixListener> {
    if fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket())
        && UnixStream::connect(path).is_err_and(|it| it.kind() == io::ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    UnixListener::bind(path)
}
