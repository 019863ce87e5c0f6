//! Certificates that follow their files.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use tokio::sync::watch;

use super::TlsMode;
use super::error::{TlsFileError, date};
use super::identity::AllowedNames;
use super::material::{FileContents, Material};
use crate::runtime::now;

/// Paths of the files for TLS, in PEM.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TlsFiles {
    pub(super) ca: Option<PathBuf>,
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    pub(super) crl: Option<PathBuf>,
}

impl TlsFiles {
    /// Names the trusted CA, the own certificate, and its key.
    pub fn new(ca: impl Into<PathBuf>, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self::default().with_ca(ca).with_identity(cert, key)
    }

    /// Sets the file with the certificates of one or more CAs, against which peers are verified.
    #[must_use]
    pub fn with_ca(self, ca: impl Into<PathBuf>) -> Self {
        Self { ca: Some(ca.into()), ..self }
    }

    /// Sets the own certificate, followed in its file by any intermediate ones, and its key.
    #[must_use]
    pub fn with_identity(self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { identity: Some((cert.into(), key.into())), ..self }
    }

    /// Sets the file with the lists of certificates that the CAs have revoked, in PEM or DER.
    #[must_use]
    pub fn with_crl(self, crl: impl Into<PathBuf>) -> Self {
        Self { crl: Some(crl.into()), ..self }
    }

    fn stamps(&self) -> Vec<FileStamp> {
        let identity = self.identity.iter().flat_map(|(cert, key)| [cert, key]);
        let stamp = |path: &PathBuf| {
            let metadata = path.metadata().ok()?;
            Some((metadata.modified().ok()?, metadata.len()))
        };
        self.ca.iter().chain(identity).chain(&self.crl).map(stamp).collect()
    }
}

/// Time of the last change and size of a file; `None` if it is missing.
type FileStamp = Option<(SystemTime, u64)>;

/// End of the validity of a file with certificates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateExpiry {
    /// Path of the file.
    pub path: PathBuf,
    /// Last valid moment, in Unix seconds.
    pub not_after_s: i64,
}

impl CertificateExpiry {
    /// Returns the last valid moment as text.
    pub fn date(&self) -> String {
        date(self.not_after_s)
    }
}

/// State of TLS in a process, for administrators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsStatus {
    /// Treatment of plain connections.
    pub mode: TlsMode,
    /// Certificates in use: the own one, then the CA.
    pub certificates: Vec<CertificateExpiry>,
    /// Reason why the files as they are now are not in use.
    pub reload_error: Option<String>,
}

/// Trusted CA with an own certificate and key. Clones share them.
///
/// Changed files are loaded before the next connection. If they are unusable, for example while
/// only one of certificate and key is replaced, the previous ones stay in use.
#[derive(Clone)]
pub struct TlsCredentials(Arc<WatchedFiles>);

struct WatchedFiles {
    files: TlsFiles,
    /// Hosts and names that the certificate of a node must match.
    node: Option<(Vec<String>, AllowedNames)>,
    material: watch::Sender<Arc<Material>>,
    last_load: Mutex<LastLoad>,
}

struct LastLoad {
    stamps: Vec<FileStamp>,
    error: Option<TlsFileError>,
}

impl TlsCredentials {
    /// Loads the files. Fails if one is unreadable or has expired, or if the key does not belong to
    /// the certificate.
    pub fn open(files: TlsFiles) -> Result<Self, TlsFileError> {
        Self::open_with(files, |_| None)
    }

    /// Loads the files of a server of a cluster. Its certificate, and each replacement, must also
    /// be signed by the CA, be valid for `hosts`, and have one of the names of `nodes`. An empty
    /// list stands for the common name that the certificate has now.
    pub fn open_node(
        files: TlsFiles,
        hosts: Vec<String>,
        mut nodes: AllowedNames,
    ) -> Result<Self, TlsFileError> {
        Self::open_with(files, |material| {
            if nodes.is_empty() {
                nodes.common.push(AllowedNames::exact(&material.own_names.common));
            }
            Some((hosts, nodes))
        })
    }

    fn open_with(
        files: TlsFiles,
        node: impl FnOnce(&Material) -> Option<(Vec<String>, AllowedNames)>,
    ) -> Result<Self, TlsFileError> {
        let last_load = Mutex::new(LastLoad { stamps: files.stamps(), error: None });
        let material = Arc::new(Material::parse(&files, FileContents::read(&files)?, now())?);
        let node = node(&material);
        let material = watch::Sender::new(material);
        let credentials = Self(Arc::new(WatchedFiles { files, node, material, last_load }));
        credentials.check_node(&credentials.current())?;
        Ok(credentials)
    }

    /// Returns the names of the nodes; `None` unless opened by [`Self::open_node`].
    pub fn node_names(&self) -> Option<&AllowedNames> {
        self.0.node.as_ref().map(|(_, nodes)| nodes)
    }

    /// Reads the files again, and uses them if they have changed. A failure is logged once.
    pub fn reload(&self) {
        self.load(&mut self.last_load());
    }

    /// Like [`Self::reload`], but only if time or size of a file has changed.
    pub fn reload_if_changed(&self) {
        let mut last_load = self.last_load();
        if last_load.stamps != self.0.files.stamps() {
            self.load(&mut last_load);
        }
    }

    fn load(&self, last_load: &mut LastLoad) {
        // Taken first: a change during the reading is then noticed by the next call.
        last_load.stamps = self.0.files.stamps();
        let error = self.replace_material().err();
        if let Some(error) = error.as_ref().filter(|_| error != last_load.error) {
            tracing::error!(%error, "cannot reload the certificates: keeping the previous ones");
        }
        last_load.error = error;
    }

    fn replace_material(&self) -> Result<(), TlsFileError> {
        let contents = FileContents::read(&self.0.files)?;
        if contents != self.current().contents {
            let material = Material::parse(&self.0.files, contents, now())?;
            self.check_node(&material)?;
            let valid_until = material.expiry.first().map(CertificateExpiry::date);
            tracing::info!(valid_until, "reloaded the certificates");
            self.0.material.send_replace(Arc::new(material));
        }
        Ok(())
    }

    fn check_node(&self, material: &Material) -> Result<(), TlsFileError> {
        match (&self.0.node, &self.0.files.identity) {
            (Some((hosts, nodes)), Some((cert, _))) => {
                material.check_node(cert, hosts, nodes, now())
            }
            _ => Ok(()),
        }
    }

    /// Returns the ends of the certificates in use: of the own one, then of the CA.
    pub fn expiry(&self) -> Vec<CertificateExpiry> {
        self.current().expiry.clone()
    }

    /// Returns the reason why the last reload has failed, if it has.
    pub fn reload_error(&self) -> Option<TlsFileError> {
        self.last_load().error.clone()
    }

    /// True if peers are verified against a CA.
    pub fn has_ca(&self) -> bool {
        self.0.files.ca.is_some()
    }

    pub(super) fn current(&self) -> Arc<Material> {
        self.0.material.borrow().clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<Material>> {
        self.0.material.subscribe()
    }

    fn last_load(&self) -> MutexGuard<'_, LastLoad> {
        self.0.last_load.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for TlsCredentials {
    /// Writes the paths only.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("TlsCredentials").field(&self.0.files).finish()
    }
}
