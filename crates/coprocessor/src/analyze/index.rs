//! Statistics of an index or a clustered primary key, whose values arrive in order.

use bytes::Bytes;

use super::frequent::FrequentValues;
use super::sketch::{CountMinSketch, DistinctSketch};
use crate::codec::{HANDLE_OFFSET, INDEX_DATUMS_OFFSET, datum, table_key};
use crate::error::{Error, Result};
use crate::scan::RangeScanner;
use crate::tipb::{
    AnalyzeIndexReq, AnalyzeIndexResp, Bucket, CmSketch, Histogram, SampleCollector,
};

pub(super) fn analyze(
    scanner: &mut RangeScanner<'_>,
    request: &AnalyzeIndexReq,
) -> Result<AnalyzeIndexResp> {
    let mut frequencies = CountMinSketch::new(request.cmsketch_depth, request.cmsketch_width)?;
    let mut histogram = HistogramBuilder::new(request.bucket_size);
    let mut distinct = DistinctSketch::new(request.sketch_size);
    let mut frequent =
        FrequentValues::new(if request.version < 2 { 0 } else { request.top_n_size });
    while let Some(pairs) = scanner.next_batch(usize::MAX)? {
        for (key, _) in &pairs {
            let datums = datums(key).ok_or(Error::Malformed("key of a table"))?;
            let mut end = 0;
            // The count-min sketch has every prefix of the columns.
            for _ in 0..request.num_columns {
                end = datums.len() - datum::skip(&datums[end..], 1)?.len();
                frequencies.add(&datums[..end]);
            }
            distinct.add(&datums[..end]);
            histogram.add(&datums[..end]);
            frequent.add(&datums[..end]);
        }
    }
    let top_n = frequent.finish();
    for it in &top_n {
        frequencies.remove(&it.data, it.count);
    }
    let count = scanner.scanned as i64;
    let fm_sketch = Some(distinct.into_message());
    Ok(AnalyzeIndexResp {
        hist: Some(histogram.into_message()),
        cms: Some(CmSketch { top_n, ..frequencies.into_message() }),
        collector: Some(SampleCollector { count, fm_sketch, ..Default::default() }),
    })
}

fn datums(key: &[u8]) -> Option<&[u8]> {
    let key = table_key(key);
    let is_row = *key.get(HANDLE_OFFSET - 1)? == b'r';
    key.get(if is_row { HANDLE_OFFSET } else { INDEX_DATUMS_OFFSET }..)
}

/// Histogram whose buckets double in depth whenever all of them are full.
pub(super) struct HistogramBuilder {
    histogram: Histogram,
    buckets_max: usize,
    depth: i64,
}

impl HistogramBuilder {
    pub(super) fn new(buckets_max: i64) -> Self {
        Self {
            histogram: Histogram::default(),
            buckets_max: buckets_max.clamp(1, 1 << 16) as usize,
            depth: 1,
        }
    }

    pub(super) fn add(&mut self, value: &[u8]) {
        if let Some(last) = self.histogram.buckets.last_mut().filter(|it| it.upper_bound == value) {
            last.count += 1;
            last.repeats += 1;
            return;
        }
        self.histogram.ndv += 1;
        if self.histogram.buckets.len() >= self.buckets_max && self.is_last_full() {
            self.merge_neighbours();
        }
        let is_full = self.is_last_full();
        let buckets = &mut self.histogram.buckets;
        let count = buckets.last().map_or(0, |it| it.count) + 1;
        let bound = Bytes::copy_from_slice(value);
        let new = Bucket {
            count,
            lower_bound: bound.clone(),
            upper_bound: bound,
            repeats: 1,
            ndv: Some(1),
        };
        let has_room = buckets.len() < self.buckets_max;
        let bucket = match buckets.pop_if(|_| !(is_full && has_room)) {
            Some(last) => merged(&last, &new),
            None => new,
        };
        buckets.push(bucket);
    }

    pub(super) fn into_message(self) -> Histogram {
        self.histogram
    }

    fn is_last_full(&self) -> bool {
        match &self.histogram.buckets[..] {
            [] => true,
            [only] => only.count >= self.depth,
            [.., before, last] => last.count - before.count >= self.depth,
        }
    }

    fn merge_neighbours(&mut self) {
        let pairs = self.histogram.buckets.chunks(2);
        let merge =
            |pair: &[Bucket]| pair.get(1).map_or(pair[0].clone(), |it| merged(&pair[0], it));
        self.histogram.buckets = pairs.map(merge).collect();
        self.depth = self.depth.saturating_mul(2);
    }
}

fn merged(first: &Bucket, second: &Bucket) -> Bucket {
    let ndv = first.ndv.zip(second.ndv).map(|(first, second)| first + second);
    Bucket { lower_bound: first.lower_bound.clone(), ndv, ..second.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_merge_and_never_split_a_value() {
        let mut builder = HistogramBuilder::new(3);
        for value in b"abbbcdefgg" {
            builder.add(&[*value]);
        }
        let buckets = builder.histogram.buckets.iter();
        let buckets =
            buckets.map(|it| (it.lower_bound[0], it.upper_bound[0], it.count, it.repeats));
        assert_eq!(Vec::from_iter(buckets), [(b'a', b'd', 6, 1), (b'e', b'g', 10, 2)]);
        assert_eq!(builder.histogram.ndv, 7);
    }
}
