//! Limits, each with its reason.

/// Most rows of a batch and of a chunk: TiDB reuses buffers of this size.
pub const BATCH_ROWS_MAX: usize = 1024;
/// Rows of the first batch; each following one has twice as many. A limit often needs only a few.
pub const BATCH_ROWS_FIRST: usize = 32;
/// Bytes of stored pairs that a batch aims at, so that wide rows come in smaller batches.
pub const BATCH_SIZE: usize = 1024 * 1024;
/// Bytes of results and groups from which a page ends, whatever its number of rows.
pub const PAGE_SIZE: usize = 4 * 1024 * 1024;
/// Most bytes of results, groups and samples of one request: the size of a region.
pub const MEMORY_MAX: usize = 256 * 1024 * 1024;
/// Largest plan in bytes: a list of some hundred thousand constants.
pub const PLAN_SIZE_MAX: usize = 8 * 1024 * 1024;
/// Most bytes of the decoded messages of a plan: enough for the largest list of constants.
pub const DECODED_PLAN_SIZE_MAX: usize = 8 * PLAN_SIZE_MAX;
/// Most columns of an executor, as of a table in TiDB.
pub const COLUMNS_MAX: usize = 4096 + 8;
/// Most executors of a plan. TiDB sends a handful.
pub const EXECUTORS_MAX: usize = 32;
/// Deepest nesting of an expression. Each level takes kilobytes of stack. A chain of `AND` or `OR`
/// counts with the logarithm of its length.
pub const EXPRESSION_DEPTH_MAX: usize = 500;
/// Most arrays and objects around a value of a JSON document, as in TiDB.
pub const JSON_DEPTH_MAX: usize = 100;
/// Deepest nesting of a text that `JSON_VALID` accepts, as in TiDB.
pub const JSON_TEXT_DEPTH_MAX: usize = 10_000;
/// Largest JSON document that a function builds or prints: TiDB's default `max_allowed_packet`.
pub const JSON_SIZE_MAX: usize = 64 * 1024 * 1024;
/// Longest regular expression in bytes. Its syntax tree takes a hundred times as much, or more.
pub const REGEXP_PATTERN_SIZE_MAX: usize = 64 * 1024;
/// Most bytes of a compiled regular expression: enough for `.{1000}`.
pub const REGEXP_MEMORY_MAX: usize = 8 * 1024 * 1024;
/// Most compiled regular expressions that a request keeps, so that they fit its memory.
pub const REGEXPS_MAX: usize = 16;
/// Longest result of `DATE_FORMAT` in bytes, so that a batch of them fits the memory.
pub const DATE_FORMAT_SIZE_MAX: usize = MEMORY_MAX / BATCH_ROWS_MAX;
/// Most warnings of a response, as in TiKV. Further ones are only counted.
pub const WARNINGS_MAX: usize = 64;
/// Most counters of a count-min sketch; TiDB's default has 10,240.
pub const SKETCH_COUNTERS_MAX: usize = 1 << 20;
/// Most frequent values that statistics keep: even with long keys they fit the memory.
pub const FREQUENT_VALUES_MAX: usize = 16 * 1024;
/// Most rows that a request may look up on the thread of its connection.
pub const SHORT_RANGES_MAX: usize = 16;
/// Largest plan of such a request in bytes.
pub const SHORT_PLAN_SIZE_MAX: usize = 4 * 1024;
/// Longest `BINARY` to which a cast pads, so that a batch of them fits the memory.
pub const CAST_LENGTH_MAX: usize = MEMORY_MAX / BATCH_ROWS_MAX;
