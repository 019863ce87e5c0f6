//! Locations as the command passes them to a store, for one task.
//!
//! A store uses only the credentials that come with the task, never its own role or variables. It
//! writes to a folder only if that has the command's probe file: a path of the same name on the
//! store's machine may be another folder.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use object_store::ObjectStoreExt;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use super::BackupLocation;
use super::s3::{ACCESS_KEY_VARIABLES, S3Settings, SERVER_VARIABLES};
use crate::crypto::EncryptionKey;
use crate::error::BackupError;
use crate::manifest::{BackupCompression, DataFile};
use crate::runtime;

/// Size of a probe file.
const PROBE_SIZE: usize = 32;

/// Location with its secrets.
#[derive(Serialize, Deserialize)]
pub(crate) struct SharedLocation {
    place: SharedPlace,
    key: Option<String>,
    compression: BackupCompression,
    /// True if it has answered this store before, so that silence is an outage.
    #[serde(default)]
    has_answered: bool,
}

#[derive(Serialize, Deserialize)]
enum SharedPlace {
    Folder(String),
    S3 { url: String, variables: BTreeMap<String, String>, ca_pem: Option<String> },
    Memory,
}

impl SharedLocation {
    /// Opens the location on a store.
    pub(crate) fn open(
        self,
        memory: Option<&BackupLocation>,
        is_authenticated: bool,
    ) -> Result<BackupLocation, BackupError> {
        let invalid = |reason: &str| BackupError::InvalidLocation(reason.to_owned());
        let location = match self.place {
            SharedPlace::Folder(path) => BackupLocation::open_folder(PathBuf::from(path))?,
            SharedPlace::Memory => memory.cloned().ok_or(invalid("it has no such memory"))?,
            SharedPlace::S3 { .. } if !is_authenticated => {
                return Err(invalid("it calls S3 only for a sender with a certificate"));
            }
            SharedPlace::S3 { url, variables, ca_pem } => {
                let url = Url::parse(&url).map_err(|_| invalid("the URL is invalid"))?;
                let is_known =
                    |it: &&str| ACCESS_KEY_VARIABLES.contains(it) || SERVER_VARIABLES.contains(it);
                let variable = |name: &str| variables.get(Some(name).filter(is_known)?).cloned();
                let mut settings = S3Settings::parse(&url, variable).map_err(|it| invalid(&it))?;
                if settings.secrets().is_empty() {
                    return Err(invalid("a store does not use its own role"));
                }
                settings.ca_pem = ca_pem;
                BackupLocation::open_s3(settings, url)?
            }
        };
        let key = self.key.map(|key| EncryptionKey::parse(key.as_bytes()).ok_or(invalid("no key")));
        let key = key.transpose()?;
        location.has_answered.fetch_or(self.has_answered, Ordering::Relaxed);
        let compression = self.compression;
        Ok(BackupLocation { key, compression, waits_for_outage: false, ..location })
    }
}

impl BackupLocation {
    /// Returns true if a store would need credentials or an encryption key.
    pub(crate) fn has_secrets(&self) -> bool {
        self.s3.is_some() || self.key.is_some()
    }

    /// Returns the location for a store. A role becomes its current temporary keys.
    pub(crate) async fn share(&self, has_answered: bool) -> Result<SharedLocation, BackupError> {
        let place = match (&self.folder, &self.s3) {
            (Some(folder), _) => SharedPlace::Folder(folder.display().to_string()),
            (None, None) => SharedPlace::Memory,
            (None, Some((url, client))) => {
                let keys =
                    self.request("sign for", "", || client.credentials().get_credential()).await?;
                let keys =
                    [Some(keys.key_id.clone()), Some(keys.secret_key.clone()), keys.token.clone()];
                let server = SERVER_VARIABLES.map(|name| (name, std::env::var(name).ok()));
                let variables = ACCESS_KEY_VARIABLES.into_iter().zip(keys).chain(server);
                let variables = variables.filter_map(|(name, it)| Some((name.to_owned(), it?)));
                let mut bare = url.clone();
                let parameters = url.query_pairs().filter(|(name, _)| name != "credentials");
                bare.query_pairs_mut().clear().extend_pairs(parameters);
                let ca_pem = std::env::var("AWS_CA_BUNDLE").ok();
                let ca_pem = ca_pem.and_then(|file| std::fs::read_to_string(file).ok());
                SharedPlace::S3 { url: bare.into(), variables: variables.collect(), ca_pem }
            }
        };
        let key = self.key.as_ref().map(EncryptionKey::reveal);
        Ok(SharedLocation { place, key, compression: self.compression, has_answered })
    }

    /// Writes the probe file of a backup in a folder, and returns its contents.
    pub(crate) async fn put_probe(&self, folder: &str) -> Result<String, BackupError> {
        let probe = hex::encode(runtime::random::<{ PROBE_SIZE / 2 }>());
        if self.s3.is_none() {
            self.put(&probe_path(folder), probe.clone().into_bytes()).await?;
        }
        Ok(probe)
    }

    /// Fails unless a folder is the one in which the command has put this probe.
    pub(crate) async fn check_probe(&self, folder: &str, probe: &str) -> Result<(), BackupError> {
        if self.s3.is_some() {
            return Ok(());
        }
        match self.get(&probe_path(folder), PROBE_SIZE).await {
            Ok(found) if found.len() == PROBE_SIZE && found == probe => Ok(()),
            Err(error @ BackupError::Storage { .. }) => Err(error),
            _ => Err(BackupError::InvalidLocation(format!("{self} is not mounted there"))),
        }
    }

    /// Removes the probe file. One that stays does no harm.
    pub(crate) async fn remove_probe(&self, folder: &str) {
        if self.s3.is_none() {
            let _ = self.delete_file(&probe_path(folder)).await;
        }
    }

    /// Fails unless this process can read files that a store has written, and removes them then.
    pub(crate) async fn check_readable(
        &self,
        folder: &str,
        files: &[DataFile],
    ) -> Result<(), BackupError> {
        for file in files {
            let file = format!("{folder}/{}", file.name);
            let path = self.path(&file);
            if let Err(error) =
                self.request("read", &file, || self.store.get_range(&path, 0..1)).await
            {
                let _ = self.delete_file(&file).await;
                return Err(error);
            }
        }
        Ok(())
    }
}

fn probe_path(folder: &str) -> String {
    format!("{folder}/probe")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_folder_with_the_probe_is_accepted() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [shared, other] =
            [0, 1].map(|it| BackupLocation::open_folder(folders[it].path().into()).unwrap());
        let probe = shared.put_probe("backup").await.unwrap();
        assert_eq!(shared.check_probe("backup", &probe).await, Ok(()));
        assert!(other.check_probe("backup", &probe).await.is_err());
        other.put_probe("backup").await.unwrap();
        assert!(other.check_probe("backup", &probe).await.is_err());
    }

    #[test]
    fn a_store_calls_s3_only_with_the_keys_of_an_authenticated_task() {
        let refusal = |url: &str, is_authenticated| {
            let keys = ACCESS_KEY_VARIABLES.map(|name| (name.to_owned(), "k".to_owned()));
            let place =
                SharedPlace::S3 { url: url.to_owned(), variables: keys.into(), ca_pem: None };
            let shared = SharedLocation {
                place,
                key: None,
                compression: BackupCompression::Lz4,
                has_answered: false,
            };
            shared.open(None, is_authenticated).err().map(|error| error.to_string())
        };
        assert_eq!(refusal("s3://bucket/path", true), None);
        assert!(refusal("s3://bucket/path", false).unwrap().contains("certificate"));
        assert!(refusal("s3://bucket?credentials=role", true).unwrap().contains("own role"));
    }
}
