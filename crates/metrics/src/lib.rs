//! Histograms and counters without locks, and Prometheus's text format.
//!
//! There is no global registry. A part of a server owns its histograms as plain fields and returns
//! snapshots of them; the server writes those into a [`MetricsText`] when it is scraped. All values
//! count from the start of their owner, so a reader that wants a rate subtracts two snapshots.
//! Only the demand on [locks](StoreLock) is kept per process, like its CPU time.

mod counter;
mod histogram;
mod lock_demand;
mod text;

pub use counter::{LabelledCounters, SingleWriterCounter};
pub use histogram::{AtomicHistogram, BUCKETS, HistogramSnapshot};
pub use lock_demand::{SampledGuard, StoreLock};
pub use text::{Labels, MetricFamily, MetricsText, SampleValue};
