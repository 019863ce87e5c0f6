//! Permission on a key range.

use std::fmt;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_base::api_version::KeyMode;
use serde::{Deserialize, Serialize};

/// Kind of access to keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Permission {
    /// Get and scan.
    Read,
    /// Put, delete and lock.
    Write,
    /// Both.
    ReadWrite,
}

impl Permission {
    /// Returns the name in commands and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::ReadWrite => "readwrite",
        }
    }

    /// Returns true if this permission has all of another.
    pub fn includes(self, other: Self) -> bool {
        self == other || self == Self::ReadWrite
    }
}

/// Kind of keys that a grant is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GrantedKeys {
    /// Raw keys.
    Raw,
    /// Transactional keys.
    Txn,
}

impl From<KeyMode> for GrantedKeys {
    fn from(mode: KeyMode) -> Self {
        match mode {
            KeyMode::Raw => Self::Raw,
            KeyMode::Txn => Self::Txn,
        }
    }
}

/// Permission on a range of keys, in the form in which clients send them. `Debug` omits the keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// Kind of the keys.
    pub keys: GrantedKeys,
    /// First key; Base64 in JSON.
    #[serde(with = "base64_key")]
    pub start: Bytes,
    /// End of the range; empty if unbounded.
    #[serde(with = "base64_key")]
    pub end: Bytes,
    /// Allowed access.
    pub permission: Permission,
}

impl Grant {
    /// Returns the range; `None` if it has no key.
    pub fn range(&self) -> Option<KeyRange> {
        KeyRange::new(self.start.clone(), self.end.clone()).filter(|range| !range.is_empty())
    }
}

impl fmt::Debug for Grant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} on {:?} keys", self.permission, self.keys)
    }
}

mod base64_key {
    use base64::Engine;
    use base64::prelude::BASE64_STANDARD;
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(key: &Bytes, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&BASE64_STANDARD.encode(key))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Bytes, D::Error> {
        let key = BASE64_STANDARD.decode(String::deserialize(input)?);
        key.map(Bytes::from).map_err(|_| de::Error::custom("a key is not in Base64"))
    }
}
