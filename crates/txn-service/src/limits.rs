//! Limits, each with the reason for its value.

use std::time::Duration;

/// Most pairs of a scan page: one page of a store.
pub const PAGE_PAIRS_MAX: usize = 1_024;

/// Most bytes of keys and values in a page of several pairs. Clients of gRPC refuse a message above
/// 4 MiB by default.
pub const PAGE_SIZE_MAX: usize = 3 * 1024 * 1024;

/// Pairs that a scan reads before it knows their size. Most scans need no more, and little is read
/// in vain if the values are large.
pub(crate) const FIRST_BATCH_PAIRS: usize = 128;

/// Most pairs that a reverse scan reads at a time. The client returns them whatever their size.
pub(crate) const REVERSE_BATCH_PAIRS_MAX: usize = 32;

/// Most bytes of keys and values in the response to a get: as many as a request may write.
pub const GET_SIZE_MAX: usize = 16 * 1024 * 1024;

/// Start timestamps of commits that a server remembers, in about 2 MiB: some seconds at full load,
/// and so longer than most commits take.
pub(crate) const RECENT_COMMITS_MAX: usize = 64 * 1024;

/// Largest retry token in bytes. In Base64 it fits into the 8 KiB of trailers that clients of gRPC
/// accept by default.
pub const TOKEN_SIZE_MAX: usize = 4 * 1024;

/// Size to which the bounds in a larger token are cut: enough for the prefix of a grant.
pub(crate) const TOKEN_BOUND_SIZE: usize = 256;

/// Longest reservation that a token asks for. Stores grant less.
pub(crate) const TOKEN_HOLD_MAX: Duration = Duration::from_secs(60);

/// Most lost attempts that a token counts, so that a forged one cannot overflow the counter.
pub(crate) const TOKEN_LOSSES_MAX: u32 = 1_000_000;

// A token with one range of each kind always fits.
const _: () = assert!(8 * TOKEN_BOUND_SIZE <= TOKEN_SIZE_MAX);
