//! Limits, each with the reason for its value.

use std::time::Duration;

/// Bytes that a round reads before its calls run. No memory budget knows of them until then.
pub(crate) const READ_SIZE: usize = 64 * 1024;

/// Bytes that a round of a client reads. It has asked for them, so they may be more.
pub(crate) const CLIENT_READ_SIZE: usize = 256 * 1024;

/// Unsent bytes from which streams wait. The answer to a ping queues behind them.
pub(crate) const OUTPUT_SIZE: usize = 128 * 1024;

/// Unsent bytes from which a connection is no longer read. Data alone never reaches it, so two
/// ends that both send much do not wait for each other.
pub(crate) const OUTPUT_SIZE_MAX: usize = 3 * OUTPUT_SIZE;

/// Capacity that the buffers of an idle connection keep, in bytes.
pub(crate) const KEPT_SIZE: usize = 8 * 1024;

/// Size up to which data is copied next to its frame header instead of written from where it is.
pub(crate) const COPIED_SIZE_MAX: usize = 4 * 1024;

/// Size up to which received frames are joined, so that tiny ones take no more memory than their
/// bytes.
pub(crate) const JOINED_SIZE_MAX: usize = 16 * 1024;

/// Multiple of the size limit of headers that their encoding may have, with its frame headers.
/// Within it the request is refused, and beyond it the connection is closed.
pub(crate) const HEADER_BLOCK_FACTOR: usize = 4;

/// Most fields of a header block, as for HTTP/1.1. Each takes 100 bytes however short it is, and a
/// browser behind two proxies sends 40.
pub(crate) const HEADER_FIELDS_MAX: usize = 100;

/// Streams that a connection resets for errors of its peer, beyond the valid ones, before it is
/// closed.
pub(crate) const ERROR_RESETS_MAX: u32 = 16 * 1024;

/// Initial window of the streams of a congested connection in bytes. Small calls fit into it, and
/// it is less than the state of an open call.
pub const CONGESTED_WINDOW: u32 = 4 * 1024;

/// Round trip from which a link counts as distant: more than a busy machine adds to a local one.
pub(crate) const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(20);

/// Largest chunk that overtakes bulk transfers, in bytes.
pub(crate) const SMALL_CHUNK_SIZE_MAX: usize = 1024;

/// Small chunks after which a bulk transfer gets a turn, so that it cannot starve.
pub(crate) const SMALL_TURNS_MAX: u32 = 64;

/// Size from which an unsent chunk is worth the reset of its stream: about the state of a call.
pub(crate) const STALLED_CHUNK_SIZE_MIN: usize = 16 * 1024;

/// Time after which a server that only receives sends a frame. The ping of a client waits behind
/// its upload, and Kiva's own clients give up after a second of silence.
pub(crate) const SIGN_OF_LIFE_INTERVAL: Duration = Duration::from_millis(200);

/// Bytes that must have arrived in that time. Fewer delay no ping.
pub(crate) const SIGN_OF_LIFE_SIZE_MIN: usize = 4 * 1024;
