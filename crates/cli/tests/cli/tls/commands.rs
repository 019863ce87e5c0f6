//! `kiva cert`, the flags, and the messages for wrong certificates.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rustix::process::Signal;

use super::{CertDir, words};
use crate::process::{Server, command, kiva};

#[test]
fn keys_are_private_and_never_overwritten() {
    let dir = CertDir::new(&["ann"]);
    for (name, again) in
        [("ca", &["ca"][..]), ("node", &["node", "db1"]), ("ann", &["client", "ann"])]
    {
        let [_, cert, key] = dir.files(name);
        assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
        let before = fs::read(&key).unwrap();
        fs::rename(&cert, dir.path("moved")).unwrap();
        let refused = dir.cert(again);
        assert!(
            refused.code == Some(1) && refused.stderr.contains("key.pem exists"),
            "{refused:?}"
        );
        assert!(!fs::exists(&cert).unwrap() && fs::read(&key).unwrap() == before);
        fs::rename(dir.path("moved"), cert).unwrap();
    }
    for wrong in [
        &["client", "kiva-node"][..],
        &["client", "../ann"],
        &["client", "bob", "--lifetime", "5"],
        &["node", "db1:2379", "--name", "db1"],
    ] {
        assert_eq!(dir.cert(wrong).code, Some(2), "{wrong:?}");
    }
    let foreign = CertDir::new(&[]);
    assert!(dir.cert(&["revoke", &foreign.path("node.pem")]).stderr.contains("another CA"));
}

/// TiDB is a client of the cluster, and a server for itself. Here a playground serves in its place.
#[test]
fn a_client_with_hosts_can_serve_there_but_is_no_node() {
    let dir = CertDir::new(&[]);
    dir.cert(&["client", "tidb", "--host", "localhost,127.0.0.1"]).done();
    let flags = dir.flags("tidb");
    let server = Server::playground(&[&["--stores", "1"], &words(&flags)[..]].concat());
    server.ctl(&[&["raw", "put", "k", "v"], &words(&flags)[..]].concat()).done();
    let server = dir.playground(&["--stores", "1"], "admin-cert-cn = [\"root\"]");
    let refused = server.ctl(&[&["config", "show"], &words(&flags)[..]].concat());
    assert!(refused.stderr.contains("\"tidb\" is not in `admin-cert-cn`"), "{refused:?}");
}

#[test]
fn a_server_does_not_start_with_unusable_files() {
    let dir = CertDir::new(&["ann"]);
    let node = dir.flags("node");
    let data = dir.path("data");
    let with = |flag: &str| [&node[..2], &[flag.to_owned()]].concat();
    for (flags, reason) in [
        (node[..2].to_vec(), "`security.key-path` is missing"),
        (with(&dir.flags("nothing")[2]), "nothing-key.pem cannot be read"),
        (with(&dir.flags("ann")[2]), "ann-key.pem is not the key of"),
        (dir.flags("ann"), "server authentication"),
        ([&node[..], &["--advertise-addr=db1:1".into()]].concat(), "does not have db1"),
    ] {
        for command in [["store", "--schedulers=127.0.0.1:1"], ["scheduler", "--name=one"]] {
            let result = kiva(&[&command[..], &["--data-dir", &data], &words(&flags)].concat());
            assert!(result.code == Some(2) && result.stderr.contains(reason), "{result:?}");
        }
    }
}

#[test]
fn a_client_is_told_why_it_cannot_connect() {
    let dir = CertDir::new(&["ann", "bob", "eve"]);
    let other = CertDir::new(&["ann"]);
    dir.cert(&["revoke", &dir.path("bob.pem")]).done();
    let settings = format!("crl-path = {:?}\ncert-allowed-cn = ['ann']", dir.path("crl.pem"));
    let server = dir.playground(&["--stores", "1"], &settings);
    let ann = dir.flags("ann");
    for (flags, code, reason) in [
        (vec![], 3, "requires TLS"),
        (ann[..1].to_vec(), 1, "a client certificate is required"),
        (ann[..2].to_vec(), 2, "--cert-path needs --key-path"),
        (other.flags("ann"), 3, "certificate is signed by another CA"),
        ([&ann[..1], &other.flags("ann")[1..]].concat(), 3, "a CA that it does not trust"),
        (dir.flags("bob"), 3, "is revoked"),
        (dir.flags("eve"), 1, "\"eve\" is valid, but has none of the allowed names"),
    ] {
        // The one uses gRPC, the other HTTP.
        for command in ["tso", "status"] {
            let result = server.ctl(&[&words(&flags)[..], &[command]].concat());
            assert!(result.code == Some(code) && result.stderr.contains(reason), "{result:?}");
        }
    }
    let url = format!("https://{}/", server.address);
    kiva(&[&["ctl", "--schedulers", &url, "tso"], &words(&ann)[..]].concat()).done();
    kiva(&[&["ctl", "--schedulers", &url, "auth", "status"], &words(&ann)[..]].concat()).done();
    let log = server.signal(Signal::TERM).stderr;
    assert_eq!(log.matches("TLS is required").count(), 1, "{log}");
    assert!(log.contains("certificate is revoked"), "{log}");
}

#[test]
fn a_playground_makes_its_certificates_once() {
    let dir = CertDir(tempfile::tempdir().unwrap());
    let start = || Server::playground(&["--tls", "--stores", "1", "--data-dir", &dir.path("")]);
    let flags = ["ca-path=ca", "cert-path=client", "key-path=client-key"]
        .map(|flag| format!("--{}.pem", flag.replace('=', &format!("={}/", dir.path("certs")))));
    let ctl = |server: &Server, args: &[&str]| server.ctl(&[&words(&flags), args].concat()).done();
    let server = start();
    ctl(&server, &["raw", "put", "k", "v"]);
    let ca = fs::read(dir.path("certs/ca.pem")).unwrap();
    assert!(server.signal(Signal::TERM).stderr.contains("export KIVA_CA_PATH="));
    assert_eq!(ctl(&start(), &["raw", "get", "k"]), "v\n");
    assert_eq!(fs::read(dir.path("certs/ca.pem")).unwrap(), ca);
}

#[test]
fn a_server_warns_of_an_exported_certificate_that_overrides_its_file() {
    let dir = CertDir::new(&["ann"]);
    let [ca, cert, key] = dir.files("node");
    let config = dir.path("store.toml");
    let paths = format!("ca-path = {ca:?}\ncert-path = {cert:?}\nkey-path = {key:?}");
    fs::write(&config, format!("[security]\n{paths}")).unwrap();
    for (name, is_warned) in [("ann", true), ("node", false)] {
        let mut check = command(&["store", "--check-config", "--config", &config]);
        let output = check.env("KIVA_CERT_PATH", &dir.files(name)[1]).output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(stderr.contains("KIVA_CERT_PATH overrides"), is_warned, "{stderr}");
    }
}
