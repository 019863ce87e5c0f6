//! Selection of keys, and the data sets that a cluster has within it.

use std::fmt;

use kiva_client::{ApiVersion, KeyRange};
use serde::{Deserialize, Serialize};

/// Keys to back up or to restore. The default is all of them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupScope {
    /// Raw keys, transactional keys, or both.
    pub kinds: ScopeKinds,
    /// One keyspace of API version 2; `None` for all, and the keys outside of them.
    pub keyspace: Option<String>,
    /// Range of user keys, within each keyspace.
    #[serde(with = "hex_range")]
    pub range: KeyRange,
}

/// Kinds of keys in a scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScopeKinds {
    /// Both kinds.
    #[default]
    All,
    /// Raw keys only.
    Raw,
    /// Transactional keys only.
    Txn,
}

/// Keys that one scan of one client covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSet {
    /// Keyspace; `None` for keys outside of keyspaces.
    pub keyspace: Option<String>,
    /// Kind of the keys.
    pub kind: DataKind,
    /// Range of user keys.
    #[serde(with = "hex_range")]
    pub range: KeyRange,
}

/// Kind of the keys of a data set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataKind {
    /// Transactional keys.
    Txn,
    /// Raw keys of this column family.
    Raw(String),
}

impl BackupScope {
    /// Returns true if users, rules and the other data of the scheduler belong to the scope.
    pub(crate) fn has_metadata(&self) -> bool {
        self.keyspace.is_none() && self.range == KeyRange::ALL
    }

    /// Returns the data sets of a cluster with these keyspaces, as far as they are in the scope.
    pub(crate) fn data_sets(&self, api_version: ApiVersion, keyspaces: &[String]) -> Vec<DataSet> {
        let set = |keyspace: Option<&String>, kind, range| DataSet {
            keyspace: keyspace.cloned(),
            kind,
            range,
        };
        let raw = |keyspace, cf: &str| set(keyspace, DataKind::Raw(cf.to_owned()), KeyRange::ALL);
        let mut all = Vec::new();
        if api_version == ApiVersion::V1 {
            all.push(set(None, DataKind::Txn, KeyRange::ALL));
        }
        if api_version == ApiVersion::V2 {
            // The schema and the tables of a database that uses no keyspace, such as TiDB.
            all.extend(["m", "t"].map(|prefix| set(None, DataKind::Txn, KeyRange::prefix(prefix))));
            for keyspace in keyspaces.iter().map(Some) {
                all.extend([set(keyspace, DataKind::Txn, KeyRange::ALL), raw(keyspace, "default")]);
            }
        } else {
            all.extend(["default", "lock", "write"].map(|cf| raw(None, cf)));
        }
        all.iter().filter_map(|set| self.clip(set)).collect()
    }

    /// Returns the part of a data set that is in the scope, if there is one.
    pub(crate) fn clip(&self, set: &DataSet) -> Option<DataSet> {
        let has_kind = match set.kind {
            DataKind::Txn => self.kinds != ScopeKinds::Raw,
            DataKind::Raw(_) => self.kinds != ScopeKinds::Txn,
        };
        let has_keyspace = self.keyspace.is_none() || self.keyspace == set.keyspace;
        (has_kind && has_keyspace && self.range.overlaps(&set.range))
            .then(|| DataSet { range: self.range.intersect(&set.range), ..set.clone() })
    }
}

/// Describes kind and keyspace, without the keys of the range.
impl fmt::Display for DataSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            DataKind::Txn => write!(f, "transactional keys")?,
            DataKind::Raw(cf) if cf == "default" => write!(f, "raw keys")?,
            DataKind::Raw(cf) => write!(f, "raw keys of column family {}", cf.escape_debug())?,
        }
        match &self.keyspace {
            Some(keyspace) => write!(f, " in keyspace {}", keyspace.escape_debug()),
            None => Ok(()),
        }
    }
}

/// Ranges in JSON: start and end in hexadecimal digits.
pub(crate) mod hex_range {
    use kiva_client::KeyRange;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(range: &KeyRange, out: S) -> Result<S::Ok, S::Error> {
        [range.start(), range.end()].map(hex::encode).serialize(out)
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<KeyRange, D::Error> {
        let [start, end] = <[String; 2]>::deserialize(input)?.map(hex::decode);
        KeyRange::new(start.map_err(D::Error::custom)?, end.map_err(D::Error::custom)?)
            .ok_or_else(|| D::Error::custom("the range ends before it begins"))
    }
}
