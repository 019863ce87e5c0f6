//! Plans that `compat/sql/oracle` has recorded on TiDB's built-in store.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use bytes::Bytes;
use flate2::read::GzDecoder;
use kiva_base::KeyRange;
use kiva_coprocessor::tipb::{RowChunk, SelectResponse, SqlError};
use kiva_coprocessor::{DAG, Request};
use prost::Message;

use crate::table::Table;

/// Key and value, or start and end.
#[derive(Message)]
struct Pair {
    #[prost(bytes = "bytes", tag = 1)]
    first: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    second: Bytes,
}

/// Response of the built-in store for some keys.
#[derive(Message)]
pub(crate) struct Answer {
    #[prost(message, repeated, tag = 1)]
    ranges: Vec<Pair>,
    #[prost(message, required, tag = 2)]
    response: RecordedResponse,
}

/// `SelectResponse` whose messages need not be UTF-8.
#[derive(Message)]
struct RecordedResponse {
    #[prost(message, optional, tag = 1)]
    error: Option<RecordedError>,
    #[prost(message, repeated, tag = 3)]
    chunks: Vec<RowChunk>,
    #[prost(message, repeated, tag = 4)]
    warnings: Vec<RecordedError>,
    #[prost(int32, tag = 9)]
    encode_type: i32,
}

#[derive(Message)]
struct RecordedError {
    #[prost(int32, tag = 1)]
    code: i32,
    #[prost(bytes = "bytes", tag = 2)]
    text: Bytes,
}

impl Answer {
    pub(crate) fn response(&self) -> SelectResponse {
        let RecordedResponse { error, chunks, warnings, encode_type } = &self.response;
        let lossy = |it: &RecordedError| SqlError {
            code: it.code,
            msg: String::from_utf8_lossy(&it.text).into(),
        };
        SelectResponse {
            error: error.as_ref().map(lossy),
            chunks: chunks.clone(),
            warnings: warnings.iter().map(lossy).collect(),
            encode_type: *encode_type,
            ..Default::default()
        }
    }
}

/// Plan that TiDB has sent.
#[derive(Message)]
pub(crate) struct Record {
    /// Pairs that have changed since the last record. An empty value is a deletion.
    #[prost(message, repeated, tag = 1)]
    changes: Vec<Pair>,
    #[prost(string, tag = 2)]
    pub(crate) sql: String,
    #[prost(bytes = "bytes", tag = 3)]
    pub(crate) plan: Bytes,
    /// One answer; or, if that was an error, one for each row on which the store does not panic.
    #[prost(message, repeated, tag = 4)]
    pub(crate) answers: Vec<Answer>,
    /// Names of the signatures, which begin with a capital letter, and of other parts of the plan.
    #[prost(string, repeated, tag = 5)]
    pub(crate) features: Vec<String>,
}

impl Record {
    pub(crate) fn request(&self, answer: &Answer) -> Request {
        let range = |it: &Pair| KeyRange::new(it.first.clone(), it.second.clone()).unwrap();
        let ranges = answer.ranges.iter().map(range).collect();
        Request { kind: DAG, plan: self.plan.clone(), ranges, ..Default::default() }
    }
}

/// Calls a function for each record with the pairs of its time. `KIVA_RECORDING` names another
/// file than the committed one.
pub(crate) fn for_each(mut visit: impl FnMut(&Table, &Record)) {
    if let Some(path) = std::env::var_os("KIVA_RECORDING") {
        return read(Path::new(&path), &mut visit);
    }
    for name in ["recording.gz", "corner_cases.gz"] {
        read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plans").join(name), &mut visit);
    }
}

fn read(path: &Path, visit: &mut impl FnMut(&Table, &Record)) {
    let mut file = File::open(path).unwrap();
    let mut records = Vec::new();
    if path.extension().is_some_and(|it| it == "gz") {
        GzDecoder::new(file).read_to_end(&mut records).unwrap()
    } else {
        file.read_to_end(&mut records).unwrap()
    };
    let mut rest = Bytes::from(records);
    let mut table = Table::default();
    while !rest.is_empty() {
        let record = Record::decode_length_delimited(&mut rest).unwrap();
        for Pair { first: key, second: value } in &record.changes {
            if value.is_empty() {
                table.0.remove(key)
            } else {
                table.0.insert(key.clone(), value.clone())
            };
        }
        visit(&table, &record);
    }
}
