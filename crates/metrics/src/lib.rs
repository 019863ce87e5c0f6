//! Histograms and counters without locks, and Prometheus's text format.
//!
//! There is no global registry. A part of a server owns its histograms as plain fields and returns
//! snapshots of them; the server writes those into a [`MetricsText`] when it is scraped. All values
//! count from the start of their owner, so a reader that wants a rate subtracts two snapshots.

mod counter;
mod histogram;
mod text;

pub use counter::{LabelledCounters, SingleWriterCounter};
pub use histogram::{AtomicHistogram, BUCKETS, HistogramSnapshot};
pub use text::{Labels, MetricFamily, MetricsText, SampleValue};
