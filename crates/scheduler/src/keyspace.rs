//! Keyspaces: named parts of the key space in a cluster with API version 2.
//!
//! The id of a keyspace is part of each of its keys, so it has 24 bits and is never reused.
//! `DEFAULT` has id 0 and always exists. Clients look up a keyspace by name when they connect, and
//! refuse to use one that is not enabled.

use std::collections::BTreeMap;

use crate::error::RequestError;

/// Name of the keyspace that always exists.
pub const DEFAULT: &str = "DEFAULT";

/// Largest id that fits into three bytes.
const ID_MAX: u32 = (1 << 24) - 1;

/// Maximum length of a name in bytes.
const NAME_MAX: usize = 64;

/// Named part of the key space.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keyspace {
    /// Prefix of its keys.
    pub id: u32,
    /// Name, never reused.
    pub name: String,
    /// Lifecycle state.
    pub state: KeyspaceState,
    /// Creation time in Unix seconds.
    pub created_s: u64,
    /// Time of the last state change in Unix seconds.
    pub changed_s: u64,
}

/// Lifecycle of a keyspace. States only advance, except from disabled back to enabled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum KeyspaceState {
    /// Clients can use it.
    Enabled,
    /// Clients cannot use it for now.
    Disabled,
    /// Clients can never use it again; the data still exists.
    Archived,
    /// The data may have been deleted.
    Tombstone,
}

impl KeyspaceState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Enabled, Self::Disabled, Self::Archived, Self::Tombstone];

    /// Returns true if the transition to `next` is allowed.
    fn can_become(self, next: Self) -> bool {
        self == next || next > self || (self, next) == (Self::Disabled, Self::Enabled)
    }
}

/// All keyspaces, including archived ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keyspaces {
    by_id: BTreeMap<u32, Keyspace>,
}

impl Default for Keyspaces {
    fn default() -> Self {
        let default = Keyspace {
            id: 0,
            name: DEFAULT.to_owned(),
            state: KeyspaceState::Enabled,
            created_s: 0,
            changed_s: 0,
        };
        Self { by_id: BTreeMap::from([(0, default)]) }
    }
}

impl Keyspaces {
    /// Iterates over all keyspaces by id.
    pub fn iter(&self) -> impl Iterator<Item = &Keyspace> {
        self.by_id.values()
    }

    /// Returns the keyspace with this name.
    pub fn named(&self, name: &str) -> Result<&Keyspace, RequestError> {
        let found = self.by_id.values().find(|keyspace| keyspace.name == name);
        found.ok_or_else(|| RequestError::KeyspaceNotFound(name.to_owned()))
    }

    /// Returns a new keyspace with this name and creation time, without storing it.
    pub fn create(&self, name: &str, now_s: u64) -> Result<Keyspace, RequestError> {
        let no = |reason: &str| {
            Err(RequestError::InvalidKeyspace { name: name.to_owned(), reason: reason.to_owned() })
        };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if name.is_empty() || name.len() > NAME_MAX || !name.bytes().all(is_plain) {
            return no("a name has up to 64 letters, digits, - and _");
        }
        if self.named(name).is_ok() {
            return no("the name is or was in use");
        }
        let last = self.by_id.keys().next_back().copied().unwrap_or_default();
        let Some(id) = Some(last + 1).filter(|id| *id <= ID_MAX) else {
            return no("all keyspace ids are used up");
        };
        let state = KeyspaceState::Enabled;
        Ok(Keyspace { id, name: name.to_owned(), state, created_s: now_s, changed_s: now_s })
    }

    /// Returns the keyspace in another state, without storing it.
    pub fn change_state(
        &self,
        id: u32,
        state: KeyspaceState,
        now_s: u64,
    ) -> Result<Keyspace, RequestError> {
        let unknown = || RequestError::KeyspaceNotFound(id.to_string());
        let known = self.by_id.get(&id).ok_or_else(unknown)?;
        if !known.state.can_become(state) || (id == 0 && state != KeyspaceState::Enabled) {
            let reason = format!("it is {:?} and cannot become {state:?}", known.state);
            return Err(RequestError::InvalidKeyspace { name: known.name.clone(), reason });
        }
        Ok(Keyspace { state, changed_s: now_s, ..known.clone() })
    }

    /// Inserts or replaces a keyspace.
    pub fn put(&mut self, keyspace: Keyspace) {
        self.by_id.insert(keyspace.id, keyspace);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_names_are_never_reused() {
        let mut all = Keyspaces::default();
        assert_eq!(all.named(DEFAULT).unwrap().id, 0);
        for (name, id) in [("orders", 1), ("reports", 2)] {
            let made = all.create(name, 7).unwrap();
            assert_eq!(made.id, id);
            all.put(made);
        }
        all.put(all.change_state(1, KeyspaceState::Tombstone, 9).unwrap());
        for wrong in ["orders", "", "a b", &"x".repeat(65)] {
            assert!(all.create(wrong, 10).is_err(), "{wrong}");
        }
        assert_eq!(all.create("again", 10).unwrap().id, 3);
    }

    #[test]
    fn an_archived_keyspace_stays_archived() {
        use KeyspaceState::{Archived, Disabled, Enabled};
        let mut all = Keyspaces::default();
        all.put(all.create("orders", 7).unwrap());
        for (next, is_possible) in [
            (Disabled, true),
            (Enabled, true),
            (Archived, true),
            (Enabled, false),
            (Disabled, false),
        ] {
            let changed = all.change_state(1, next, 8);
            assert_eq!(changed.is_ok(), is_possible, "{next:?}");
            if let Ok(changed) = changed {
                all.put(changed);
            }
        }
        assert!(all.change_state(0, Disabled, 8).is_err(), "it is always enabled");
        assert!(all.change_state(9, Disabled, 8).is_err());
    }
}
