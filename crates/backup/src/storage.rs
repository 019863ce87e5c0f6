//! Locations of backups: a folder, or a path in a bucket of S3.
//!
//! A file appears as a whole, and is durable when its write returns. Paths are relative to the
//! location, with `/` between folders.

mod s3;

use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, fs, io};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use reqwest::Url;

use crate::crypto::EncryptionKey;
use crate::error::BackupError;
use crate::limits::MANIFEST_BYTES_MAX;
use crate::manifest::{BackupManifest, manifest_path};
use crate::runtime::offload;
use s3::S3Settings;

/// Place that holds backups, with the key for them. `Display` shows it without credentials.
#[derive(Clone)]
pub struct BackupLocation {
    store: Arc<dyn ObjectStore>,
    root: Path,
    /// Folder on this machine; `None` for S3.
    folder: Option<PathBuf>,
    shown: String,
    /// Credentials, which servers may repeat in their errors.
    secrets: Vec<String>,
    key: Option<EncryptionKey>,
}

/// Names of the entries of a folder.
pub(crate) struct FolderListing {
    pub(crate) folders: Vec<String>,
    pub(crate) files: Vec<String>,
}

impl BackupLocation {
    /// Opens a folder, given as a path or a `file:` URL, or `s3://BUCKET/PATH`. Sends no request. A
    /// folder is created with its first file.
    pub fn open(url: &str) -> Result<Self, BackupError> {
        let invalid = |message: &str| BackupError::InvalidLocation(message.to_owned());
        let parse = || Url::parse(url).map_err(|error| invalid(&format!("invalid URL: {error}")));
        match url.split_once("://").map(|(scheme, _)| scheme) {
            None if url.is_empty() => Err(invalid("the location is empty")),
            None => Self::open_folder(url.into()),
            Some("file") => match parse()?.to_file_path() {
                Ok(path) => Self::open_folder(path),
                Err(()) => Err(invalid("a URL of a folder has three slashes: file:///backups")),
            },
            Some("s3") => {
                let variable = |name: &str| std::env::var(name).ok();
                let settings = S3Settings::parse(&parse()?, variable).map_err(|e| invalid(&e))?;
                Ok(Self {
                    store: Arc::new(settings.connect().map_err(|error| invalid(&error))?),
                    shown: settings.to_string(),
                    secrets: settings.secrets(),
                    root: settings.root,
                    folder: None,
                    key: None,
                })
            }
            Some(_) => Err(invalid("a location is a folder, file:///PATH or s3://BUCKET/PATH")),
        }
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
        Ok(Self {
            store: Arc::new(LocalFileSystem::new().with_fsync(true)),
            root: Path::from_absolute_path(&folder).map_err(|error| invalid(&error))?,
            shown: folder.display().to_string(),
            folder: Some(folder),
            secrets: Vec::new(),
            key: None,
        })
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
        let written = self.store.put(&self.path(file), bytes.into()).await;
        written.map(drop).map_err(|error| self.failed("write", file, &error))
    }

    pub(crate) async fn get(&self, file: &str, size_max: usize) -> Result<Bytes, BackupError> {
        let failed = |error| match error {
            object_store::Error::NotFound { .. } => BackupError::Missing { file: file.to_owned() },
            error => self.failed("read", file, &error),
        };
        let found = self.store.get(&self.path(file)).await.map_err(failed)?;
        if found.meta.size > size_max as u64 {
            return Err(BackupError::Damaged { file: file.to_owned(), reason: "it is too large" });
        }
        found.bytes().await.map_err(failed)
    }

    /// Lists a folder; the empty name is the location itself. A missing folder is empty.
    pub(crate) async fn list(&self, folder: &str) -> Result<FolderListing, BackupError> {
        let listed = self.store.list_with_delimiter(Some(&self.path(folder))).await;
        let listed = listed.map_err(|error| self.failed("list", folder, &error))?;
        let name = |path: &Path| path.filename().map(str::to_owned);
        Ok(FolderListing {
            folders: listed.common_prefixes.iter().filter_map(name).collect(),
            files: listed.objects.iter().filter_map(|object| name(&object.location)).collect(),
        })
    }

    /// Returns the time of the last write into a folder, in Unix seconds; `None` without files.
    pub(crate) async fn last_write_s(&self, folder: &str) -> Result<Option<u64>, BackupError> {
        let newest =
            self.store.list(Some(&self.path(folder))).try_fold(None, async |last, file| {
                Ok(last.max(u64::try_from(file.last_modified.timestamp()).ok()))
            });
        newest.await.map_err(|error| self.failed("list", folder, &error))
    }

    /// Removes a backup or a segment. The manifest goes first, so no half of it is left to restore.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), BackupError> {
        let manifest = manifest_path(name);
        match self.store.delete(&self.path(&manifest)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(self.failed("remove", &manifest, &error)),
        }
        if let Some(folder) = self.folder.as_ref().map(|folder| folder.join(name)) {
            // The library neither lists nor removes the temporary files of a killed writer.
            return match offload(|| fs::remove_dir_all(folder)).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    Err(self.failed("remove", name, &error))
                }
                _ => Ok(()),
            };
        }
        let files = self.store.list(Some(&self.path(name))).map_ok(|file| file.location);
        let deleted = self.store.delete_stream(files.boxed()).try_for_each(async |_| Ok(()));
        deleted.await.map_err(|error| self.failed("remove", name, &error))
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
        BackupError::Storage { action, path, reason }
    }
}

impl fmt::Display for BackupLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
