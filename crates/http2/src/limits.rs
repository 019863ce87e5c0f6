//! Limits, each with the reason for its value.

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

/// Streams that a connection resets for errors of its peer before it is closed.
pub(crate) const ERROR_RESETS_MAX: u32 = 16 * 1024;

/// Streams that a client opens before it knows the server's limit: the least that RFC 9113 advises.
pub(crate) const INITIAL_STREAMS_MAX: u32 = 100;
