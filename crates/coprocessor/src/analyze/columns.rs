//! Statistics of each column on its own, as TinySQL and TiDB with `tidb_analyze_version = 1` ask
//! for them: samples and sketches, and a histogram of an integer primary key. Strings count as
//! their sort keys, which TiDB compares bytewise.

use std::rc::Rc;

use super::index::HistogramBuilder;
use super::sketch::{CountMinSketch, DistinctSketch, hash};
use super::{Sampler, encode};
use crate::batch::Batch;
use crate::codec::PairDecoder;
use crate::column::Value;
use crate::error::{Error, Result};
use crate::limits::{COLUMNS_MAX, MEMORY_MAX};
use crate::scan::RangeScanner;
use crate::tipb::{AnalyzeColumnsReq, AnalyzeColumnsResp, SampleCollector, TableScan};

pub(super) fn analyze(
    scanner: &mut RangeScanner<'_>,
    request: AnalyzeColumnsReq,
    seed: u64,
) -> Result<AnalyzeColumnsResp> {
    let has_handle = request.columns_info.first().is_some_and(|it| it.pk_handle);
    let mut histogram = has_handle.then(|| HistogramBuilder::new(request.bucket_size));
    let mut collectors = collectors(&request, usize::from(has_handle))?;
    let scan = TableScan {
        columns: request.columns_info,
        desc: false,
        primary_column_ids: request.primary_column_ids,
        primary_prefix_column_ids: request.primary_prefix_column_ids,
    };
    let decoder = Rc::new(PairDecoder::for_table(&scan)?);
    let mut datum = Vec::new();
    let mut key = Vec::new();
    while let Some(pairs) = scanner.next_batch(usize::MAX)? {
        let weights = Vec::from_iter(pairs.iter().map(|(key, _)| hash(key, seed as u32).0 >> 1));
        let batch = Batch::from_pairs(decoder.clone(), pairs);
        for (at, (column, of)) in batch.all_columns()?.iter().zip(&decoder.types).enumerate() {
            for (row, weight) in weights.iter().enumerate() {
                let value = column.get(row);
                let is_null = matches!(value, Value::Null);
                encode(value, of, &mut datum, &mut key)?;
                match at.checked_sub(usize::from(has_handle)) {
                    None => {
                        if let Some(histogram) = &mut histogram {
                            histogram.add(&datum);
                        }
                    }
                    Some(at) if is_null => collectors[at].nulls += 1,
                    Some(at) => collectors[at].add(&key, weight.cast_signed())?,
                }
            }
        }
        if collectors.iter().map(ColumnCollector::memory).sum::<usize>() > MEMORY_MAX {
            return Err(Error::ResultTooLarge);
        }
    }
    Ok(AnalyzeColumnsResp {
        collectors: collectors.into_iter().map(ColumnCollector::into_message).collect(),
        pk_hist: histogram.map(HistogramBuilder::into_message),
        row_collector: None,
    })
}

/// Creates an empty collector for each column but the first `skipped` ones.
fn collectors(request: &AnalyzeColumnsReq, skipped: usize) -> Result<Vec<ColumnCollector>> {
    let count = request.columns_info.len() - skipped;
    if count > COLUMNS_MAX {
        return Err(Error::Malformed("plan: wrong columns"));
    }
    let empty = ColumnCollector {
        nulls: 0,
        count: 0,
        size: 0,
        distinct: DistinctSketch::new(request.sketch_size),
        frequencies: CountMinSketch::new(request.cmsketch_depth, request.cmsketch_width)?,
        sampler: Sampler::new(request),
    };
    if count * empty.memory() > MEMORY_MAX {
        return Err(Error::TooLarge { what: "sample", limit: MEMORY_MAX });
    }
    Ok(vec![empty; count])
}

/// Statistics of one column. All but `nulls` leave out `NULL`.
#[derive(Clone)]
struct ColumnCollector {
    nulls: i64,
    count: i64,
    size: i64,
    distinct: DistinctSketch,
    frequencies: CountMinSketch,
    sampler: Sampler,
}

impl ColumnCollector {
    fn add(&mut self, datum: &[u8], weight: i64) -> Result<()> {
        self.count += 1;
        // Without the byte of the type.
        self.size += datum.len() as i64 - 1;
        self.distinct.add(datum);
        self.frequencies.add(datum);
        self.sampler.offer(&[datum], weight, self.count)
    }

    fn memory(&self) -> usize {
        self.sampler.size + self.distinct.memory() + self.frequencies.memory()
    }

    fn into_message(self) -> SampleCollector {
        SampleCollector {
            samples: self.sampler.rows.into_values().flatten().collect(),
            null_count: self.nulls,
            count: self.count,
            fm_sketch: Some(self.distinct.into_message()),
            // The client expects at least one row in a sketch.
            cm_sketch: Some(self.frequencies.into_message()).filter(|it| !it.rows.is_empty()),
            total_size: self.size,
        }
    }
}
