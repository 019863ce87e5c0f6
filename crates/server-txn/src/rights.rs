//! Permissions that each call needs: those that the same keys would need at a store.

use std::borrow::Cow;

use kiva_auth::Permission::{self, Read, ReadWrite, Write};
use kiva_auth::UserRights;
use kiva_base::api_version::KeyMode::Txn;
use kiva_base::key::prefix_end;
use kiva_base::{Key, KeyRange};
use kiva_server_rpc::access::Caller;
use kiva_txn_service::{KeyUse, MayReserve, TxnError, ValidCommit};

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
    let Some(caller) = caller else { return Ok(()) };
    let checked =
        caller.authorize(call, |user| allows(&KeyRights { user, prefix: &keyspace.prefix }));
    checked.map_err(|denied| TxnError::Denied(denied.to_string()))
}

/// Returns the test whether the caller may keep others from the ranges of a claim.
pub(crate) fn may_reserve(caller: Option<&Caller>, keyspace: &Keyspace) -> MayReserve {
    let Some(caller) = caller.cloned() else { return Box::new(|_| true) };
    let prefix = keyspace.prefix.clone();
    Box::new(move |claim| {
        let mut ranges = claim.reads.iter().chain(&claim.writes);
        let allows = |user: &UserRights| {
            ranges.try_for_each(|it| KeyRights { user, prefix: &prefix }.range(ReadWrite, it))
        };
        caller.check(allows).is_ok()
    })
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

    /// Checks the keys that a commit reads and writes.
    pub(crate) fn commit(&self, commit: &ValidCommit) -> Result<(), String> {
        commit.key_uses().try_for_each(|used| match used {
            KeyUse::Read(key) => self.key(Read, key),
            KeyUse::ReadRange(range) => self.range(Read, range),
            KeyUse::Write(key) => self.key(Write, key),
            KeyUse::Update(key) => self.key(ReadWrite, key),
        })
    }

    fn wire<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        if self.prefix.is_empty() { key.into() } else { [self.prefix, key].concat().into() }
    }
}

fn verb(permission: Permission) -> &'static str {
    if permission == ReadWrite { "read and write" } else { permission.name() }
}
