//! Handshakes over real sockets, with files in a temporary directory.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::Dialer;
use crate::runtime::now;

/// CA with the files that it has issued.
struct TestCa {
    directory: TempDir,
    ca: CertificateAuthority,
}

/// Returns a validity between two days, counted from today.
fn days(first: i64, last: i64) -> Validity {
    let day = |day: i64| now().as_secs().saturating_add_signed(day * 86_400);
    Validity { not_before_s: day(first), not_after_s: day(last) }
}

impl TestCa {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let ca = CertificateAuthority::create(days(-9, 9));
        let ca = ca.unwrap();
        fs::write(directory.path().join("ca"), &ca.cert).unwrap();
        Self { directory, ca: CertificateAuthority::decode(&ca).unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes the files `NAME` and `NAME-key`; for a client if `host` is empty.
    fn issue(&self, name: &str, host: &str, validity: Validity) -> TlsFiles {
        let hosts = [host.to_owned()];
        let purpose =
            if host.is_empty() { CertificateUse::Client } else { CertificateUse::Node(&hosts) };
        let issued = self.ca.issue(name, purpose, validity).unwrap();
        let cert = self.path(name);
        let key = self.path(&format!("{name}-key"));
        fs::write(&cert, issued.cert).unwrap();
        fs::write(&key, issued.key).unwrap();
        TlsFiles::new(self.path("ca"), cert, key)
    }

    fn revoke(&self, names: &[&str]) {
        let read = |name: &&str| fs::read_to_string(self.path(name));
        let all: Vec<_> = names.iter().map(|name| read(name).unwrap()).collect();
        let list = self.ca.revoke(read(&"crl").ok().as_deref(), &all, now().as_secs());
        fs::write(self.path("crl"), list.unwrap()).unwrap();
    }
}

fn server(files: TlsFiles) -> ServerTls {
    ServerTls::new(TlsCredentials::open(files).unwrap(), TlsMode::Required, NamePolicy::default())
}

/// Connects a client, and returns its certificate as the server sees it, or the client's error.
async fn connect(
    server: &ServerTls,
    client: TlsFiles,
) -> Result<Option<ClientCertificate>, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serving = async {
        match server.accept(listener.accept().await.unwrap().0).await {
            Ok((mut stream, certificate)) => {
                stream.write_all(b"!").await.and(stream.flush().await).unwrap();
                certificate
            }
            Err((_, mut stream)) => {
                let _ = stream.read_to_end(&mut Vec::new()).await;
                None
            }
        }
    };
    let dialer = Dialer::tls(TlsCredentials::open(client).unwrap());
    let dialing = async { dialer.open(&address, HttpVersion::Http2).await?.read_u8().await };
    let (certificate, read) = tokio::join!(serving, dialing);
    read.map(|_| certificate).map_err(|error| error.to_string())
}

async fn refusal(server: &ServerTls, client: TlsFiles) -> String {
    connect(server, client).await.err().expect("the connection fails")
}

#[tokio::test]
async fn a_handshake_names_the_client_or_the_fault() {
    let ca = TestCa::new();
    let other = TestCa::new();
    let mut node = server(ca.issue("node", "127.0.0.1", days(-1, 1)));
    let ann = ca.issue("ann", "", days(-1, 1));
    assert_eq!(&*connect(&node, ann.clone()).await.unwrap().unwrap().identity.name, "ann");

    let stranger = other.issue("ann", "", days(-1, 1));
    assert!(
        refusal(&node, stranger.clone())
            .await
            .contains("peer's certificate is signed by another CA")
    );
    let refused = refusal(&node, stranger.with_ca(ca.path("ca"))).await;
    assert!(refused.contains("our certificate, which is signed by a CA"), "{refused}");
    let elsewhere = server(ca.issue("far", "db1", days(-1, 1)));
    assert!(refusal(&elsewhere, ann.clone()).await.contains("does not have 127.0.0.1 among"));
    assert!(refusal(&server(ann.clone()), ann).await.contains("server authentication"));

    let anonymous = TlsFiles::default().with_ca(ca.path("ca"));
    assert!(connect(&node, anonymous.clone()).await.unwrap().is_none());
    node.demands_certificate = true;
    assert!(refusal(&node, anonymous).await.contains("is missing"));
    assert!(refusal(&node, TlsFiles::default()).await.contains("no CA"));
}

#[tokio::test]
async fn a_revoked_certificate_ends_its_connections_and_opens_no_more() {
    let ca = TestCa::new();
    ca.revoke(&[]);
    let node = server(ca.issue("node", "127.0.0.1", days(-1, 1)).with_crl(ca.path("crl")));
    let [ann, bob, eve] = ["ann", "bob", "eve"].map(|name| ca.issue(name, "", days(-1, 1)));
    let of_ann = connect(&node, ann.clone()).await.unwrap().unwrap();
    let of_bob = connect(&node, bob.clone()).await.unwrap().unwrap();
    ca.revoke(&["ann"]);
    ca.revoke(&["eve"]);
    node.credentials.reload_if_changed();
    tokio::select! {
        biased;
        () = of_bob.revoked() => panic!("bob is not revoked"),
        () = of_ann.revoked() => {}
        () = async {} => panic!("ann is revoked"),
    }
    assert!(refusal(&node, ann).await.contains("is revoked"));
    assert!(refusal(&node, eve).await.contains("is revoked"));
    assert!(connect(&node, bob).await.is_ok());
}

#[tokio::test]
async fn only_accept_mode_falls_back_to_a_plain_connection() {
    let ca = TestCa::new();
    let credentials = TlsCredentials::open(ca.issue("ann", "", days(-1, 1))).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serving = async {
        let mut open = Vec::new();
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            open.push(stream);
        }
    };
    let open = async |mode| {
        let dialer = Dialer::Tls(ClientTls::new(credentials.clone(), mode));
        dialer.open(&address, HttpVersion::Http2).await
    };
    let dialing = async {
        assert!(!open(TlsMode::Accept).await.unwrap().is_tls());
        let error = open(TlsMode::Required).await.unwrap_err();
        assert_eq!(TlsHandshakeError::of(&error), Some(&TlsHandshakeError::NotTls));
    };
    tokio::select! {
        () = serving => {}
        () = dialing => {}
    }
}

#[test]
fn unusable_files_are_refused_with_their_path_and_the_cause() {
    let ca = TestCa::new();
    let other = TestCa::new();
    let good = ca.issue("node", "db1", days(-1, 1));
    ca.issue("ann", "db1", days(-1, 1));
    let pair = |cert, key| good.clone().with_identity(ca.path(cert), ca.path(key));
    fs::write(ca.path("half"), &fs::read(ca.path("node")).unwrap()[..200]).unwrap();
    fs::write(ca.path("locked"), "-----BEGIN ENCRYPTED PRIVATE KEY-----").unwrap();
    let open = |files| {
        let nodes = AllowedNames { common: vec!["node".into()], alternative: vec![] };
        TlsCredentials::open_node(files, vec!["db1".into()], nodes)
    };
    for (files, words) in [
        (pair("node", "nothing"), "nothing cannot be read"),
        (pair("node", "ann-key"), "ann-key is not the key of"),
        (pair("node", "node"), "node has no private key"),
        (pair("node", "locked"), "locked has a passphrase"),
        (pair("node-key", "node-key"), "node-key has no line"),
        (pair("half", "node-key"), "half has a damaged or incomplete"),
        (pair("ann", "ann-key"), "\"ann\", which is not that of a node"),
        (ca.issue("old", "db1", days(-2, -1)), "old expired on 20"),
        (ca.issue("new", "db1", days(1, 2)), "new is not valid before"),
        (ca.issue("far", "db2", days(-1, 1)), "far does not have db1"),
        (good.clone().with_ca(other.path("ca")), "node is signed by another CA"),
        (good.clone().with_crl(ca.path("ca")), "ca is no revocation list"),
    ] {
        let error = open(files).expect_err(words).to_string();
        assert!(error.contains(words), "{words}: {error}");
    }
    for name in ["ca", "node", "node-key"] {
        let text = fs::read_to_string(ca.path(name)).unwrap().replace('\n', "\r\n");
        fs::write(ca.path(name), format!("\u{feff}{text}\r\n")).unwrap();
    }
    open(good).expect("files as an editor on Windows saves them");
}

#[test]
fn the_own_common_name_of_a_node_is_no_pattern() {
    let ca = TestCa::new();
    let files = ca.issue("*.example.test", "db1", days(-1, 1));
    let node = TlsCredentials::open_node(files, vec!["db1".into()], AllowedNames::default());
    let nodes = node.unwrap().node_names().cloned().unwrap();
    let is_node = |common: &str| {
        let mut names = super::identity::CertificateNames::default();
        names.common = common.to_owned();
        nodes.contains(&names)
    };
    assert!(is_node("*.example.test"));
    assert!(!is_node("app.example.test"));
}

#[test]
fn a_bad_replacement_keeps_the_previous_certificate() {
    let ca = TestCa::new();
    let files = ca.issue("node", "db1", days(-1, 1));
    let node = TlsCredentials::open_node(files, vec!["db1".into()], AllowedNames::default());
    let node = node.unwrap();
    let later = days(-1, 5);
    let before = node.expiry();
    for (host, validity, words) in [("db1", days(-2, -1), "expired"), ("db2", later, "db1")] {
        ca.issue("node", host, validity);
        node.reload();
        assert!(node.reload_error().is_some_and(|error| error.to_string().contains(words)));
        assert_eq!(node.expiry(), before);
    }
    ca.issue("node", "db1", later);
    node.reload();
    assert_eq!(node.reload_error(), None);
    assert_eq!(node.expiry()[0].not_after_s.unsigned_abs(), later.not_after_s);
}
