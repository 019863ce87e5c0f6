//! Contents of the files at one moment, parsed and checked.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime,
};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{Error, RootCertStore};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

use super::credentials::{CertificateExpiry, TlsFiles};
use super::error::{TlsFileError, date, describe};
use super::identity::{AllowedNames, CertificateNames};
use super::lenient::LenientVerifier;
use super::provider;

/// Largest file: a list of some hundred thousand revocations.
const FILE_SIZE_MAX: u64 = 16 << 20;

/// Bytes of the files; empty for those that are not set.
#[derive(PartialEq, Eq)]
pub(super) struct FileContents {
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
    crl: Vec<u8>,
}

impl FileContents {
    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsFileError> {
        let read = |path: Option<&Path>| path.map(read_file).transpose();
        let (cert, key) = files.identity.as_ref().map(|(cert, key)| (&**cert, &**key)).unzip();
        Ok(Self {
            ca: read(files.ca.as_deref())?.unwrap_or_default(),
            cert: read(cert)?.unwrap_or_default(),
            key: read(key)?.unwrap_or_default(),
            crl: read(files.crl.as_deref())?.unwrap_or_default(),
        })
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, TlsFileError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_SIZE_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| TlsFileError::new(path, format!("cannot be read: {error}")))?;
    if bytes.len() as u64 > FILE_SIZE_MAX {
        return Err(TlsFileError::new(path, format!("has more than {FILE_SIZE_MAX} bytes")));
    }
    Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
}

/// Keys and verifiers for new connections.
pub(super) struct Material {
    pub(super) contents: FileContents,
    pub(super) own: Option<Arc<CertifiedKey>>,
    pub(super) own_names: CertificateNames,
    /// `None` without a CA.
    pub(super) verifiers: Option<Verifiers>,
    pub(super) expiry: Vec<CertificateExpiry>,
}

/// Verifiers of peers against the CA and the revocations.
pub(super) struct Verifiers {
    pub(super) servers: Arc<WebPkiServerVerifier>,
    /// Demands a certificate, as the ports of `kiva etcd` do.
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    /// Also admits a client without a certificate.
    pub(super) optional_clients: Arc<dyn ClientCertVerifier>,
}

impl Material {
    pub(super) fn parse(
        files: &TlsFiles,
        contents: FileContents,
        now: UnixTime,
    ) -> Result<Self, TlsFileError> {
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let mut own = None;
        let mut own_names = CertificateNames::default();
        let mut verifiers = None;
        let mut expiry = Vec::new();
        if let Some((cert_path, key_path)) = &files.identity {
            let chain = certificates(cert_path, &contents.cert)?;
            let mut not_after_s = i64::MAX;
            for (position, certificate) in chain.iter().enumerate() {
                let certificate = parse(cert_path, certificate)?;
                if position == 0 {
                    check_own(cert_path, &certificate, now_s)?;
                    own_names = CertificateNames::of(&certificate);
                }
                not_after_s = not_after_s.min(certificate.validity().not_after.timestamp());
            }
            expiry.push(CertificateExpiry { path: cert_path.clone(), not_after_s });
            own = Some(Arc::new(certified_key(chain, cert_path, key_path, &contents.key)?));
        }
        if let Some(path) = &files.ca {
            let mut roots = RootCertStore::empty();
            let mut not_after_s = i64::MIN;
            let trusted = certificates(path, &contents.ca)?;
            for certificate in trusted.clone() {
                // While a CA is replaced the file has two, and the newer one counts.
                let end = parse(path, &certificate)?.validity().not_after.timestamp();
                not_after_s = not_after_s.max(end);
                roots.add(certificate).map_err(|it| TlsFileError::new(path, describe(&it)))?;
            }
            // The verifier ignores the dates of a CA, but other clients do not.
            if not_after_s < now_s {
                return Err(TlsFileError::new(path, format!("expired on {}", date(not_after_s))));
            }
            if expiry.iter().all(|known| known.path != *path) {
                expiry.push(CertificateExpiry { path: path.clone(), not_after_s });
            }
            verifiers = Some(Verifiers::new(roots, trusted, files.crl.as_deref(), &contents.crl)?);
        }
        Ok(Self { contents, own, own_names, verifiers, expiry })
    }

    /// Checks that other nodes with the same settings accept the certificate at `path`: as a
    /// client, as the server of `hosts`, and as one of `nodes`.
    pub(super) fn check_node(
        &self,
        path: &Path,
        hosts: &[String],
        nodes: &AllowedNames,
        now: UnixTime,
    ) -> Result<(), TlsFileError> {
        let chain = self.own.as_ref().and_then(|own| own.cert.split_first());
        let (Some((own, issuers)), Some(verifiers)) = (chain, &self.verifiers) else {
            return Ok(());
        };
        let refused = |error: Error| TlsFileError::new(path, describe(&error));
        verifiers.optional_clients.verify_client_cert(own, issuers, now).map_err(refused)?;
        for host in hosts {
            let name = ServerName::try_from(host.as_str())
                .map_err(|_| TlsFileError::new(path, format!("cannot be valid for {host:?}")))?;
            verifiers.servers.verify_server_cert(own, issuers, &name, &[], now).map_err(refused)?;
        }
        if nodes.contains(&self.own_names) {
            return Ok(());
        }
        let name = &self.own_names.common;
        let reason = format!(
            "has the common name {name:?}, which is not that of a node: list the nodes in \
             `node-cert-cn` or `node-cert-san`"
        );
        Err(TlsFileError::new(path, reason))
    }
}

impl Verifiers {
    fn new(
        roots: RootCertStore,
        trusted: Vec<CertificateDer<'static>>,
        crl: Option<&Path>,
        bytes: &[u8],
    ) -> Result<Self, TlsFileError> {
        let unusable = |error: &dyn std::fmt::Display| {
            let reason = format!("is no revocation list of version 2, in PEM or DER: {error}");
            TlsFileError::new(crl.unwrap_or(Path::new("")), reason)
        };
        let lists = CertificateRevocationListDer::pem_slice_iter(bytes);
        let mut lists = lists.collect::<Result<Vec<_>, _>>().map_err(|it| unusable(&it))?;
        if lists.is_empty() && crl.is_some() {
            lists.push(bytes.to_vec().into());
        }
        // A CA without a list has revoked nothing.
        let roots = Arc::new(roots);
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider())
            .with_crls(lists.clone())
            .allow_unknown_revocation_status();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .with_crls(lists.clone())
            .allow_unknown_revocation_status()
            // Without hints a client sends a certificate of another CA too, and is told the fault.
            .clear_root_hint_subjects();
        let optional_clients = clients.clone().allow_unauthenticated();
        Ok(Self {
            servers: servers.build().map_err(|it| unusable(&it))?,
            clients: Arc::new(LenientVerifier {
                strict: clients.build().map_err(|it| unusable(&it))?,
                roots: trusted,
                revocations: lists,
            }),
            optional_clients: optional_clients.build().map_err(|it| unusable(&it))?,
        })
    }
}

/// Returns the certificates of a file, at least one.
fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(all) if !all.is_empty() => Ok(all),
        Ok(_) => Err(TlsFileError::new(path, "has no line `-----BEGIN CERTIFICATE-----`")),
        Err(_) => Err(TlsFileError::new(path, "has a damaged or incomplete PEM section")),
    }
}

fn parse<'a>(path: &Path, der: &'a [u8]) -> Result<X509Certificate<'a>, TlsFileError> {
    let parsed = X509Certificate::from_der(der).map(|(_, certificate)| certificate);
    parsed.map_err(|error| TlsFileError::new(path, format!("has a damaged certificate: {error}")))
}

fn check_own(path: &Path, own: &X509Certificate<'_>, now_s: i64) -> Result<(), TlsFileError> {
    let first = own.validity().not_before.timestamp();
    let last = own.validity().not_after.timestamp();
    let reason = if own.version() != X509Version::V3 {
        "is not of X.509 version 3: issue it with an extension, such as extendedKeyUsage".into()
    } else if now_s > last {
        format!("expired on {}", date(last))
    } else if now_s < first {
        format!("is not valid before {}: check the clocks", date(first))
    } else {
        return Ok(());
    };
    Err(TlsFileError::new(path, reason))
}

fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    cert_path: &Path,
    path: &Path,
    pem: &[u8],
) -> Result<CertifiedKey, TlsFileError> {
    if String::from_utf8_lossy(pem).contains("ENCRYPTED") {
        return Err(TlsFileError::new(path, "has a passphrase: remove it with `openssl pkey`"));
    }
    // The parser's error may quote the key.
    let key = PrivateKeyDer::from_pem_slice(pem)
        .map_err(|_| TlsFileError::new(path, "has no private key in PEM"))?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
        Error::InconsistentKeys(_) => {
            TlsFileError::new(path, format!("is not the key of {}", cert_path.display()))
        }
        Error::InvalidCertificate(_) => TlsFileError::new(cert_path, describe(&error)),
        _ => {
            TlsFileError::new(path, "is no key of RSA (2048 bits or more), P-256, P-384 or Ed25519")
        }
    })
}
