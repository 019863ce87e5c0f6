//! Manifests, which describe a backup or a log segment and name its files.
//!
//! A manifest has three lines of JSON: the summary, the contents, and the SHA-256 of both. The
//! summary has no keys of the user and is never encrypted, so backups can be listed and expired
//! without the encryption key. Encrypted contents authenticate the summary, and by their checksums
//! the data files.

use kiva_base::Timestamp;
use kiva_client::{ApiVersion, KeyRange};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::crypto::{EncryptionKey, sha256};
use crate::error::BackupError;
use crate::record::CommitWindow;
use crate::scope::{BackupScope, DataKind, DataSet, hex_range};
use crate::time::backup_name;

/// Format of manifests and data files.
pub(crate) const FORMAT: u64 = 1;
/// Format of a manifest that versions without range changes would restore wrongly.
const FORMAT_RANGE_CHANGES: u64 = 2;
/// Format of a manifest with files that are compressed by zstd.
const FORMAT_ZSTD: u64 = 3;

/// Kind of a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupKind {
    /// All pairs.
    Full,
    /// The last change of each transactional key since another backup, and all raw pairs.
    Incremental,
    /// All changes of transactional keys in an interval.
    Log,
}

/// Public part of a manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// Number of the format.
    pub format: u64,
    /// Kind of the contents.
    pub kind: BackupKind,
    /// Hash of cluster, scope and key. Only backups and segments of one series build on each other.
    pub series: String,
    /// True if flags have selected some of the keys. Earlier versions do not tell.
    #[serde(default)]
    pub is_partial: bool,
    /// True for a backup that began while its cluster had a range journal. Earlier versions do not
    /// tell.
    #[serde(default)]
    pub is_journaled: bool,
    /// Id of the cluster.
    pub cluster_id: u64,
    /// API version of the cluster.
    #[serde(with = "api_version_name")]
    pub api_version: ApiVersion,
    /// Version of the program that wrote it.
    pub kiva_version: String,
    /// Timestamp above which it has the changes; zero for a full backup.
    pub after: u64,
    /// Timestamp as of which it has the transactional keys.
    pub timestamp: u64,
    /// True if it has raw keys.
    pub has_unversioned_keys: bool,
    /// Timestamp as of which it has the raw keys; `None` if each page is as of its scan.
    pub raw_timestamp: Option<u64>,
    /// Number of pairs and changes.
    pub records: u64,
    /// Size of the data files in bytes.
    pub size: u64,
    /// Public name of the encryption key; `None` if it is not encrypted.
    pub key_id: Option<String>,
}

/// Description of a backup or a log segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupManifest {
    /// Public part.
    pub summary: BackupSummary,
    /// Selected keys.
    pub scope: BackupScope,
    /// Keyspaces in the scope, in the order of their ids.
    pub keyspaces: Vec<String>,
    /// Data sets that have records.
    pub data: Vec<DataSetFiles>,
    /// Data of the scheduler.
    pub metadata: MetadataFiles,
}

/// Files with data of the scheduler; `None` for a part that was not copied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataFiles {
    /// Settings, rules, resource groups and users.
    pub settings: Option<Vec<DataFile>>,
    /// Keys of etcd's API.
    pub etcd_keys: Option<Vec<DataFile>>,
}

/// Second line of a manifest.
#[derive(Serialize, Deserialize)]
struct ManifestContents {
    scope: BackupScope,
    keyspaces: Vec<String>,
    data: Vec<DataSetFiles>,
    #[serde(default)]
    metadata: MetadataFiles,
}

/// A data set and its files, in key order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSetFiles {
    /// Keys that were scanned.
    pub set: DataSet,
    /// Files with the records.
    pub files: Vec<DataFile>,
    /// Imports and range deletions since the previous backup or segment, or during this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<ChangedRanges>,
}

impl DataSetFiles {
    /// Returns the files with the records, and those of changed ranges.
    pub fn all_files(&self) -> impl Iterator<Item = &DataFile> {
        self.files.iter().chain(self.changed.iter().flat_map(|changed| &changed.files))
    }
}

/// Ranges whose past has changed, with a new base for the records of their backup or segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedRanges {
    /// Timestamp of the base.
    pub as_of: u64,
    /// Changes that ended before the copy.
    pub ended: Vec<ChangedRange>,
    /// Pairs in their ranges.
    pub files: Vec<DataFile>,
    /// Changes during the copy, which has them in part.
    pub running: Vec<ChangedRange>,
}

/// Stored form of a [`RangeChange`](kiva_client::feed::RangeChange).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedRange {
    #[serde(with = "hex_range")]
    pub(crate) range: KeyRange,
    pub(crate) commit_ts: u64,
    pub(crate) begin_ts: u64,
    pub(crate) end_ts: u64,
}

/// Entry of a data file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFile {
    /// Name within the folder of the backup.
    pub name: String,
    /// Size of the file in bytes.
    pub size: u64,
    /// Checksum of the file.
    pub sha256: String,
    /// Number of records.
    pub records: u64,
    /// Size of the records before compression, in bytes.
    pub plain_size: u64,
    /// Range that contains its keys.
    #[serde(with = "hex_range")]
    pub range: KeyRange,
    /// Compression of the records.
    #[serde(default, skip_serializing_if = "BackupCompression::is_lz4")]
    pub compression: BackupCompression,
}

/// Compression of a data file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupCompression {
    /// LZ4, which every version reads.
    #[default]
    Lz4,
    /// Zstandard, which makes smaller files.
    Zstd,
}

impl BackupCompression {
    fn is_lz4(&self) -> bool {
        *self == Self::Lz4
    }
}

impl BackupSummary {
    /// Returns the name of a backup, or of a segment with its series. The data files are in the
    /// folder of this name.
    pub fn name(&self) -> String {
        match self.kind {
            BackupKind::Log => segment_name(&self.series, self.window()),
            _ => backup_name(Timestamp(self.timestamp)),
        }
    }

    /// Returns the name of the backup that an incremental one builds on.
    pub fn base(&self) -> Option<String> {
        (self.kind == BackupKind::Incremental).then(|| backup_name(Timestamp(self.after)))
    }

    pub(crate) fn window(&self) -> CommitWindow {
        CommitWindow { after: Timestamp(self.after), until: Timestamp(self.timestamp) }
    }
}

/// Prefix of the folder with the segments of a series.
pub(crate) const LOG_PREFIX: &str = "log-";
/// Ending of manifests.
pub(crate) const MANIFEST_ENDING: &str = ".jsonl";

/// Returns the name of a segment. Names sort by time.
pub(crate) fn segment_name(series: &str, window: CommitWindow) -> String {
    format!("{LOG_PREFIX}{series}/{:020}-{:020}", window.after.0, window.until.0)
}

/// Returns the path of the manifest of a backup or a segment. That of a segment is beside its
/// folder, so that one listing shows all complete segments.
pub(crate) fn manifest_path(name: &str) -> String {
    if name.starts_with(LOG_PREFIX) {
        format!("{name}{MANIFEST_ENDING}")
    } else {
        format!("{name}/manifest{MANIFEST_ENDING}")
    }
}

impl BackupManifest {
    /// Derives the counts and the format from the contents.
    pub(crate) fn update_summary(&mut self) {
        self.summary.size = self.files().map(|file| file.size).sum();
        let Self { summary, data, .. } = self;
        summary.records = data.iter().flat_map(DataSetFiles::all_files).map(|it| it.records).sum();
        summary.has_unversioned_keys = data.iter().any(|data| data.set.kind != DataKind::Txn);
        if data.iter().any(|data| data.changed.is_some()) {
            summary.format = FORMAT_RANGE_CHANGES;
        }
        if self.files().any(|file| !file.compression.is_lz4()) {
            self.summary.format = FORMAT_ZSTD;
        }
    }

    /// Returns all its data files.
    pub(crate) fn files(&self) -> impl Iterator<Item = &DataFile> {
        let metadata = self.metadata.settings.iter().chain(&self.metadata.etcd_keys).flatten();
        self.data.iter().flat_map(DataSetFiles::all_files).chain(metadata)
    }

    /// Encodes the manifest, with the key that its summary names.
    pub(crate) fn encode(&self, key: Option<&EncryptionKey>) -> Vec<u8> {
        let Self { summary, scope, keyspaces, data, metadata } = self.clone();
        let summary = to_json(&summary);
        let mut contents = to_json(&ManifestContents { scope, keyspaces, data, metadata });
        if let Some(key) = key {
            contents = to_json(&hex::encode(key.seal(&summary, &contents)));
        }
        let mut file = [&summary[..], b"\n", &contents, b"\n"].concat();
        file.extend(checksum_line(&file));
        file
    }

    /// Decodes the manifest of the backup or segment `name`.
    pub(crate) fn decode(
        name: &str,
        file: &[u8],
        key: Option<&EncryptionKey>,
    ) -> Result<Self, BackupError> {
        let (summary, [head, body]) = decode_summary(name, file)?;
        let opened = match (&summary.key_id, key) {
            (None, None) => None,
            (None, Some(_)) => return Err(BackupError::NotEncrypted(name.to_owned())),
            (Some(_), None) => return Err(BackupError::KeyRequired(name.to_owned())),
            (Some(id), Some(key)) if *id != key.id() => {
                return Err(BackupError::WrongKey(name.to_owned()));
            }
            (Some(_), Some(key)) => {
                let sealed = serde_json::from_slice::<&str>(body).ok();
                let opened = sealed.and_then(|sealed| key.open(head, &hex::decode(sealed).ok()?));
                Some(opened.ok_or_else(|| damaged(name, "it cannot be decrypted"))?)
            }
        };
        let ManifestContents { scope, keyspaces, data, metadata } =
            serde_json::from_slice(opened.as_deref().unwrap_or(body))
                .map_err(|_| damaged(name, "its contents are malformed"))?;
        Ok(Self { summary, scope, keyspaces, data, metadata })
    }
}

/// Checks a manifest, and returns its summary and its first two lines.
pub(crate) fn decode_summary<'a>(
    name: &str,
    file: &'a [u8],
) -> Result<(BackupSummary, [&'a [u8]; 2]), BackupError> {
    let size = file.len().saturating_sub(checksum_line(&[]).len());
    let (covered, checksum) = file.split_at(size);
    if checksum != checksum_line(covered) {
        return Err(damaged(name, "its checksum differs"));
    }
    let mut lines = covered.split(|&byte| byte == b'\n');
    let lines = [lines.next(), lines.next()].map(Option::unwrap_or_default);
    let malformed = |_| damaged(name, "its summary is malformed");
    let head: Value = serde_json::from_slice(lines[0]).map_err(malformed)?;
    if let Some(format) = head["format"].as_u64().filter(|&format| format > FORMAT_ZSTD) {
        return Err(BackupError::NewerFormat { file: manifest_path(name), format });
    }
    let summary: BackupSummary = serde_json::from_value(head).map_err(malformed)?;
    if summary.name() == name {
        Ok((summary, lines))
    } else {
        Err(damaged(name, "it was written under another name"))
    }
}

fn checksum_line(covered: &[u8]) -> Vec<u8> {
    format!("{}\n", json!({ "sha256": sha256(covered) })).into_bytes()
}

fn damaged(name: &str, reason: &'static str) -> BackupError {
    BackupError::Damaged { file: manifest_path(name), reason }
}

/// Encodes one of this crate's types.
pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all maps have strings as keys")
}

/// API versions in JSON: as on the command line.
pub(crate) mod api_version_name {
    use kiva_client::ApiVersion;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(api: &ApiVersion, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(api)
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<ApiVersion, D::Error> {
        String::deserialize(input)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::crypto::tests::key;

    /// Returns the summary of a backup at second `at`, incremental unless `after` is zero.
    pub(crate) fn summary(after: u64, at: u64) -> BackupSummary {
        BackupSummary {
            format: FORMAT,
            kind: if after == 0 { BackupKind::Full } else { BackupKind::Incremental },
            series: "s".into(),
            is_partial: false,
            is_journaled: true,
            cluster_id: 1,
            api_version: ApiVersion::V1Ttl,
            kiva_version: "0".into(),
            after: second(after).0,
            timestamp: second(at).0,
            has_unversioned_keys: false,
            raw_timestamp: None,
            records: 0,
            size: 0,
            key_id: None,
        }
    }

    pub(crate) fn second(second: u64) -> Timestamp {
        Timestamp::new(second * 1_000, 0)
    }

    fn manifest(key: Option<&EncryptionKey>) -> BackupManifest {
        BackupManifest {
            summary: BackupSummary { key_id: key.map(EncryptionKey::id), ..summary(0, 5) },
            scope: BackupScope { range: KeyRange::prefix("k"), ..BackupScope::default() },
            keyspaces: vec!["secret".into()],
            data: Vec::new(),
            metadata: MetadataFiles::default(),
        }
    }

    #[test]
    fn any_flipped_byte_and_any_other_name_are_damage() {
        for key in [None, Some(&key(1))] {
            let manifest = manifest(key);
            let name = summary(0, 5).name();
            let file = manifest.encode(key);
            assert_eq!(BackupManifest::decode(&name, &file, key), Ok(manifest));
            let is_damaged = |name: &str, file: &[u8]| {
                matches!(BackupManifest::decode(name, file, key), Err(BackupError::Damaged { .. }))
            };
            assert!(is_damaged(&summary(0, 6).name(), &file));
            for position in 0..file.len() {
                let mut flipped = file.clone();
                flipped[position] ^= 1;
                assert!(is_damaged(&name, &flipped) && is_damaged(&name, &file[..position]));
            }
        }
    }

    #[test]
    fn the_key_hides_the_contents_and_authenticates_the_summary() {
        let key = key(1);
        let name = summary(0, 5).name();
        let file = String::from_utf8(manifest(Some(&key)).encode(Some(&key))).unwrap();
        assert!(!file.contains("secret"));
        let covered = &file[..file.rfind('{').unwrap()];
        let mut forged = covered.replace("\"cluster_id\":1", "\"cluster_id\":2").into_bytes();
        forged.extend(checksum_line(&forged));
        let decode = |file: &[u8]| BackupManifest::decode(&name, file, Some(&key));
        assert_eq!(decode(&forged), Err(damaged(&name, "it cannot be decrypted")));
        let plain = manifest(None).encode(None);
        assert_eq!(decode(&plain), Err(BackupError::NotEncrypted(name.clone())));
    }

    #[test]
    fn a_later_format_is_named() {
        let mut file = b"{\"format\":4}\n\n".to_vec();
        file.extend(checksum_line(&file));
        let error = decode_summary("x", &file).unwrap_err().to_string();
        assert_eq!(error, "x/manifest.jsonl has format 4, which needs a later version of Kiva");
    }
}
