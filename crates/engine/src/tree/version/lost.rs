//! Keys whose newest entries may have been in a damaged file.
//!
//! Older entries would give wrong answers, so reads of these keys fail. A key that is known to have
//! a newer entry is cut out of its span.

use std::sync::Arc;

use super::run::SortedRun;
use crate::knobs::LOST_RANGES_EXACT_MAX;
use crate::limits::LOST_SPANS_MAX;
use crate::tree::read::merging_iter::MergingIter;
use crate::tree::span::KeySpan;

/// Lost keys within one family.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LostSpan {
    pub(crate) span: KeySpan,
    pub(crate) file: u64,
}

/// Lost spans. Mostly there are none.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct LostSpans {
    /// Spans that ascend and do not overlap.
    spans: Arc<[LostSpan]>,
    /// Parts of them that further files have lost too, which keeps those in quarantine.
    repeated: Arc<[LostSpan]>,
    /// Ascending ids of the files.
    files: Arc<[u64]>,
}

impl LostSpans {
    pub(crate) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    pub(crate) fn files(&self) -> &[u64] {
        &self.files
    }

    pub(crate) fn has_file(&self, id: u64) -> bool {
        self.files.binary_search(&id).is_ok()
    }

    /// Returns the spans of one file, and those of the others.
    pub(crate) fn split_off(&self, file: u64) -> [Self; 2] {
        let (own, others): (Vec<_>, _) = self.all().into_iter().partition(|it| it.file == file);
        [own, others].map(Self::from_iter)
    }

    /// Returns the spans of all files, which may overlap.
    pub(crate) fn all(&self) -> Vec<LostSpan> {
        [&*self.spans, &*self.repeated].concat()
    }

    /// Returns spans that cover all lost keys. Unless there are many, they have no others.
    pub(crate) fn listed(&self) -> Vec<LostSpan> {
        if LOST_RANGES_EXACT_MAX.is_exceeded(self.spans.len()) {
            self.joined().collect()
        } else {
            self.spans.to_vec()
        }
    }

    /// Returns the span with a key.
    pub(crate) fn of(&self, key: &[u8]) -> Option<&LostSpan> {
        let position = self.spans.partition_point(|lost| *lost.span.end <= *key);
        self.spans.get(position).filter(|lost| lost.span.contains(key))
    }

    pub(crate) fn overlapping(&self, span: &KeySpan) -> &[LostSpan] {
        overlapping(&self.spans, span, |lost| &lost.span)
    }

    /// Returns the spans as they were before single keys were cut out.
    pub(crate) fn joined(&self) -> impl Iterator<Item = LostSpan> {
        let are_parts = |one: &LostSpan, next: &LostSpan| {
            one.file == next.file
                && next.span.start.strip_suffix(&[0]) == Some(&one.span.end)
                && one.span.start[0] == next.span.start[0]
        };
        self.spans.chunk_by(are_parts).map(|parts| {
            let span = parts[0].span.clone().union(parts[parts.len() - 1].span.clone());
            LostSpan { span, file: parts[0].file }
        })
    }

    pub(crate) fn union(&self, other: &Self) -> Self {
        self.all().into_iter().chain(other.all()).collect()
    }

    /// Removes spans that ascend and do not overlap.
    pub(crate) fn without(&self, spans: &[KeySpan]) -> Self {
        let rests = self.spans.iter().chain(&*self.repeated).flat_map(|LostSpan { span, file }| {
            let rests = span.without(overlapping(spans, span, |it| it));
            rests.into_iter().map(|span| LostSpan { span, file: *file })
        });
        rests.collect()
    }

    /// Removes the keys that have an entry in newer runs. Those that cannot be read stay lost.
    pub(crate) fn without_keys_of(&self, newer: &[Arc<SortedRun>]) -> Self {
        let mut keys = Vec::new();
        let mut room = LOST_SPANS_MAX.saturating_sub(self.spans.len());
        for LostSpan { span, .. } in self.joined() {
            let Ok(mut entries) = MergingIter::uncached(&span, newer.iter()) else { continue };
            while let Ok(Some(entry)) = entries.next() {
                let key = entry.cursor.key();
                if self.of(key).is_none() {
                    continue;
                } else if room == 0 {
                    tracing::error!(
                        "too many keys in lost ranges were written again: \
                         more are readable only after a repair or a salvage"
                    );
                    return self.without(&keys);
                }
                room -= 1;
                keys.push(KeySpan::inclusive(key, key));
            }
        }
        self.without(&keys)
    }
}

impl FromIterator<LostSpan> for LostSpans {
    fn from_iter<I: IntoIterator<Item = LostSpan>>(spans: I) -> Self {
        let mut spans = Vec::from_iter(spans);
        spans.sort_by(|one, other| {
            (one.file, &one.span.start).cmp(&(other.file, &other.span.start))
        });
        spans.dedup_by(|next, earlier| {
            let is_joined = next.file == earlier.file
                && next.span.start <= earlier.span.end
                && next.span.start[0] == earlier.span.start[0];
            if is_joined {
                earlier.span = earlier.span.clone().union(next.span.clone());
            }
            is_joined
        });
        let files = spans.chunk_by(|one, other| one.file == other.file).map(|it| it[0].file);
        let files = files.collect();
        spans.sort_by(|one, other| one.span.start.cmp(&other.span.start));
        let mut repeated = Vec::new();
        spans.dedup_by(|LostSpan { span, file }, earlier| {
            if span.start < earlier.span.end {
                let end = span.end.clone().min(earlier.span.end.clone());
                let start = std::mem::replace(&mut span.start, end.clone());
                repeated.push(LostSpan { span: KeySpan { start, end }, file: *file });
            }
            span.is_empty()
        });
        Self { spans: spans.into(), repeated: repeated.into(), files }
    }
}

fn overlapping<'a, T>(sorted: &'a [T], span: &KeySpan, span_of: fn(&T) -> &KeySpan) -> &'a [T] {
    let rest = &sorted[sorted.partition_point(|it| span_of(it).end <= span.start)..];
    &rest[..rest.partition_point(|it| span_of(it).start < span.end)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(start: &'static str, end: &'static str, file: u64) -> LostSpan {
        LostSpan { span: KeySpan { start: start.into(), end: end.into() }, file }
    }

    #[test]
    fn a_file_stays_named_while_another_one_has_lost_the_same_keys() {
        let both = LostSpans::from_iter([lost("1c", "1d", 1), lost("1a", "1z", 2)]);
        assert!(both.union(&both) == both);
        assert_eq!(both.listed(), [lost("1a", "1z", 2)]);
        assert_eq!(both.all(), [lost("1a", "1z", 2), lost("1c", "1d", 1)]);
        assert_eq!(both.without(&[lost("1a", "1e", 0).span]).all(), [lost("1e", "1z", 2)]);
    }
}
