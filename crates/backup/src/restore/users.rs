//! Users of a backup. Their grants name keyspaces by ids, and a restore creates keyspaces by name.

use bytes::Bytes;
use kiva_auth::{AuthPolicy, Grant};
use kiva_base::key::prefix_end;

use crate::error::BackupError;
use crate::manifest::to_json;

/// Size of the prefix of a keyspace: the mode, and the id.
const PREFIX_SIZE: usize = 4;

/// Keyspaces of a backup and of the cluster that restores it, each in the order of their ids, which
/// have no gaps.
pub(crate) struct KeyspaceIds<'a> {
    pub(crate) saved: &'a [String],
    pub(crate) restored: Vec<String>,
}

impl KeyspaceIds<'_> {
    /// Returns true if some id stands for another keyspace than in the backup.
    pub(crate) fn differ(&self) -> bool {
        self.saved != self.restored
    }

    /// Returns the record of the users with each grant on the keyspace of its name.
    pub(crate) fn move_grants(&self, record: Bytes) -> Result<Bytes, BackupError> {
        // The scheduler reports a malformed record.
        let policy = serde_json::from_slice::<AuthPolicy>(&record).ok().filter(|_| self.differ());
        let Some(mut policy) = policy else { return Ok(record) };
        for (role, grants) in &mut policy.roles {
            let moved = grants.iter().map(|grant| self.move_grant(grant));
            *grants = moved.collect::<Option<_>>().ok_or_else(|| {
                BackupError::Refused(format!(
                    "the role {role:?} has a grant that is not within one keyspace of the backup, \
                     and this cluster has other keyspaces: restore into a new cluster, or add \
                     --no-metadata and create the users yourself"
                ))
            })?;
        }
        Ok(to_json(&policy).into())
    }

    /// Returns `None` if no single grant has the same keys here.
    fn move_grant(&self, grant: &Grant) -> Option<Grant> {
        let range = grant.range()?;
        let covers = |mode: &u8| {
            range.start()[..] <= [*mode, 0, 0, 0][..]
                && (range.end().is_empty() || range.end()[..] >= [mode + 1][..])
        };
        let touches = |mode: &u8| {
            range.start()[..] < [mode + 1][..]
                && (range.end().is_empty() || range.end()[..] > [*mode, 0, 0, 0][..])
        };
        if b"rx".iter().all(|mode| covers(mode) || !touches(mode)) {
            return Some(grant.clone());
        }
        let (prefix @ [mode, id @ ..], start) = grant.start.split_first_chunk::<PREFIX_SIZE>()?;
        let name = self.saved.get(id.iter().fold(0, |id, byte| id << 8 | usize::from(*byte)))?;
        let [_, new @ ..] = (self.restored.iter().position(|it| it == name)? as u32).to_be_bytes();
        let moved = |rest: &[u8]| Bytes::from([&[*mode][..], &new, rest].concat());
        let end = match grant.end.strip_prefix(prefix) {
            Some(end) => moved(end),
            None if grant.end == prefix_end(prefix) => prefix_end(&moved(&[])),
            None => return None,
        };
        Some(Grant { start: moved(start), end, ..grant.clone() })
    }
}

#[cfg(test)]
mod tests {
    use kiva_auth::{GrantedKeys, Permission};

    use super::*;

    #[test]
    fn a_grant_moves_with_its_keyspace_or_not_at_all() {
        let names = |all: &[&str]| Vec::from_iter(all.iter().map(|name| (*name).to_owned()));
        let saved = names(&["DEFAULT", "shop", "billing"]);
        let ids = KeyspaceIds { saved: &saved, restored: names(&["DEFAULT", "billing", "shop"]) };
        let moved = |start: &'static str, end: &'static str| {
            let [start, end] = [start, end].map(Bytes::from);
            let grant = Grant { keys: GrantedKeys::Txn, start, end, permission: Permission::Read };
            ids.move_grant(&grant).map(|it| [it.start, it.end])
        };
        let range = |start: &'static str, end: &'static str| Some([start, end].map(Bytes::from));
        assert_eq!(moved("x\0\0\x01a", "x\0\0\x01b"), range("x\0\0\x02a", "x\0\0\x02b"));
        assert_eq!(moved("r\0\0\x02", "r\0\0\x03"), range("r\0\0\x01", "r\0\0\x02"));
        assert_eq!(moved("x\0\0\0a", "x\0\0\x01"), range("x\0\0\0a", "x\0\0\x01"));
        for (start, end) in [("", ""), ("x", "y"), ("m", "n"), ("t", "")] {
            assert_eq!(moved(start, end), range(start, end), "all keyspaces or none");
        }
        for (start, end) in
            [("x\0\0\x01", "x\0\0\x03"), ("x\0\0\x03", "x\0\0\x04"), ("", "x\0\0\x02")]
        {
            assert_eq!(moved(start, end), None, "{start:?} to {end:?}");
        }
    }
}
