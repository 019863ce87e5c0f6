//! Locations of backups: a folder, or a path in a bucket of S3.
//!
//! A file appears as a whole, and is durable when its write returns. Paths are relative to the
//! location, with `/` between folders.

mod folder;
mod s3;
mod shared;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use std::{fmt, fs, io};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use object_store::aws::AmazonS3;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use reqwest::Url;

use crate::crypto::EncryptionKey;
use crate::error::BackupError;
use crate::limits::{MANIFEST_BYTES_MAX, RETRY_PAUSE, S3_RETRY_FOR, S3_RETRY_PAUSE_MAX};
use crate::manifest::BackupCompression;
use crate::manifest::{BackupManifest, manifest_path};
use crate::runtime::{self, offload};
use s3::S3Settings;
pub(crate) use shared::SharedLocation;

/// Place that holds backups, with the key for them. `Display` shows it without credentials.
#[derive(Clone)]
pub struct BackupLocation {
    store: Arc<dyn ObjectStore>,
    root: Path,
    /// Folder on this machine; `None` for S3.
    folder: Option<PathBuf>,
    /// URL and client of S3.
    s3: Option<(Url, Arc<AmazonS3>)>,
    /// False on a store, which leaves the wait for S3 to the command.
    waits_for_outage: bool,
    shown: String,
    /// Credentials, which servers may repeat in their errors.
    secrets: Vec<String>,
    key: Option<EncryptionKey>,
    /// Compression of new files.
    pub(crate) compression: BackupCompression,
    /// Series to take the latest backup from; `None` if there has to be only one.
    pub(crate) series: Option<String>,
    /// True once a request has succeeded.
    has_answered: Arc<AtomicBool>,
    /// True while requests wait for S3, so that an outage is reported once.
    is_waiting: Arc<AtomicBool>,
    report_outage: fn(&BackupError),
}

/// Entries of a folder, without those whose names no backup can have.
#[derive(Default)]
pub(crate) struct FolderListing {
    pub(crate) folders: Vec<String>,
    pub(crate) files: Vec<ListedFile>,
}

/// File in a listing.
pub(crate) struct ListedFile {
    pub(crate) name: String,
    size: u64,
    /// Time of its last change in Unix seconds.
    modified_s: u64,
}

impl BackupLocation {
    /// Opens a folder, given as a path or a `file:` URL, or `s3://BUCKET/PATH`. Sends no request. A
    /// folder is created with its first file.
    pub fn open(url: &str) -> Result<Self, BackupError> {
        let invalid = |message: &str| BackupError::InvalidLocation(message.to_owned());
        let parse = || Url::parse(url).map_err(|error| invalid(&format!("invalid URL: {error}")));
        match url.split_once("://").map(|(scheme, _)| scheme) {
            None if url.is_empty() => Err(invalid("the location is empty")),
            None if ["s3:", "file:"].iter().any(|it| url.to_ascii_lowercase().starts_with(it)) => {
                Err(invalid("a URL has two slashes: s3://BUCKET/PATH or file:///PATH"))
            }
            None if url == "~" || url.starts_with("~/") => {
                Err(invalid("the shell has not expanded ~: leave out the quotes, or use $HOME"))
            }
            None => Self::open_folder(url.into()),
            Some("file") => match parse()?.to_file_path() {
                Ok(path) => Self::open_folder(path),
                Err(()) => Err(invalid("a URL of a folder has three slashes: file:///backups")),
            },
            Some("s3") => {
                let variable = |name: &str| std::env::var(name).ok();
                let url = parse()?;
                Self::open_s3(S3Settings::parse(&url, variable).map_err(|e| invalid(&e))?, url)
            }
            Some(_) => Err(invalid("a location is a folder, file:///PATH or s3://BUCKET/PATH")),
        }
    }

    /// Creates a location in memory, for simulations. Clones share it.
    pub fn in_memory() -> Self {
        Self::new(Arc::new(InMemory::new()), Path::default(), "memory".into())
    }

    fn open_s3(settings: S3Settings, url: Url) -> Result<Self, BackupError> {
        let store = Arc::new(settings.connect().map_err(BackupError::InvalidLocation)?);
        let shown = settings.to_string();
        let secrets = settings.secrets();
        Ok(Self {
            secrets,
            s3: Some((url, store.clone())),
            ..Self::new(store, settings.root, shown)
        })
    }

    fn open_folder(path: PathBuf) -> Result<Self, BackupError> {
        let invalid = |error: &dyn fmt::Display| {
            BackupError::InvalidLocation(format!("cannot use {}: {error}", path.display()))
        };
        // Paths of the library cannot contain `..`, so the part that exists is resolved.
        let absolute = std::path::absolute(&path).map_err(|error| invalid(&error))?;
        let resolved = absolute.ancestors().find_map(|existing| {
            let rest = absolute.strip_prefix(existing).ok()?;
            Some(fs::canonicalize(existing).ok()?.iter().chain(rest).collect::<PathBuf>())
        });
        let folder = resolved.unwrap_or(absolute);
        if folder.is_file() {
            return Err(invalid(&"it is a file, not a folder"));
        }
        let store = Arc::new(LocalFileSystem::new().with_fsync(true));
        let root = Path::from_absolute_path(&folder).map_err(|error| invalid(&error))?;
        let shown = folder.display().to_string();
        Ok(Self { folder: Some(folder), ..Self::new(store, root, shown) })
    }

    fn new(store: Arc<dyn ObjectStore>, root: Path, shown: String) -> Self {
        let (folder, secrets, key, series, has_answered, is_waiting) = Default::default();
        let report_outage = |_: &BackupError| {};
        Self {
            store,
            root,
            folder,
            s3: None,
            waits_for_outage: true,
            shown,
            secrets,
            key,
            compression: BackupCompression::default(),
            series,
            has_answered,
            is_waiting,
            report_outage,
        }
    }

    /// Chooses one of several series; `latest` is that of the newest backup.
    #[must_use]
    pub fn with_series(self, series: Option<String>) -> Self {
        Self { series, ..self }
    }

    /// Chooses the compression of new files. Default: LZ4.
    #[must_use]
    pub fn with_compression(self, compression: BackupCompression) -> Self {
        Self { compression, ..self }
    }

    /// Calls `report_outage` when requests begin to wait for S3.
    #[must_use]
    pub fn with_outage_report(self, report_outage: fn(&BackupError)) -> Self {
        Self { report_outage, ..self }
    }

    /// Fails for a folder that does not exist, such as one on a share that is not mounted.
    pub fn check_exists(&self) -> Result<(), BackupError> {
        match &self.folder {
            Some(folder) if matches!(folder.try_exists(), Ok(false)) => {
                Err(BackupError::NoBackup(format!("{self}, which does not exist")))
            }
            _ => Ok(()),
        }
    }

    /// Returns true for a folder, false for S3.
    pub fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    /// Encrypts new backups with `key`, and reads only backups that are encrypted with it.
    #[must_use]
    pub fn with_key(self, key: EncryptionKey) -> Self {
        Self { key: Some(key), ..self }
    }

    pub(crate) fn key(&self) -> Option<&EncryptionKey> {
        self.key.as_ref()
    }

    /// Reads the manifest of a backup or a segment.
    pub async fn manifest(&self, name: &str) -> Result<BackupManifest, BackupError> {
        let file = self.get(&manifest_path(name), MANIFEST_BYTES_MAX).await?;
        BackupManifest::decode(name, &file, self.key())
    }

    /// Writes a manifest, which makes its backup exist.
    pub(crate) async fn commit(&self, manifest: &BackupManifest) -> Result<(), BackupError> {
        self.put(&manifest_path(&manifest.summary.name()), manifest.encode(self.key())).await
    }

    pub(crate) async fn put(&self, file: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        let path = self.path(file);
        let bytes = Bytes::from(bytes);
        self.request("write", file, || self.store.put(&path, bytes.clone().into())).await.map(drop)
    }

    pub(crate) async fn get(&self, file: &str, size_max: usize) -> Result<Bytes, BackupError> {
        let read = || async {
            let Some(found) = if_found(self.store.get(&self.path(file)).await)? else {
                return Ok(Err(BackupError::Missing { file: file.to_owned() }));
            };
            if found.meta.size > size_max as u64 {
                return Ok(Err(BackupError::Damaged {
                    file: file.to_owned(),
                    reason: "it is too large",
                }));
            }
            found.bytes().await.map(Ok)
        };
        self.request("read", file, read).await?
    }

    /// Returns true if a backup or a segment has its manifest.
    pub(crate) async fn has_manifest(&self, name: &str) -> Result<bool, BackupError> {
        let file = manifest_path(name);
        let head = || async { if_found(self.store.head(&self.path(&file)).await) };
        Ok(self.request("read", &file, head).await?.is_some())
    }

    /// Lists a folder; the empty name is the location itself. A missing folder is empty.
    pub(crate) async fn list(&self, folder: &str) -> Result<FolderListing, BackupError> {
        if let Some(path) = self.folder.as_ref().map(|root| root.join(folder)) {
            let listed = offload(move || folder::list(&path)).await;
            return listed.map_err(|error| self.failed("list", folder, &error));
        }
        let path = self.path(folder);
        let listed =
            self.request("list", folder, || self.store.list_with_delimiter(Some(&path))).await?;
        let name = |path: &Path| path.filename().map(str::to_owned);
        let files = listed.objects.iter().filter_map(|object| {
            let modified_s = object.last_modified.timestamp().try_into().unwrap_or(0);
            Some(ListedFile { name: name(&object.location)?, size: object.size, modified_s })
        });
        Ok(FolderListing {
            folders: listed.common_prefixes.iter().filter_map(name).collect(),
            files: files.collect(),
        })
    }

    /// Returns the time of the last write into a folder, in Unix seconds; `None` without files.
    pub(crate) async fn last_write_s(&self, folder: &str) -> Result<Option<u64>, BackupError> {
        Ok(self.list(folder).await?.files.iter().map(|file| file.modified_s).max())
    }

    /// Returns the size of the data files in a folder.
    pub(crate) async fn data_size(&self, folder: &str) -> Result<u64, BackupError> {
        // A foreign file, such as the `._NAME.data` of macOS, must not make up for a missing one.
        let is_data = |file: &&ListedFile| {
            file.name.strip_suffix(".data").is_some_and(|stem| hex::decode(stem).is_ok())
        };
        Ok(self.list(folder).await?.files.iter().filter(is_data).map(|file| file.size).sum())
    }

    /// Removes a file if it exists.
    pub(crate) async fn delete_file(&self, file: &str) -> Result<(), BackupError> {
        let delete = || async { if_found(self.store.delete(&self.path(file)).await) };
        self.request("remove", file, delete).await.map(drop)
    }

    /// Removes a backup or a segment. The manifest goes first, so no half of it is left to restore.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), BackupError> {
        self.delete_file(&manifest_path(name)).await?;
        if let Some(folder) = self.folder.as_ref().map(|folder| folder.join(name)) {
            // The library neither lists nor removes the temporary files of a killed writer.
            return match offload(|| fs::remove_dir_all(folder)).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    Err(self.failed("remove", name, &error))
                }
                _ => Ok(()),
            };
        }
        let delete = || {
            let files = self.store.list(Some(&self.path(name))).map_ok(|file| file.location);
            self.store.delete_stream(files.boxed()).try_for_each(async |_| Ok(()))
        };
        self.request("remove", name, delete).await
    }

    /// Repeats a request during an outage of S3. The library's own retries last only seconds.
    async fn request<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        action: &'static str,
        path: &str,
        attempt: impl Fn() -> F,
    ) -> Result<T, BackupError> {
        let mut failing_since = None;
        loop {
            let error = match attempt().await {
                Ok(answer) => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    self.is_waiting.store(false, Ordering::Relaxed);
                    return Ok(answer);
                }
                Err(error) => self.failed(action, path, &error),
            };
            self.wait_for_outage(error, &mut failing_since).await?;
        }
    }

    /// Waits before the next attempt of a request or a task, or returns the error if there is none.
    pub(crate) async fn wait_for_outage(
        &self,
        error: BackupError,
        failing_since: &mut Option<Instant>,
    ) -> Result<(), BackupError> {
        if !matches!(error, BackupError::Storage { is_temporary: true, .. })
            || !self.waits_for_outage
        {
            return Err(error);
        }
        if failing_since.is_none() && !self.is_waiting.swap(true, Ordering::Relaxed) {
            (self.report_outage)(&error);
        }
        let now = runtime::now();
        let waited = now - *failing_since.get_or_insert(now);
        if waited > S3_RETRY_FOR {
            return Err(error);
        }
        runtime::sleep((waited / 4).clamp(RETRY_PAUSE, S3_RETRY_PAUSE_MAX)).await;
        Ok(())
    }

    /// Returns the full path. Its parts are escaped, so no name in a manifest leaves the location.
    fn path(&self, relative: &str) -> Path {
        let parts = relative.split('/').filter(|part| !part.is_empty());
        parts.fold(self.root.clone(), Path::join)
    }

    fn failed(
        &self,
        action: &'static str,
        path: &str,
        error: &dyn std::error::Error,
    ) -> BackupError {
        let mut reason = error.to_string();
        // The cause, such as a refused connection or an unknown certificate, is at the bottom.
        let cause = std::iter::successors(error.source(), |&error| error.source()).last();
        if let Some(cause) = cause.map(ToString::to_string).filter(|it| !reason.contains(it)) {
            reason = format!("{reason}: {cause}");
        }
        for secret in &self.secrets {
            reason = reason.replace(secret, "[redacted]");
        }
        let path = format!("{self}/{path}").trim_end_matches('/').to_owned();
        let is_temporary = !self.is_folder()
            && s3::is_temporary(&error.to_string(), self.has_answered.load(Ordering::Relaxed));
        BackupError::Storage { action, path, reason, is_temporary }
    }
}

fn if_found<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        result => result.map(Some),
    }
}

impl fmt::Display for BackupLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_mistyped_url_is_no_folder() {
        for url in ["s3:/backups/shop", "S3:backups", "file:/backups", "~/backups"] {
            assert!(
                matches!(BackupLocation::open(url), Err(BackupError::InvalidLocation(_))),
                "{url}"
            );
        }
        assert!(BackupLocation::open("./s3:/backups").is_ok());
    }

    #[tokio::test]
    async fn foreign_files_are_ignored() {
        let root = tempfile::tempdir().unwrap();
        let location = BackupLocation::open(root.path().to_str().unwrap()).unwrap();
        let name = "2026-08-22T14-02-11.250Z";
        location.put(&format!("{name}/00ff.data"), vec![0; 7]).await.unwrap();
        for folder in [root.path().to_owned(), root.path().join(name)] {
            for odd in [&b"caf\xe9"[..], b"Icon\r", b"two\nlines", b"50%#1"] {
                fs::write(folder.join(OsStr::from_bytes(odd)), "foreign").unwrap();
                fs::create_dir(folder.join(OsStr::from_bytes(&[odd, b".d"].concat()))).unwrap();
            }
            fs::write(folder.join("._00ff.data"), "foreign").unwrap();
            for (link, to) in [("itself", "itself"), ("up", ".."), ("dangling", "nothing")] {
                symlink(to, folder.join(link)).unwrap();
            }
        }
        assert_eq!(location.catalog().await.unwrap().incomplete, [name]);
        assert_eq!(location.data_size(name).await, Ok(7));
        assert!(location.last_write_s(name).await.unwrap() > Some(0));

        // A backup that was moved to another disk still counts.
        fs::rename(root.path().join(name), root.path().join("moved")).unwrap();
        symlink("moved", root.path().join(name)).unwrap();
        assert_eq!(location.catalog().await.unwrap().incomplete, [name]);
    }

    #[test]
    fn names_stay_inside_the_location_and_errors_lose_their_secrets() {
        let mut location = BackupLocation::open("file:///no%20such/folder/").unwrap();
        assert_eq!(location.to_string(), "/no such/folder");
        assert_eq!(location.path("a/../b").as_ref(), "no such/folder/a/%2E%2E/b");
        location.secrets = vec!["t0ken".into()];
        let error = location.failed("read", "a", &io::Error::other("<Token>t0ken</Token>"));
        assert_eq!(error.to_string(), "cannot read /no such/folder/a: <Token>[redacted]</Token>");
    }
}
