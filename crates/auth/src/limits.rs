//! Limits of a policy.

/// Longest name of a user or a role in bytes: X.509 allows 64 characters in a common name.
pub const NAME_SIZE_MAX: usize = 256;

/// Approximate size of a whole policy in bytes. It is one record, which every change writes and
/// every store fetches: some thousands of users or grants.
pub const POLICY_SIZE_MAX: usize = 1024 * 1024;

/// Bytes that a user, a role or a grant counts in addition to its names and keys.
pub const ENTRY_OVERHEAD: usize = 64;

/// Grants of all users together, counting a role once for each user. Every server merges them
/// after a change, which takes some tens of milliseconds for this many.
pub const USER_GRANTS_MAX: usize = 200_000;
