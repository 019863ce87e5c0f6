//! Permissions that each call needs: those that the same keys would need at a store.

use std::borrow::Cow;

use kiva_auth::Permission::{self, Read, ReadWrite, Write};
use kiva_auth::UserRights;
use kiva_base::api_version::KeyMode::Txn;
use kiva_base::key::prefix_end;
use kiva_base::{Key, KeyRange};
use kiva_client::Priority;
use kiva_server_rpc::access::{AccessDenied, Caller, audit};
use kiva_txn_service::{KeyWrite, TxnError, ValidCommit};

use crate::keyspaces::Keyspace;

/// Rights of a user who is no administrator, on the keys of one keyspace.
pub(crate) struct KeyRights<'a> {
    user: &'a UserRights,
    /// Grants are on keys as stores see them, which begin with this.
    prefix: &'a [u8],
}

/// Checks a call against the current policy. Without a caller, TLS is off or the sender is a node.
pub(crate) fn check(
    caller: Option<&Caller>,
    keyspace: &Keyspace,
    call: &str,
    allows: impl FnOnce(&KeyRights<'_>) -> Result<(), String>,
) -> Result<(), TxnError> {
    ask(caller, keyspace, allows).map_err(|denied| {
        audit::refused_command(call, &denied);
        TxnError::Denied(denied.to_string())
    })
}

/// Returns true if the caller may keep others from the ranges of a token.
pub(crate) fn may_reserve(caller: Option<&Caller>, keyspace: &Keyspace, claim: &Priority) -> bool {
    let mut ranges = claim.reads.iter().chain(&claim.writes);
    ask(caller, keyspace, |rights| ranges.try_for_each(|it| rights.range(ReadWrite, it))).is_ok()
}

fn ask(
    caller: Option<&Caller>,
    keyspace: &Keyspace,
    allows: impl FnOnce(&KeyRights<'_>) -> Result<(), String>,
) -> Result<(), AccessDenied> {
    let Some(caller) = caller else { return Ok(()) };
    caller.check(|user| allows(&KeyRights { user, prefix: &keyspace.prefix }))
}

impl KeyRights<'_> {
    /// Checks a key. The error does not name it: clients log their errors.
    pub(crate) fn key(&self, permission: Permission, key: &Key) -> Result<(), String> {
        let is_allowed = self.user.allows_key(Txn, permission, &self.wire(key.as_bytes()));
        is_allowed.then_some(()).ok_or_else(|| format!("{} this {Txn} key", verb(permission)))
    }

    /// Checks a range, which must be granted as a whole.
    pub(crate) fn range(&self, permission: Permission, range: &KeyRange) -> Result<(), String> {
        let keyspace_end = prefix_end(self.prefix);
        let end = match &range.end()[..] {
            [] => Cow::Borrowed(&keyspace_end[..]),
            end => self.wire(end),
        };
        if self.user.allows_range(Txn, permission, &self.wire(range.start()), &end) {
            Ok(())
        } else {
            Err(format!("{} all {Txn} keys of this range", verb(permission)))
        }
    }

    /// Checks the writes of a commit, and its reads, because a conflict tells that they changed.
    pub(crate) fn commit(&self, commit: &ValidCommit) -> Result<(), String> {
        for (key, write) in &commit.writes {
            let permission = match write {
                KeyWrite::Put(_) | KeyWrite::Delete | KeyWrite::PutCommitTs => Write,
                // Their errors tell about the old value.
                KeyWrite::Add(_) | KeyWrite::Min(_) | KeyWrite::Max(_) => ReadWrite,
            };
            self.key(permission, key)?;
        }
        commit.read_keys.iter().try_for_each(|key| self.key(Read, key))?;
        commit.read_ranges.iter().try_for_each(|range| self.range(Read, range))
    }

    fn wire<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        if self.prefix.is_empty() { key.into() } else { [self.prefix, key].concat().into() }
    }
}

fn verb(permission: Permission) -> &'static str {
    if permission == ReadWrite { "read and write" } else { permission.name() }
}
