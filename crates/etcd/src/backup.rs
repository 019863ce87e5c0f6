//! Backups in etcd's format, so that data can move in both directions.
//!
//! A backup is a [bolt] file, followed by its SHA-256. The bucket `key` has every version by
//! revision; the others have leases, users, roles and the compacted revision.

mod bolt;
pub mod directory;

use std::io::{self, Read, Seek, Write};

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::{Engine, EngineError, WriteBatch};
use prost::Message;
use sha2::{Digest, Sha256};

use crate::draft::Draft;
use crate::error::EtcdError;
use crate::flaw::EtcdFlaws;
use crate::limits::{BATCH_SIZE, ENTRY_SIZE, KEY_SIZE_MAX, VALUE_SIZE_MAX};
use crate::pb::{AuthState, FollowStage, KeyValue, LeaseRecord, LoggedChange, Role, User};
use crate::records::{self, META};
use crate::view::MvccView;
use bolt::{BoltReader, BoltWriter};

/// Version of etcd's storage format.
pub const STORAGE_VERSION: &str = "3.6.0";
/// Size of the checksum at the end of a backup.
pub const CHECKSUM_SIZE: u64 = 32;

/// Failure to write or read a backup.
#[derive(Debug, thiserror::Error)]
pub enum EtcdBackupError {
    /// Failure of the file.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Failure to read the data of the member.
    #[error(transparent)]
    Read(#[from] EtcdError),
    /// Failure to write the data of the member.
    #[error(transparent)]
    Write(#[from] EngineError),
    /// Malformed record in the file.
    #[error("damaged snapshot: {0}")]
    Record(#[from] prost::DecodeError),
    /// Malformed file.
    #[error("not a complete snapshot of etcd ({0}): create one with `etcdctl snapshot save`")]
    Malformed(&'static str),
    /// File of a size that no backup has.
    #[error(
        "the snapshot does not end with a checksum, so it is truncated or damaged: create one with \
         `etcdctl snapshot save`, or add --skip-hash-check for the file `db` of a stopped etcd"
    )]
    NoChecksum,
    /// Pair beyond the limits.
    #[error("revision {0} has a key above 48 KiB or a value above 10 MiB: compact it away")]
    TooLarge(i64),
}

type BackupResult<T> = Result<T, EtcdBackupError>;

/// Writes a backup to an empty file.
pub fn save(view: &MvccView, file: &mut (impl Read + Write + Seek)) -> BackupResult<()> {
    let auth = view.auth()?;
    let mut bolt = BoltWriter::new(io::BufWriter::new(&mut *file))?;
    bolt.end_bucket("alarm")?;
    bolt.put(b"authEnabled", &[auth.is_enabled.into()])?;
    bolt.put(b"authRevision", &auth.revision.to_be_bytes())?;
    bolt.end_bucket("auth")?;
    auth.roles
        .iter()
        .try_for_each(|(name, role)| bolt.put(name.as_bytes(), &role.encode_to_vec()))?;
    bolt.end_bucket("authRoles")?;
    auth.users
        .iter()
        .try_for_each(|(name, user)| bolt.put(name.as_bytes(), &user.encode_to_vec()))?;
    bolt.end_bucket("authUsers")?;
    bolt.end_bucket("cluster")?;
    save_versions(view, &mut bolt)?;
    bolt.end_bucket("key")?;
    view.leases()?.iter().try_for_each(|it| bolt.put(&it.id.to_be_bytes(), &it.encode_to_vec()))?;
    ["lease", "members", "members_removed"]
        .into_iter()
        .try_for_each(|name| bolt.end_bucket(name))?;
    if view.state.compacted > 0 {
        bolt.put(b"finishedCompactRev", &revision_key(view.state.compacted, 0))?;
        bolt.put(b"scheduledCompactRev", &revision_key(view.state.compacted, 0))?;
    }
    bolt.put(b"storageVersion", STORAGE_VERSION.as_bytes())?;
    bolt.end_bucket("meta")?;
    let size = bolt.finish()?;
    let checksum = checksum(file, size)?;
    Ok(file.write_all(&checksum)?)
}

fn save_versions(view: &MvccView, bolt: &mut BoltWriter<impl Write + Seek>) -> BackupResult<()> {
    let mut revision = 0;
    let mut position = 0;
    let mut save = |change: LoggedChange| {
        position = if change.revision == revision { position + 1 } else { 0 };
        revision = change.revision;
        let mut key = revision_key(revision, position);
        key.extend(change.is_delete.then_some(b't'));
        bolt.put(&key, &view.written_by(&change)?.encode_to_vec()).map_err(EtcdError::other)?;
        Ok(true)
    };
    // Versions from before the compaction have no change log, so their keys are sorted here.
    let compacted = view.state.compacted;
    let mut old = Vec::new();
    view.scan(&KeyRange::ALL, compacted, &mut |version| {
        old.extend(
            (version.mod_revision < compacted)
                .then(|| (version.mod_revision, version.key.to_vec())),
        );
        Ok(true)
    })?;
    old.sort();
    for (revision, key) in old {
        save(LoggedChange { revision, key: key.into(), ..Default::default() })?;
    }
    Ok(view.changes(compacted, save)?)
}

/// Returns true if a file of this size ends in a checksum.
pub fn has_checksum(size: u64) -> bool {
    // The size of every page is a multiple of this.
    size % 512 == CHECKSUM_SIZE
}

/// Checks that a backup is complete and unchanged.
pub fn verify(file: &mut (impl Read + Seek)) -> BackupResult<()> {
    let size = file.seek(io::SeekFrom::End(0))?;
    if !has_checksum(size) {
        return Err(EtcdBackupError::NoChecksum);
    }
    let computed = checksum(file, size - CHECKSUM_SIZE)?;
    let mut stored = [0; 32];
    file.read_exact(&mut stored)?;
    if computed != stored {
        return Err(EtcdBackupError::Malformed("wrong checksum"));
    }
    Ok(())
}

/// Facts about a backup, or about the database file of a stopped etcd.
pub struct BackupFacts {
    /// Current revision.
    pub revision: i64,
    /// Index of the last entry of etcd's log that the file includes.
    pub applied_index: u64,
}

/// Reads the facts, from a few pages.
pub fn describe(mut file: impl Read + Seek) -> BackupResult<BackupFacts> {
    let size = file.seek(io::SeekFrom::End(0))?;
    let mut bolt = BoltReader::open(file, size)?;
    let revision = bolt.last_key("key")?.map_or(Ok(1), |key| number(&key))?;
    let mut facts = BackupFacts { revision, applied_index: 0 };
    bolt.bucket("meta", |key, value| {
        if key.ends_with(b"CompactRev") {
            facts.revision = facts.revision.max(number(&value)?);
        } else if key == "consistent_index" {
            facts.applied_index = number(&value)?.unsigned_abs();
        }
        Ok(())
    })?;
    Ok(facts)
}

/// Loads a [verified](verify) backup, or the database file of a stopped etcd, into an empty engine.
/// `token_key` signs tokens from then on. Returns the revision.
pub fn restore(
    mut file: impl Read + Seek,
    engine: &dyn Engine,
    token_key: Bytes,
) -> BackupResult<i64> {
    let size = file.seek(io::SeekFrom::End(0))?;
    let mut bolt = BoltReader::open(file, size)?;
    restore_versions(&mut bolt, engine)?;
    let mut state = MvccView::open(engine.snapshot())?.state;
    let mut batch = WriteBatch::new();
    bolt.bucket("meta", |key, value| {
        if key.ends_with(b"CompactRev") {
            state.compacted = state.compacted.max(number(&value)?);
        }
        Ok(())
    })?;
    state.revision = state.revision.max(state.compacted);
    bolt.bucket("lease", |_, value| {
        let lease = LeaseRecord::decode(value)?;
        batch.put(META, &records::lease_key(lease.id), &lease.encode_to_vec());
        Ok(())
    })?;
    batch.put(
        META,
        records::AUTH_KEY,
        &AuthState { token_key, ..read_auth(&mut bolt)? }.encode_to_vec(),
    );
    state.auth_sequence = state.sequence;
    records::set_state(&mut batch, &state);
    engine.write(&batch)?;
    Ok(state.revision)
}

/// Marks restored data as the copy of a cluster to [follow](crate::follow).
pub fn begin_to_follow(engine: &dyn Engine, batch: &mut WriteBatch) -> BackupResult<()> {
    let mut state = MvccView::open(engine.snapshot())?.state;
    state.follow.get_or_insert_default().set_stage(FollowStage::Following);
    records::set_state(batch, &state);
    Ok(())
}

/// Reads only the users and roles of a backup.
pub fn users(mut file: impl Read + Seek) -> BackupResult<AuthState> {
    let size = file.seek(io::SeekFrom::End(0))?;
    read_auth(&mut BoltReader::open(file, size)?)
}

fn restore_versions(
    bolt: &mut BoltReader<impl Read + Seek>,
    engine: &dyn Engine,
) -> BackupResult<()> {
    let new_draft =
        || MvccView::open(engine.snapshot()).map(|view| Draft::new(view, EtcdFlaws::NONE));
    let write = |draft: Draft| -> BackupResult<()> {
        draft.into_entries(ENTRY_SIZE).try_for_each(|entry| Ok(engine.write(&entry?)?))
    };
    let mut draft = new_draft()?;
    bolt.bucket("key", |key, value| {
        let version = KeyValue { mod_revision: number(&key)?, ..KeyValue::decode(value)? };
        if version.key.len() > KEY_SIZE_MAX || version.value.len() > VALUE_SIZE_MAX {
            return Err(EtcdBackupError::TooLarge(version.mod_revision));
        }
        if version.mod_revision < draft.state.revision {
            return Err(EtcdBackupError::Malformed("revisions out of order"));
        }
        if draft.size() > BATCH_SIZE && version.mod_revision > draft.state.revision {
            write(std::mem::replace(&mut draft, new_draft()?))?;
            draft = new_draft()?;
        }
        Ok(draft.replay(version, is_tombstone(&key))?)
    })?;
    write(draft)
}

fn read_auth(bolt: &mut BoltReader<impl Read + Seek>) -> BackupResult<AuthState> {
    let mut auth = AuthState::default();
    bolt.bucket("auth", |key, value| {
        match &key[..] {
            b"authEnabled" => auth.is_enabled = value[..] == [1],
            b"authRevision" => auth.revision = number(&value)?.unsigned_abs(),
            _ => {}
        }
        Ok(())
    })?;
    bolt.bucket("authUsers", |_, value| {
        let user = User::decode(value)?;
        auth.users.insert(user.name.clone(), user);
        Ok(())
    })?;
    bolt.bucket("authRoles", |_, value| {
        let role = Role::decode(value)?;
        auth.roles.insert(role.name.clone(), role);
        Ok(())
    })?;
    Ok(auth)
}

fn revision_key(revision: i64, position: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &position.to_be_bytes()].concat()
}

fn is_tombstone(revision_key: &[u8]) -> bool {
    revision_key.get(17) == Some(&b't')
}

/// Decodes a leading revision, with room to count on.
fn number(bytes: &[u8]) -> BackupResult<i64> {
    let number = bytes.first_chunk().map(|bytes| i64::from_be_bytes(*bytes));
    number
        .filter(|it| (0..i64::MAX / 2).contains(it))
        .ok_or(EtcdBackupError::Malformed("invalid revision"))
}

/// Hashes the first bytes of a file, and leaves its position after them.
fn checksum(file: &mut (impl Read + Seek), size: u64) -> io::Result<[u8; 32]> {
    file.rewind()?;
    let mut hasher = Sha256::new();
    let mut content = file.take(size);
    let mut buffer = vec![0; 1 << 16];
    loop {
        match content.read(&mut buffer)? {
            0 => return Ok(hasher.finalize().into()),
            read => hasher.update(&buffer[..read]),
        }
    }
}

#[cfg(test)]
mod tests {
    use kiva_engine::memory::MemoryEngine;

    use super::*;

    /// Restores changes of revision, key and value. An empty value is a delete.
    fn restored(changes: &[(i64, &'static str, &'static str)]) -> MvccView {
        let mut file = io::Cursor::new(Vec::new());
        let mut bolt = BoltWriter::new(&mut file).unwrap();
        for (position, &(revision, key, value)) in (0..).zip(changes) {
            let mut at = revision_key(revision, position);
            at.extend(value.is_empty().then_some(b't'));
            let version = KeyValue { key: key.into(), value: value.into(), ..Default::default() };
            bolt.put(&at, &version.encode_to_vec()).unwrap();
        }
        bolt.end_bucket("key").unwrap();
        bolt.finish().unwrap();
        let engine = MemoryEngine::new();
        restore(file, &engine, Bytes::new()).unwrap();
        MvccView::open(engine.snapshot()).unwrap()
    }

    #[test]
    fn of_several_changes_of_a_key_in_one_revision_the_last_is_kept() {
        let before = [(2, "a", "old"), (2, "b", "old")];
        let replaced = [(3, "a", "put"), (3, "b", ""), (3, "c", "put")];
        let last = [(3, "a", ""), (3, "b", "new"), (3, "c", "")];
        let view = restored(&[&before[..], &replaced, &last].concat());
        let value = |key: &'static str, revision| {
            view.get(&key.into(), revision).unwrap().map(|version| version.value)
        };
        let old = Some(Bytes::from("old"));
        assert_eq!(["a", "b", "c"].map(|key| value(key, 2)), [old.clone(), old, None]);
        assert_eq!(["a", "b", "c"].map(|key| value(key, 3)), [None, Some("new".into()), None]);
        // Watches read the same changes as the hash.
        let expected = restored(&[&before[..], &last].concat());
        assert_eq!((view.hash(0), view.state.size), (expected.hash(0), expected.state.size));
        save(&view, &mut io::Cursor::new(Vec::new())).unwrap();
    }
}
