//! Rights of one user, in the form for checking requests.

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_base::api_version::KeyMode;

use crate::grant::{Grant, GrantedKeys, Permission};

/// Sum of the roles of a user.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UserRights {
    is_admin: bool,
    /// Readable and writable keys of each kind.
    keys: [[RangeUnion; 2]; 2],
}

/// Set of keys. Invariant: the ranges are in order, and neither overlap nor touch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RangeUnion(Vec<(Bytes, Bytes)>);

const PARTS: [Permission; 2] = [Permission::Read, Permission::Write];

impl UserRights {
    pub(crate) fn admin() -> Self {
        Self { is_admin: true, ..Self::default() }
    }

    pub(crate) fn of<'a>(grants: impl Iterator<Item = &'a Grant> + Clone) -> Self {
        let union = |keys, part| {
            let applies = |it: &&Grant| it.keys == keys && it.permission.includes(part);
            RangeUnion::of(
                grants.clone().filter(applies).map(|it| (it.start.clone(), it.end.clone())),
            )
        };
        let keys = [GrantedKeys::Raw, GrantedKeys::Txn].map(|it| PARTS.map(|part| union(it, part)));
        Self { is_admin: false, keys }
    }

    /// Returns true if the user has the role [`ADMIN`](crate::ADMIN).
    pub fn is_admin(&self) -> bool {
        self.is_admin
    }

    /// Returns true if the user has a permission on a key.
    pub fn allows_key(&self, mode: KeyMode, permission: Permission, key: &[u8]) -> bool {
        self.allows(mode, permission, |keys| keys.end_around(key).is_some())
    }

    /// Returns true if the user has a permission on `start` and all keys up to `end`, which is
    /// empty if unbounded.
    pub fn allows_range(
        &self,
        mode: KeyMode,
        permission: Permission,
        start: &[u8],
        end: &[u8],
    ) -> bool {
        self.allows(mode, permission, |keys| keys.covers(start, end))
    }

    /// Returns true if the user may read or write some key of a kind.
    pub fn allows_any(&self, mode: KeyMode) -> bool {
        PARTS.into_iter().any(|part| self.allows(mode, part, |keys| !keys.0.is_empty()))
    }

    /// Returns the smallest range with all keys of `range` on which the user has a grant, if any.
    /// The role [`ADMIN`](crate::ADMIN) has none.
    pub fn granted_part(&self, mode: KeyMode, range: &KeyRange) -> Option<KeyRange> {
        let granted = self.keys[GrantedKeys::from(mode) as usize].iter().flat_map(|keys| &keys.0);
        let granted = granted.cloned().filter_map(|(start, end)| KeyRange::new(start, end));
        let parts = granted.filter(|it| it.overlaps(range)).map(|it| it.intersect(range));
        parts.reduce(|all, part| all.hull(&part))
    }

    fn allows(
        &self,
        mode: KeyMode,
        permission: Permission,
        test: impl Fn(&RangeUnion) -> bool,
    ) -> bool {
        let mut parts = PARTS.into_iter().zip(&self.keys[GrantedKeys::from(mode) as usize]);
        self.is_admin || parts.all(|(part, keys)| !permission.includes(part) || test(keys))
    }
}

impl RangeUnion {
    /// Merges ranges that are not empty, each with its start and its end. An empty end is
    /// unbounded.
    pub fn of(ranges: impl Iterator<Item = (Bytes, Bytes)>) -> Self {
        let mut ranges = Vec::from_iter(ranges);
        ranges.sort();
        ranges.dedup_by(|(start, end), (_, last_end)| {
            let continues = last_end.is_empty() || start <= last_end;
            if continues && !reaches(last_end, end) {
                *last_end = end.clone();
            }
            continues
        });
        Self(ranges)
    }

    /// Returns true if the set has `start` and all keys up to `end`, which is empty if unbounded.
    pub fn covers(&self, start: &[u8], end: &[u8]) -> bool {
        self.end_around(start).is_some_and(|it| reaches(it, end))
    }

    /// Returns the end of the range that contains a key.
    fn end_around(&self, key: &[u8]) -> Option<&[u8]> {
        let position = self.0.partition_point(|(start, _)| &start[..] <= key).checked_sub(1)?;
        Some(&self.0[position].1[..]).filter(|end| end.is_empty() || key < *end)
    }
}

/// Returns true if one end is at or beyond another. An empty one is unbounded.
fn reaches(end: &[u8], other: &[u8]) -> bool {
    end.is_empty() || (!other.is_empty() && other <= end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Keys are single bytes below this one. Zero stands for the empty key.
    const KEYS: u8 = 9;

    fn bound(byte: u8) -> Bytes {
        Bytes::from_iter((byte > 0).then_some(byte))
    }

    fn permission() -> impl Strategy<Value = Permission> {
        prop::sample::select(&[Permission::Read, Permission::Write, Permission::ReadWrite][..])
    }

    fn grant() -> impl Strategy<Value = Grant> {
        let keys = prop::sample::select(&[GrantedKeys::Raw, GrantedKeys::Txn][..]);
        let grant =
            (keys, 0..KEYS, 0..KEYS, permission()).prop_map(|(keys, start, end, permission)| {
                Grant { keys, start: bound(start), end: bound(end), permission }
            });
        grant.prop_filter("a valid range", |grant| grant.range().is_some())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn a_range_is_allowed_if_each_of_its_keys_has_a_grant(
            grants in prop::collection::vec(grant(), 0..8),
            (start, end, wanted) in (0..KEYS, 0..KEYS, permission()),
        ) {
            let has = |key: u8, part| grants.iter().any(|it| {
                it.keys == GrantedKeys::Txn
                    && (it.permission == part || it.permission == Permission::ReadWrite)
                    && it.range().unwrap().contains(&bound(key))
            });
            let is_granted = |key| match wanted {
                Permission::ReadWrite => has(key, Permission::Read) && has(key, Permission::Write),
                part => has(key, part),
            };
            let rights = UserRights::of(grants.iter());
            let first = bound(start);
            let last = bound(end);
            prop_assert_eq!(rights.allows_key(KeyMode::Txn, wanted, &first), is_granted(start));
            let mut keys = (start..if end == 0 { KEYS } else { end }).chain([start]);
            let all = keys.all(is_granted);
            prop_assert_eq!(rights.allows_range(KeyMode::Txn, wanted, &first, &last), all);
            let any = grants.iter().any(|it| it.keys == GrantedKeys::Txn);
            prop_assert_eq!(rights.allows_any(KeyMode::Txn), any);
        }
    }
}
