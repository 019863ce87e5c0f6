//! `ANALYZE TABLE`: samples and sketches, from which TiDB builds its statistics.

mod columns;
mod frequent;
mod index;
mod sketch;

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use kiva_base::KeyRange;
use prost::Message;

use crate::Response;
use crate::batch::Batch;
use crate::codec::{PairDecoder, datum};
use crate::column::Value;
use crate::error::{Error, Result, code};
use crate::limits::{COLUMNS_MAX, MEMORY_MAX};
use crate::scan::{RangeScanner, ScanOptions, Snapshot};
use crate::tipb::AnalyzeType::{self, *};
use crate::tipb::{
    AnalyzeColumnsReq, AnalyzeColumnsResp, AnalyzeMixedResp, AnalyzeReq, RowSample,
    RowSampleCollector, TableScan,
};
use crate::types::FieldType;
use sketch::{DistinctSketch, hash};

pub(crate) fn run(
    snapshot: &dyn Snapshot,
    ranges: &[KeyRange],
    request: AnalyzeReq,
    seed: u64,
) -> Result<Response> {
    let kind = AnalyzeType::from_number(request.tp);
    let key_only = matches!(kind, Some(TypeIndex | TypeCommonHandle));
    let options = ScanOptions { key_only, ..Default::default() };
    let mut scanner = RangeScanner::new(snapshot, ranges, options);
    let data = match (kind, request.idx_req, request.col_req) {
        (Some(TypeIndex | TypeCommonHandle), Some(it), _) => {
            index::analyze(&mut scanner, &it)?.encode_to_vec()
        }
        (Some(TypeColumn), _, Some(it)) => {
            columns::analyze(&mut scanner, it, seed)?.encode_to_vec()
        }
        (Some(TypeMixed), Some(of_key), Some(of_columns)) => {
            // The key of a row has its primary key in the form of an index, in which TiDB looks
            // values up. So this part needs no values.
            let options = ScanOptions { key_only: true, ..Default::default() };
            let mut keys = RangeScanner::new(snapshot, ranges, options);
            let index_resp = Some(index::analyze(&mut keys, &of_key)?);
            let columns_resp = Some(columns::analyze(&mut scanner, of_columns, seed)?);
            AnalyzeMixedResp { columns_resp, index_resp }.encode_to_vec()
        }
        (Some(TypeFullSampling), _, Some(it)) => {
            let row_collector = Some(sample(&mut scanner, it, seed)?);
            AnalyzeColumnsResp { row_collector, ..Default::default() }.encode_to_vec()
        }
        _ => {
            let message = format!(
                "the coprocessor does not support statistics of type {}: set \
                 tidb_analyze_version = 2 and tidb_enable_fast_analyze = OFF",
                request.tp
            );
            return Err(Error::sql(code::UNKNOWN, message));
        }
    };
    Ok(Response { data: data.into(), range: None, scanned: scanner.scanned })
}

/// Figures of a column, or of a group of columns.
#[derive(Clone)]
struct ColumnFigures {
    nulls: i64,
    size: i64,
    distinct: DistinctSketch,
}

/// Rows with the largest random weights, or each row with a probability.
#[derive(Clone)]
struct Sampler {
    size_max: usize,
    rate: f64,
    rows: BTreeMap<(i64, i64), Vec<Bytes>>,
    size: usize,
}

fn sample(
    scanner: &mut RangeScanner<'_>,
    request: AnalyzeColumnsReq,
    seed: u64,
) -> Result<RowSampleCollector> {
    let count = request.columns_info.len();
    let mut sampler = Sampler::new(&request);
    let groups = Vec::from_iter(request.column_groups.into_iter().map(|it| it.column_offsets));
    let is_column = |offset: &i64| (0..count as i64).contains(offset);
    if count.max(groups.len()) > COLUMNS_MAX || !groups.iter().flatten().all(is_column) {
        return Err(Error::Malformed("plan: wrong columns"));
    }
    let decoder = Rc::new(PairDecoder::for_table(&TableScan {
        columns: request.columns_info,
        desc: false,
        primary_column_ids: request.primary_column_ids,
        primary_prefix_column_ids: request.primary_prefix_column_ids,
    })?);
    let empty =
        ColumnFigures { nulls: 0, size: 0, distinct: DistinctSketch::new(request.sketch_size) };
    let mut figures = vec![empty; count + groups.len()];
    let mut rows = 0;
    let mut datums = vec![Vec::new(); count];
    let mut keys = vec![Vec::new(); count];
    while let Some(pairs) = scanner.next_batch(usize::MAX)? {
        let random = Vec::from_iter(pairs.iter().map(|(key, _)| hash(key, seed as u32).0));
        let batch = Batch::from_pairs(decoder.clone(), pairs);
        let columns = batch.all_columns()?;
        for (row, random) in random.into_iter().enumerate() {
            for (at, (column, of)) in columns.iter().zip(&decoder.types).enumerate() {
                encode(column.get(row), of, &mut datums[at], &mut keys[at])?;
            }
            let (of_columns, of_groups) = figures.split_at_mut(count);
            for (at, figures) in of_columns.iter_mut().enumerate() {
                figures.add([at].into_iter(), &datums, &keys);
            }
            for (figures, group) in of_groups.iter_mut().zip(&groups) {
                figures.add(group.iter().map(|at| *at as usize), &datums, &keys);
            }
            rows += 1;
            sampler.offer(&datums, (random >> 1).cast_signed(), rows)?;
        }
    }
    let samples = sampler.rows.into_iter().map(|((weight, _), row)| RowSample { row, weight });
    Ok(RowSampleCollector {
        samples: samples.collect(),
        count: rows,
        null_counts: figures.iter().map(|it| it.nulls).collect(),
        total_size: figures.iter().map(|it| it.size).collect(),
        fm_sketch: figures.into_iter().map(|it| it.distinct.into_message()).collect(),
    })
}

/// Encodes the datum of a value, and the one that is the same for all equal values.
fn encode(value: Value, of: &FieldType, datum: &mut Vec<u8>, key: &mut Vec<u8>) -> Result<()> {
    datum.clear();
    key.clear();
    datum::encode(&value, of, datum);
    match value {
        Value::Bytes(text) if of.is_string() => {
            let sort_key = Bytes::copy_from_slice(&of.collation()?.sort_key(&text));
            datum::encode(&Value::Bytes(sort_key), of, key);
        }
        _ => key.extend_from_slice(datum),
    }
    Ok(())
}

impl ColumnFigures {
    /// Adds the values of these columns. Only a single one counts as `NULL`.
    fn add(
        &mut self,
        columns: impl ExactSizeIterator<Item = usize> + Clone,
        datums: &[Vec<u8>],
        keys: &[Vec<u8>],
    ) {
        let size = columns.clone().map(|at| datums[at].len() - 1).sum::<usize>();
        self.size += size as i64;
        match (columns.len(), columns.clone().next()) {
            (1, _) if size == 0 => self.nulls += 1,
            (1, Some(at)) => self.distinct.add(&keys[at]),
            _ => self.distinct.add(&Vec::from_iter(columns.map(|at| &keys[at][..])).concat()),
        }
    }
}

impl Sampler {
    fn new(request: &AnalyzeColumnsReq) -> Self {
        let size_max = usize::try_from(request.sample_size).unwrap_or_default();
        Self { size_max, rate: request.sample_rate, rows: BTreeMap::new(), size: 0 }
    }

    fn offer(&mut self, datums: &[impl AsRef<[u8]>], weight: i64, number: i64) -> Result<()> {
        let size =
            |row: &[Bytes]| row.iter().map(|it| it.len() + size_of::<Bytes>()).sum::<usize>();
        let is_taken = match self.size_max {
            0 => weight as f64 <= self.rate * i64::MAX as f64,
            size_max if self.rows.len() < size_max => true,
            _ => self.rows.first_key_value().is_some_and(|((least, _), _)| weight > *least),
        };
        if is_taken {
            let row = Vec::from_iter(datums.iter().map(|it| Bytes::copy_from_slice(it.as_ref())));
            self.size += size(&row);
            self.rows.insert((weight, number), row);
        }
        if (1..self.rows.len()).contains(&self.size_max) {
            self.size -= self.rows.pop_first().map_or(0, |(_, row)| size(&row));
        }
        if self.size > MEMORY_MAX { Err(Error::ResultTooLarge) } else { Ok(()) }
    }
}
