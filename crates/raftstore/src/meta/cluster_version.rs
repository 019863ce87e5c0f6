//! Cluster version in a data directory, which keeps binaries out that are too old for its data.
//!
//! Binaries without cluster versions do not read the record. They refuse the directory by the
//! format of its identity, which changes in the same batch.

use kiva_base::codec::DecodeError;
use kiva_base::{ClusterVersion, Feature};
use kiva_engine::{Cf, Engine, EngineSnapshot, WriteBatch};

use super::{FORMAT, IDENT_KEY, MetaError, damaged};

/// Format of the identity in a directory with [`Feature::VersionedDirectories`]. The layout is
/// that of [`FORMAT`].
pub(super) const VERSIONED_FORMAT: u8 = 4;
const VERSION_KEY: &[u8] = b"v";

/// Loads the newest cluster version that the directory has seen. Fails if this binary is older.
pub fn load_cluster_version(view: &dyn EngineSnapshot) -> Result<ClusterVersion, MetaError> {
    let Some(bytes) = view.get(Cf::Local, VERSION_KEY)? else {
        return Ok(ClusterVersion::OLDEST);
    };
    let number = bytes.strip_prefix(&[FORMAT]).and_then(|rest| rest.try_into().ok());
    let found = number.map(u32::from_be_bytes).and_then(ClusterVersion::new);
    let found = found.ok_or(DecodeError::Malformed("a version"));
    match found.map_err(damaged("the cluster version"))? {
        found if found > ClusterVersion::CURRENT => Err(MetaError::NewerCluster { found }),
        found => Ok(found),
    }
}

/// Raises the cluster version of a directory with an identity, durably. Returns the version that
/// the directory has now, which never falls.
pub fn raise_cluster_version(
    engine: &dyn Engine,
    version: ClusterVersion,
) -> Result<ClusterVersion, MetaError> {
    if version > ClusterVersion::CURRENT {
        return Err(MetaError::NewerCluster { found: version });
    }
    let view = engine.snapshot();
    let known = load_cluster_version(&*view)?;
    if version <= known {
        // A crash may have come between saving the version and upgrading the engine.
        return upgrade_engine(engine, known);
    }
    let mut batch = WriteBatch::new();
    batch.put(Cf::Local, VERSION_KEY, &[&[FORMAT][..], &version.0.to_be_bytes()].concat());
    if version.allows(Feature::VersionedDirectories)
        && let Some([_, ident @ ..]) = view.get(Cf::Local, IDENT_KEY)?.as_deref()
    {
        batch.put(Cf::Local, IDENT_KEY, &[&[VERSIONED_FORMAT], ident].concat());
    }
    engine.write(&batch)?;
    engine.flush()?;
    upgrade_engine(engine, version)
}

fn upgrade_engine(
    engine: &dyn Engine,
    version: ClusterVersion,
) -> Result<ClusterVersion, MetaError> {
    engine.upgrade_format_for(version)?;
    Ok(version)
}

#[cfg(test)]
mod tests {
    use kiva_base::api_version::ApiVersion;
    use kiva_base::{ClusterId, StoreId};
    use kiva_engine::memory::MemoryEngine;

    use super::*;
    use crate::meta::{StoreIdent, load_ident, save_ident};

    #[test]
    fn the_version_survives_a_crash_never_falls_and_changes_the_format_last() {
        let cluster = ClusterId::new(7).unwrap();
        let store = StoreId::new(1).unwrap();
        let ident = StoreIdent { cluster, store, api: ApiVersion::V1 };
        let mut engine = MemoryEngine::new();
        let mut batch = WriteBatch::new();
        save_ident(&ident, &mut batch);
        engine.write(&batch).unwrap();
        engine.flush().unwrap();
        for (heard, kept, format) in [(1, 1, 3), (2, 2, 3), (1, 2, 3), (3, 3, 4), (2, 3, 4)] {
            let raised = raise_cluster_version(&engine, ClusterVersion(heard)).unwrap();
            engine = engine.crash(0);
            let view = engine.snapshot();
            assert_eq!((raised.0, load_cluster_version(&*view).unwrap().0), (kept, kept));
            assert_eq!(view.get(Cf::Local, IDENT_KEY).unwrap().unwrap()[0], format);
            assert_eq!(load_ident(&*view).unwrap(), Some(ident));
        }
    }

    #[test]
    fn the_directory_of_a_later_version_is_refused_by_its_number() {
        let engine = MemoryEngine::new();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Local, VERSION_KEY, &[FORMAT, 0, 0, 0, 99]);
        engine.write(&batch).unwrap();
        let error = load_cluster_version(&*engine.snapshot()).unwrap_err().to_string();
        assert!(error.contains("cluster version 99"), "{error}");
    }
}
