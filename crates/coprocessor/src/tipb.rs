//! Messages of plans and their results, with the fields of TiDB's `tipb` that a store uses.
//!
//! They travel as bytes inside a request, so they are not part of `kiva-proto`.
//!
//! They are proto2, in which an absent field differs from zero: TiDB may get a null pointer for it,
//! and takes a response without any field for the end of all responses. So the scalars of results
//! are `required`, which encodes their zeros too.
#![expect(missing_docs, reason = "fields have the names of the protocol")]

mod enums;
pub(crate) mod footprint;

use bytes::Bytes;
use prost::Message;

pub use enums::{AnalyzeType, ChecksumAlgorithm, EncodeType, ExecType, ExprType, ScalarFuncSig};

/// Type of an expression.
#[derive(Clone, PartialEq, Message)]
pub struct FieldType {
    #[prost(int32, tag = 1)]
    pub tp: i32,
    #[prost(uint32, tag = 2)]
    pub flag: u32,
    #[prost(int32, tag = 3)]
    pub flen: i32,
    #[prost(int32, tag = 4)]
    pub decimal: i32,
    #[prost(int32, tag = 5)]
    pub collate: i32,
    #[prost(bytes = "bytes", tag = 6)]
    pub charset: Bytes,
    #[prost(bytes = "bytes", repeated, tag = 7)]
    pub elems: Vec<Bytes>,
}

/// Column of a table or an index.
#[derive(Clone, PartialEq, Message)]
pub struct ColumnInfo {
    #[prost(int64, tag = 1)]
    pub column_id: i64,
    #[prost(int32, tag = 2)]
    pub tp: i32,
    #[prost(int32, tag = 3)]
    pub collation: i32,
    #[prost(int32, tag = 4)]
    pub column_len: i32,
    #[prost(int32, tag = 5)]
    pub decimal: i32,
    #[prost(int32, tag = 6)]
    pub flag: i32,
    #[prost(bytes = "bytes", repeated, tag = 7)]
    pub elems: Vec<Bytes>,
    #[prost(bytes = "bytes", tag = 8)]
    pub default_val: Bytes,
    #[prost(bool, tag = 21)]
    pub pk_handle: bool,
}

/// Constant, column, function or aggregate. Its children stay encoded, because they may nest
/// deeper than `prost` allows.
#[derive(Clone, PartialEq, Message)]
pub struct Expr {
    #[prost(int32, tag = 1)]
    pub tp: i32,
    #[prost(bytes = "bytes", tag = 2)]
    pub val: Bytes,
    #[prost(bytes = "bytes", repeated, tag = 3)]
    pub children: Vec<Bytes>,
    #[prost(int32, tag = 4)]
    pub sig: i32,
    #[prost(message, optional, tag = 5)]
    pub field_type: Option<FieldType>,
    #[prost(bool, tag = 7)]
    pub has_distinct: bool,
}

/// Value of a cast.
#[derive(Clone, PartialEq, Message)]
pub struct InUnionMetadata {
    #[prost(bool, tag = 1)]
    pub in_union: bool,
}

/// Sort key.
#[derive(Clone, PartialEq, Message)]
pub struct ByItem {
    #[prost(message, optional, tag = 1)]
    pub expr: Option<Expr>,
    #[prost(bool, tag = 2)]
    pub desc: bool,
}

/// Scan of rows.
#[derive(Clone, PartialEq, Message)]
pub struct TableScan {
    #[prost(message, repeated, tag = 2)]
    pub columns: Vec<ColumnInfo>,
    #[prost(bool, tag = 3)]
    pub desc: bool,
    #[prost(int64, repeated, tag = 4)]
    pub primary_column_ids: Vec<i64>,
    #[prost(int64, repeated, tag = 7)]
    pub primary_prefix_column_ids: Vec<i64>,
}

/// Scan of index entries.
#[derive(Clone, PartialEq, Message)]
pub struct IndexScan {
    #[prost(message, repeated, tag = 3)]
    pub columns: Vec<ColumnInfo>,
    #[prost(bool, tag = 4)]
    pub desc: bool,
    #[prost(bool, tag = 5)]
    pub unique: bool,
    #[prost(int64, repeated, tag = 6)]
    pub primary_column_ids: Vec<i64>,
}

/// Conditions of a selection, or the results of a projection.
#[derive(Clone, PartialEq, Message)]
pub struct ExprList {
    #[prost(message, repeated, tag = 1)]
    pub exprs: Vec<Expr>,
}

/// Partial aggregation.
#[derive(Clone, PartialEq, Message)]
pub struct Aggregation {
    #[prost(message, repeated, tag = 1)]
    pub group_by: Vec<Expr>,
    #[prost(message, repeated, tag = 2)]
    pub agg_func: Vec<Expr>,
}

/// First rows in an order.
#[derive(Clone, PartialEq, Message)]
pub struct TopN {
    #[prost(message, repeated, tag = 1)]
    pub order_by: Vec<ByItem>,
    #[prost(uint64, tag = 2)]
    pub limit: u64,
    #[prost(message, repeated, tag = 4)]
    pub partition_by: Vec<ByItem>,
}

/// First rows.
#[derive(Clone, PartialEq, Message)]
pub struct Limit {
    #[prost(uint64, tag = 1)]
    pub limit: u64,
    #[prost(message, repeated, tag = 3)]
    pub partition_by: Vec<ByItem>,
    #[prost(message, repeated, tag = 4)]
    pub truncate_key_expr: Vec<Expr>,
}

/// Step of a pipeline: `tipb.Executor`.
#[derive(Clone, PartialEq, Message)]
pub struct PlanStep {
    #[prost(int32, tag = 1)]
    pub tp: i32,
    #[prost(message, optional, tag = 2)]
    pub tbl_scan: Option<TableScan>,
    #[prost(message, optional, tag = 3)]
    pub idx_scan: Option<IndexScan>,
    #[prost(message, optional, tag = 4)]
    pub selection: Option<ExprList>,
    #[prost(message, optional, tag = 5)]
    pub aggregation: Option<Aggregation>,
    #[prost(message, optional, tag = 6)]
    pub top_n: Option<TopN>,
    #[prost(message, optional, tag = 7)]
    pub limit: Option<Limit>,
    #[prost(message, optional, tag = 13)]
    pub projection: Option<ExprList>,
}

/// Pipeline of executors, the scan first.
#[derive(Clone, PartialEq, Message)]
pub struct DagRequest {
    #[prost(message, repeated, tag = 2)]
    pub executors: Vec<PlanStep>,
    #[prost(int64, tag = 3)]
    pub time_zone_offset: i64,
    #[prost(uint64, tag = 4)]
    pub flags: u64,
    #[prost(uint32, repeated, tag = 5)]
    pub output_offsets: Vec<u32>,
    #[prost(int32, tag = 8)]
    pub encode_type: i32,
    #[prost(string, tag = 11)]
    pub time_zone_name: String,
    #[prost(bool, tag = 12)]
    pub collect_execution_summaries: bool,
    #[prost(uint32, optional, tag = 19)]
    pub div_precision_increment: Option<u32>,
    #[prost(message, repeated, tag = 20)]
    pub intermediate_output_channels: Vec<OutputChannel>,
}

/// Columns of the input that an executor may return: `tipb.IntermediateOutputChannel`.
#[derive(Clone, PartialEq, Message)]
pub struct OutputChannel {
    #[prost(uint32, tag = 1)]
    pub executor_idx: u32,
    #[prost(uint32, repeated, tag = 2)]
    pub output_offsets: Vec<u32>,
}

/// Rows of such a channel.
#[derive(Clone, PartialEq, Message)]
pub struct IntermediateOutput {
    #[prost(int32, required, tag = 1)]
    pub encode_type: i32,
    #[prost(message, repeated, tag = 2)]
    pub chunks: Vec<RowChunk>,
}

/// Error or warning of an expression.
#[derive(Clone, PartialEq, Message)]
pub struct SqlError {
    #[prost(int32, required, tag = 1)]
    pub code: i32,
    #[prost(string, required, tag = 2)]
    pub msg: String,
}

/// Encoded rows: `tipb.Chunk`.
#[derive(Clone, PartialEq, Message)]
pub struct RowChunk {
    #[prost(bytes = "bytes", required, tag = 3)]
    pub rows_data: Bytes,
}

/// Work of one executor. TiDB ignores a summary with a missing field.
#[derive(Clone, PartialEq, Message)]
pub struct ExecutionSummary {
    #[prost(uint64, optional, tag = 1)]
    pub time_processed_ns: Option<u64>,
    #[prost(uint64, optional, tag = 2)]
    pub num_produced_rows: Option<u64>,
    #[prost(uint64, optional, tag = 3)]
    pub num_iterations: Option<u64>,
}

/// Result of a pipeline.
#[derive(Clone, PartialEq, Message)]
pub struct SelectResponse {
    #[prost(message, optional, tag = 1)]
    pub error: Option<SqlError>,
    #[prost(message, repeated, tag = 3)]
    pub chunks: Vec<RowChunk>,
    #[prost(message, repeated, tag = 4)]
    pub warnings: Vec<SqlError>,
    #[prost(int64, required, tag = 6)]
    pub warning_count: i64,
    #[prost(message, repeated, tag = 8)]
    pub execution_summaries: Vec<ExecutionSummary>,
    #[prost(int32, required, tag = 9)]
    pub encode_type: i32,
    #[prost(message, repeated, tag = 11)]
    pub intermediate_outputs: Vec<IntermediateOutput>,
}

/// Request for the statistics of an index.
#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeIndexReq {
    #[prost(int64, tag = 1)]
    pub bucket_size: i64,
    #[prost(int32, tag = 2)]
    pub num_columns: i32,
    #[prost(int32, tag = 3)]
    pub cmsketch_depth: i32,
    #[prost(int32, tag = 4)]
    pub cmsketch_width: i32,
    #[prost(int64, tag = 6)]
    pub sketch_size: i64,
    #[prost(int32, tag = 7)]
    pub top_n_size: i32,
    #[prost(int32, tag = 8)]
    pub version: i32,
}

/// Columns of an index, whose distinct values are counted together.
#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeColumnGroup {
    #[prost(int64, repeated, tag = 1)]
    pub column_offsets: Vec<i64>,
}

/// Request for the statistics of a table.
#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeColumnsReq {
    #[prost(int64, tag = 1)]
    pub bucket_size: i64,
    #[prost(int64, tag = 2)]
    pub sample_size: i64,
    #[prost(int64, tag = 3)]
    pub sketch_size: i64,
    #[prost(message, repeated, tag = 4)]
    pub columns_info: Vec<ColumnInfo>,
    #[prost(int32, tag = 5)]
    pub cmsketch_depth: i32,
    #[prost(int32, tag = 6)]
    pub cmsketch_width: i32,
    #[prost(int64, repeated, tag = 7)]
    pub primary_column_ids: Vec<i64>,
    #[prost(int64, repeated, tag = 9)]
    pub primary_prefix_column_ids: Vec<i64>,
    #[prost(message, repeated, tag = 10)]
    pub column_groups: Vec<AnalyzeColumnGroup>,
    #[prost(double, tag = 11)]
    pub sample_rate: f64,
}

/// Request for statistics.
#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeReq {
    #[prost(int32, tag = 1)]
    pub tp: i32,
    #[prost(message, optional, tag = 5)]
    pub idx_req: Option<AnalyzeIndexReq>,
    #[prost(message, optional, tag = 6)]
    pub col_req: Option<AnalyzeColumnsReq>,
}

/// Flajolet-Martin sketch: the hashes without a bit of the mask.
#[derive(Clone, PartialEq, Message)]
pub struct FmSketch {
    #[prost(uint64, required, tag = 1)]
    pub mask: u64,
    #[prost(uint64, repeated, tag = 2)]
    pub hashset: Vec<u64>,
}

/// Datums of a sampled row.
#[derive(Clone, PartialEq, Message)]
pub struct RowSample {
    #[prost(bytes = "bytes", repeated, tag = 1)]
    pub row: Vec<Bytes>,
    #[prost(int64, required, tag = 2)]
    pub weight: i64,
}

/// Samples of a table, and figures of each column and then of each group.
#[derive(Clone, PartialEq, Message)]
pub struct RowSampleCollector {
    #[prost(message, repeated, tag = 1)]
    pub samples: Vec<RowSample>,
    #[prost(int64, repeated, tag = 2)]
    pub null_counts: Vec<i64>,
    #[prost(int64, required, tag = 3)]
    pub count: i64,
    #[prost(message, repeated, tag = 4)]
    pub fm_sketch: Vec<FmSketch>,
    #[prost(int64, repeated, tag = 5)]
    pub total_size: Vec<i64>,
}

/// Statistics of a table: of each column and the primary key, or of whole rows.
#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeColumnsResp {
    #[prost(message, repeated, tag = 1)]
    pub collectors: Vec<SampleCollector>,
    #[prost(message, optional, tag = 2)]
    pub pk_hist: Option<Histogram>,
    #[prost(message, optional, tag = 3)]
    pub row_collector: Option<RowSampleCollector>,
}

/// Bucket of a histogram. Its count includes those of all earlier ones.
#[derive(Clone, PartialEq, Message)]
pub struct Bucket {
    #[prost(int64, required, tag = 1)]
    pub count: i64,
    #[prost(bytes = "bytes", required, tag = 2)]
    pub lower_bound: Bytes,
    #[prost(bytes = "bytes", required, tag = 3)]
    pub upper_bound: Bytes,
    #[prost(int64, required, tag = 4)]
    pub repeats: i64,
    #[prost(int64, optional, tag = 5)]
    pub ndv: Option<i64>,
}

/// Equi-depth histogram.
#[derive(Clone, PartialEq, Message)]
pub struct Histogram {
    #[prost(int64, required, tag = 1)]
    pub ndv: i64,
    #[prost(message, repeated, tag = 2)]
    pub buckets: Vec<Bucket>,
}

/// Row of a count-min sketch.
#[derive(Clone, PartialEq, Message)]
pub struct CmSketchRow {
    #[prost(uint32, repeated, tag = 1)]
    pub counters: Vec<u32>,
}

/// Count-min sketch.
#[derive(Clone, PartialEq, Message)]
pub struct CmSketch {
    #[prost(message, repeated, tag = 1)]
    pub rows: Vec<CmSketchRow>,
    #[prost(message, repeated, tag = 2)]
    pub top_n: Vec<FrequentValue>,
}

/// Value that is counted exactly, instead of in a sketch.
#[derive(Clone, PartialEq, Message)]
pub struct FrequentValue {
    #[prost(bytes = "bytes", required, tag = 1)]
    pub data: Bytes,
    #[prost(uint64, required, tag = 2)]
    pub count: u64,
}

/// Figures of all entries of an index, or of all values of a column with samples of them.
#[derive(Clone, PartialEq, Message)]
pub struct SampleCollector {
    #[prost(bytes = "bytes", repeated, tag = 1)]
    pub samples: Vec<Bytes>,
    #[prost(int64, required, tag = 2)]
    pub null_count: i64,
    #[prost(int64, required, tag = 3)]
    pub count: i64,
    #[prost(message, optional, tag = 4)]
    pub fm_sketch: Option<FmSketch>,
    #[prost(message, optional, tag = 5)]
    pub cm_sketch: Option<CmSketch>,
    #[prost(int64, required, tag = 6)]
    pub total_size: i64,
}

/// Statistics of an index.
#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeIndexResp {
    #[prost(message, optional, tag = 1)]
    pub hist: Option<Histogram>,
    #[prost(message, optional, tag = 2)]
    pub cms: Option<CmSketch>,
    #[prost(message, optional, tag = 3)]
    pub collector: Option<SampleCollector>,
}

/// Statistics of the columns of a table, and of its clustered primary key.
#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeMixedResp {
    #[prost(message, optional, tag = 1)]
    pub columns_resp: Option<AnalyzeColumnsResp>,
    #[prost(message, optional, tag = 2)]
    pub index_resp: Option<AnalyzeIndexResp>,
}

/// Prefix that is replaced before a key is summed.
#[derive(Clone, PartialEq, Message)]
pub struct ChecksumRewriteRule {
    #[prost(bytes = "bytes", tag = 1)]
    pub old_prefix: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    pub new_prefix: Bytes,
}

/// Request for a checksum.
#[derive(Clone, PartialEq, Message)]
pub struct ChecksumRequest {
    #[prost(int32, tag = 3)]
    pub algorithm: i32,
    #[prost(message, optional, tag = 4)]
    pub rule: Option<ChecksumRewriteRule>,
}

/// Checksum of pairs.
#[derive(Clone, PartialEq, Message)]
pub struct ChecksumResponse {
    #[prost(uint64, required, tag = 1)]
    pub checksum: u64,
    #[prost(uint64, required, tag = 2)]
    pub total_kvs: u64,
    #[prost(uint64, required, tag = 3)]
    pub total_bytes: u64,
}
