//! TiDB's formats: keys, rows and index entries that it stores, and the results that it reads.
//!
//! ```text
//!  row          t table _r handle                       →  row format 1 or 2
//!  index entry  t table _i index datums [handle]        →  [handle] [partition] [restored strings]
//! ```
//!
//! A handle is an integer, or the datums of a clustered primary key: a *common handle*.

pub(crate) mod chunk;
pub(crate) mod datum;
mod index;
mod row;

use bytes::Bytes;

use crate::column::{Column, Value};
use crate::error::{Error, Result};
use crate::scan::Pair;
use crate::tipb::{ColumnInfo, IndexScan, TableScan};
use crate::types::FieldType;

/// Position of the handle in the key of a row.
pub(crate) const HANDLE_OFFSET: usize = 11;
/// Position of the first datum in the key of an index entry.
pub(crate) const INDEX_DATUMS_OFFSET: usize = 19;

/// Id of the column that is the integer handle of a table without such a primary key.
const HANDLE_ID: i64 = -1;
/// Ids of the columns with the id of the partition, in older and newer clients.
const TABLE_IDS: [i64; 2] = [-2, -3];
/// Id of `_tidb_commit_ts`. No statement can name it, but the planner does not always prune it. It
/// is read as a column that the row lacks, and so is `NULL`, as in TiDB when the value is unknown.
const COMMIT_TS_ID: i64 = -5;

const MALFORMED_KEY: Error = Error::Malformed("key of a table");

/// Decoder of the columns of rows, or of index entries.
pub(crate) struct PairDecoder {
    pub(crate) types: Vec<FieldType>,
    sources: Vec<ColumnSource>,
    /// Number of indexed columns; `None` for rows.
    indexed: Option<usize>,
}

/// Place where the values of a column are stored.
enum ColumnSource {
    IntHandle,
    TableId,
    /// Column of a row. If the row lacks it: the datum of the common handle, or else the default.
    Row {
        id: i64,
        in_handle: Option<usize>,
        default: Option<Value>,
    },
    /// Datum of an index entry, counted through its indexed columns and then its common handle.
    Index {
        id: i64,
        position: usize,
    },
}

impl PairDecoder {
    pub(crate) fn for_table(scan: &TableScan) -> Result<Self> {
        let types = types(&scan.columns)?;
        let source = |(column, field_type): (&ColumnInfo, &FieldType)| {
            let id = column.column_id;
            let in_handle = scan.primary_column_ids.iter().position(|it| *it == id);
            let in_handle = in_handle.filter(|_| !scan.primary_prefix_column_ids.contains(&id));
            let default = if column.default_val.is_empty() {
                field_type.is_nullable.then_some(Value::Null)
            } else {
                Some(datum::decode(&column.default_val, &column.default_val)?)
            };
            Ok(special_source(column)?.unwrap_or(ColumnSource::Row { id, in_handle, default }))
        };
        let sources = scan.columns.iter().zip(&types).map(source).collect::<Result<_>>()?;
        Ok(Self { types, sources, indexed: None })
    }

    /// Expects the indexed columns, then those of the handle, and then the id of the table.
    pub(crate) fn for_index(scan: &IndexScan) -> Result<Self> {
        let mut sources = Vec::new();
        for (position, column) in scan.columns.iter().enumerate() {
            let datum = ColumnSource::Index { id: column.column_id, position };
            let is_followed = scan.columns[position + 1..].iter().any(|it| it.pk_handle);
            sources.push(if column.pk_handle && is_followed {
                // The primary key is also an indexed column.
                datum
            } else {
                special_source(column)?.unwrap_or(datum)
            });
        }
        let datums = sources.iter().filter(|it| matches!(it, ColumnSource::Index { .. })).count();
        let indexed = datums.checked_sub(scan.primary_column_ids.len());
        let indexed = indexed.ok_or(Error::Malformed("plan: the handle has too many columns"))?;
        Ok(Self { types: types(&scan.columns)?, sources, indexed: Some(indexed) })
    }

    pub(crate) fn needs_values(&self) -> bool {
        self.indexed.is_some()
            || self.sources.iter().any(|it| matches!(it, ColumnSource::Row { .. }))
    }

    /// Returns the key of the row of an index entry; `None` for an entry of a global index.
    pub(crate) fn row_key(&self, (key, value): &Pair) -> Result<Option<Bytes>> {
        let indexed = self.indexed.ok_or(Error::Malformed("plan: lookup without an index"))?;
        let is_handle = |it: &ColumnSource| match *it {
            ColumnSource::Index { position, .. } => position >= indexed,
            _ => false,
        };
        index::row_key(indexed, self.sources.iter().any(is_handle), key, value)
    }

    pub(crate) fn decode(&self, position: usize, pairs: &[Pair]) -> Result<Column> {
        let source = &self.sources[position];
        let field_type = &self.types[position];
        let values = pairs.iter().map(|(key, value)| match self.indexed {
            None => row_value(source, field_type, key, value),
            Some(indexed) => index::value(source, field_type, indexed, key, value),
        });
        Column::collect(field_type.storage(), values)
    }
}

fn types(columns: &[ColumnInfo]) -> Result<Vec<FieldType>> {
    columns.iter().map(FieldType::of_column).collect()
}

fn special_source(column: &ColumnInfo) -> Result<Option<ColumnSource>> {
    match column.column_id {
        id if TABLE_IDS.contains(&id) => Ok(Some(ColumnSource::TableId)),
        id if id == HANDLE_ID || column.pk_handle => Ok(Some(ColumnSource::IntHandle)),
        COMMIT_TS_ID => Ok(None),
        id @ ..0 => Err(Error::Unsupported(format!("the special column {id}"))),
        _ => Ok(None),
    }
}

fn row_value(source: &ColumnSource, of: &FieldType, key: &Bytes, row: &Bytes) -> Result<Value> {
    let handle = || table_key(key).get(HANDLE_OFFSET..).ok_or(MALFORMED_KEY);
    match source {
        ColumnSource::Row { id, in_handle, default } => {
            match (row::find(row, row, *id, of)?, in_handle) {
                (Some(value), _) => Ok(value),
                (None, Some(position)) => datum::decode(key, datum::skip(handle()?, *position)?),
                (None, None) => default.clone().ok_or(Error::Malformed("row: a column is missing")),
            }
        }
        ColumnSource::TableId => table_id(key),
        _ => datum::ordered_int(handle()?).map(Value::Int),
    }
}

fn table_id(key: &[u8]) -> Result<Value> {
    datum::ordered_int(table_key(key).get(1..).ok_or(MALFORMED_KEY)?).map(Value::Int)
}

/// Removes the prefix of a keyspace.
pub(crate) fn table_key(key: &[u8]) -> &[u8] {
    match key {
        [b'x', _, _, _, rest @ ..] => rest,
        _ => key,
    }
}
