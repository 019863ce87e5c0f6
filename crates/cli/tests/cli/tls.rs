//! TLS and authorization, on real processes.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

mod changeover;
mod commands;
mod rights;
mod users;

use kiva_net::{Dialer, HttpVersion, TlsCredentials, TlsFiles};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::process::{CommandResult, Server, kiva};

/// Directory with a CA from `kiva cert`, a node's certificate, and the data of a test.
struct CertDir(TempDir);

impl CertDir {
    fn new(clients: &[&str]) -> Self {
        let dir = Self(TempDir::new().unwrap());
        dir.cert(&["ca"]).done();
        dir.cert(&["node", "127.0.0.1"]).done();
        for name in clients {
            dir.cert(&["client", name]).done();
        }
        dir
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn cert(&self, args: &[&str]) -> CommandResult {
        kiva(&[&["cert", "--dir", &self.path("")], args].concat())
    }

    /// Returns the paths of the CA, of a certificate and of its key.
    fn files(&self, name: &str) -> [String; 3] {
        ["ca.pem", &format!("{name}.pem"), &format!("{name}-key.pem")].map(|it| self.path(it))
    }

    fn flags(&self, name: &str) -> Vec<String> {
        let flags = ["ca", "cert", "key"].into_iter().zip(self.files(name));
        flags.map(|(flag, path)| format!("--{flag}-path={path}")).collect()
    }

    fn dialer(&self, name: &str) -> Dialer {
        let [ca, cert, key] = self.files(name);
        Dialer::tls(TlsCredentials::open(TlsFiles::new(ca, cert, key)).unwrap())
    }

    /// Returns a dialer without a certificate.
    fn anonymous(&self) -> Dialer {
        Dialer::tls(TlsCredentials::open(TlsFiles::default().with_ca(self.path("ca.pem"))).unwrap())
    }

    /// Starts a playground with the node's certificate, and with these lines in `[security]`.
    fn playground(&self, more: &[&str], security: &str) -> Server {
        let config = self.path("kiva.toml");
        let flags = self.flags("node");
        std::fs::write(&config, format!("[security]\n{security}")).unwrap();
        Server::playground(&[&["--config", &config], &words(&flags)[..], more].concat())
    }
}

fn words(owned: &[String]) -> Vec<&str> {
    owned.iter().map(String::as_str).collect()
}

/// Returns addresses that are free now.
fn free_addresses<const N: usize>() -> [String; N] {
    [(); N].map(|()| kiva_launcher::free_address())
}

/// Sends `METHOD PATH`, followed by any lines of headers. Returns status and body of the response.
async fn http(dialer: &Dialer, address: &str, head: &str, body: &str) -> (u16, String) {
    let (line, headers) = head.split_once('\n').unwrap_or((head, "accept: */*"));
    let headers = headers.replace('\n', "\r\n");
    let size = body.len();
    let request = format!(
        "{line} HTTP/1.0\r\nhost: {address}\r\n{headers}\r\ncontent-length: {size}\r\n\r\n{body}"
    );
    let mut stream = dialer.open(address, HttpVersion::Http1).await.unwrap();
    let mut response = String::new();
    stream.write_all(request.as_bytes()).await.and(stream.flush().await).unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}
