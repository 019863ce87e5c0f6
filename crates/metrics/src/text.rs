//! Writer of Prometheus's text format, version 0.0.4.
//!
//! Names are written as given. Client libraries end every counter in `_total`, which several names
//! of TiKV and PD do not.

use std::fmt::{Arguments, Display, Write};

use crate::histogram::{BUCKETS, HistogramSnapshot};

/// Names and values of the labels of a sample. Values may be any text.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

/// Number that a sample can have. Floats have to be finite.
pub trait SampleValue: Display {}

impl SampleValue for u8 {}
impl SampleValue for i32 {}
impl SampleValue for u32 {}
impl SampleValue for i64 {}
impl SampleValue for u64 {}
impl SampleValue for usize {}
impl SampleValue for f64 {}

/// Response to a scrape. Each name may be begun once.
#[derive(Debug, Default)]
pub struct MetricsText(String);

/// Samples of one name. A family without samples is left out.
#[must_use = "a family without samples writes nothing"]
pub struct MetricFamily<'a> {
    text: &'a mut MetricsText,
    name: &'static str,
    /// Type and help, until the first sample is written.
    header: Option<(&'static str, &'static str)>,
}

impl MetricsText {
    /// Value of the `Content-Type` header.
    pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

    /// Begins a value that rises and falls.
    pub fn gauge(&mut self, name: &'static str, help: &'static str) -> MetricFamily<'_> {
        MetricFamily { text: self, name, header: Some(("gauge", help)) }
    }

    /// Begins a value that only rises, until it starts again at zero.
    pub fn counter(&mut self, name: &'static str, help: &'static str) -> MetricFamily<'_> {
        MetricFamily { text: self, name, header: Some(("counter", help)) }
    }

    /// Begins a histogram, for [`MetricFamily::seconds`] or [`MetricFamily::sizes`].
    pub fn histogram(&mut self, name: &'static str, help: &'static str) -> MetricFamily<'_> {
        MetricFamily { text: self, name, header: Some(("histogram", help)) }
    }

    /// Returns the text.
    pub fn into_string(self) -> String {
        self.0
    }

    fn push(&mut self, text: Arguments<'_>) {
        self.0.write_fmt(text).expect("a string takes any text");
    }
}

impl MetricFamily<'_> {
    /// Writes a sample of a gauge or a counter.
    pub fn sample(&mut self, labels: Labels<'_>, value: impl SampleValue) -> &mut Self {
        self.line("", labels, value);
        self
    }

    /// Writes a histogram of durations, in seconds.
    pub fn seconds(&mut self, labels: Labels<'_>, durations: &HistogramSnapshot) -> &mut Self {
        self.buckets(labels, durations, 1e6)
    }

    /// Writes a histogram of sizes, in their own unit.
    pub fn sizes<const FIRST: u64>(
        &mut self,
        labels: Labels<'_>,
        sizes: &HistogramSnapshot<FIRST>,
    ) -> &mut Self {
        self.buckets(labels, sizes, 1.0)
    }

    fn buckets<const FIRST: u64>(
        &mut self,
        labels: Labels<'_>,
        histogram: &HistogramSnapshot<FIRST>,
        per_unit: f64,
    ) -> &mut Self {
        let mut count = 0;
        for (n, in_bucket) in histogram.buckets.iter().enumerate() {
            count += in_bucket;
            let bound = if n == BUCKETS - 1 {
                "+Inf".to_owned()
            } else {
                ((FIRST << n) as f64 / per_unit).to_string()
            };
            self.line("_bucket", &[labels, &[("le", &bound)]].concat(), count);
        }
        self.line("_sum", labels, histogram.sum as f64 / per_unit);
        self.line("_count", labels, count);
        self
    }

    fn line(&mut self, suffix: &str, labels: Labels<'_>, value: impl SampleValue) {
        let text = &mut *self.text;
        let name = self.name;
        if let Some((kind, help)) = self.header.take() {
            text.push(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        }
        text.push(format_args!("{name}{suffix}"));
        for (position, (label, value)) in labels.iter().enumerate() {
            text.push(format_args!("{}{label}=\"", if position == 0 { '{' } else { ',' }));
            for character in value.chars() {
                match character {
                    '\\' | '"' => text.0.extend(['\\', character]),
                    '\n' => text.0.push_str("\\n"),
                    _ => text.0.push(character),
                }
            }
            text.0.push('"');
        }
        text.push(format_args!("{} {value}\n", if labels.is_empty() { "" } else { "}" }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AtomicHistogram;

    #[test]
    fn label_values_are_escaped_and_empty_families_left_out() {
        let mut text = MetricsText::default();
        let _ = text.counter("unused_total", "Never.");
        text.gauge("up", "Up.").sample(&[], 1).sample(&[("a", "\"} 1\n\\"), ("b", "")], 0.5);
        let lines = ["# HELP up Up.", "# TYPE up gauge", "up 1", r#"up{a="\"} 1\n\\",b=""} 0.5"#];
        assert_eq!(text.into_string(), lines.join("\n") + "\n");
    }

    #[test]
    fn buckets_are_cumulative_and_in_seconds() {
        let mut text = MetricsText::default();
        let histogram = AtomicHistogram::default();
        for us in [10, 11, 100_000_000] {
            histogram.record(us);
        }
        text.histogram("took", "Took.").seconds(&[("type", "get")], &histogram.snapshot());
        let text = text.into_string();
        let lines: Vec<_> = text.lines().skip(2).collect();
        assert_eq!(lines[0], r#"took_bucket{type="get",le="0.00001"} 1"#);
        assert_eq!(lines[1], r#"took_bucket{type="get",le="0.00002"} 2"#);
        let end = [
            r#"took_bucket{type="get",le="83.88608"} 2"#,
            r#"took_bucket{type="get",le="+Inf"} 3"#,
            r#"took_sum{type="get"} 100.000021"#,
            r#"took_count{type="get"} 3"#,
        ];
        assert_eq!(lines[BUCKETS - 2..], end);
    }
}
