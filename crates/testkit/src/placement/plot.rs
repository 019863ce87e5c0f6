//! Plots of data and leaders of every store over time.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use kiva_base::StoreId;

use super::{BalanceResult, Case, StoreSample};

const GIB: f64 = (1_u64 << 30) as f64;

/// Width of a line on a terminal.
const COLUMNS: usize = 60;
/// Maximum number of stores on a terminal; the SVG has all.
const LINES_MAX: usize = 8;
/// Bars from zero to the maximum.
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Plotted quantity of a store.
type PlotMetric = fn(&StoreSample) -> f64;

const DATA: PlotMetric = |sample| sample.bytes as f64 / GIB;
const LEADERS: PlotMetric = |sample| sample.leaders as f64;

/// Returns the samples until shortly after the cluster has settled.
fn visible_samples(result: &BalanceResult) -> &[(Duration, Vec<StoreSample>)] {
    let settled_after = result.settled_after.unwrap_or(Duration::MAX);
    let end =
        settled_after.saturating_add(settled_after / 10).saturating_add(Duration::from_secs(30));
    let count = result.samples.iter().take_while(|(at, _)| *at <= end).count();
    &result.samples[..count.max(1)]
}

fn series(
    samples: &[(Duration, Vec<StoreSample>)],
    metric: PlotMetric,
) -> BTreeMap<StoreId, Vec<(f64, f64)>> {
    let mut lines: BTreeMap<StoreId, Vec<(f64, f64)>> = BTreeMap::new();
    for (at, stores) in samples {
        for sample in stores {
            lines.entry(sample.store).or_default().push((at.as_secs_f64(), metric(sample)));
        }
    }
    lines
}

/// Plots the first stores as text, one line each for data and leaders.
pub fn terminal(result: &BalanceResult) -> String {
    let samples = visible_samples(result);
    let mut out = String::new();
    for (name, metric) in [("GiB", DATA), ("leaders", LEADERS)] {
        let lines = series(samples, metric);
        let points = lines.values().flatten();
        let max = points.map(|(_, value)| *value).fold(f64::MIN_POSITIVE, f64::max);
        for (store, line) in lines.iter().take(LINES_MAX) {
            let bar = |column: usize| {
                let value = line[column * (line.len() - 1) / (COLUMNS - 1)].1;
                BARS[(value / max * 8.0).round() as usize]
            };
            let bars: String = (0..COLUMNS).map(bar).collect();
            let last = line.last().map_or(0.0, |(_, value)| *value);
            let _ = writeln!(out, "  store {store:<3} {bars} {last:.0} {name}");
        }
        if lines.len() > LINES_MAX {
            let _ = writeln!(out, "  and {} more", lines.len() - LINES_MAX);
        }
    }
    out
}

/// Plots data and leaders as curves, one colour per store.
pub fn svg(case: &Case, result: &BalanceResult) -> String {
    let samples = visible_samples(result);
    let seconds = samples.last().map_or(1.0, |(at, _)| at.as_secs_f64().max(1.0));
    let mut out = String::from(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 640 440\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"640\" height=\"440\" fill=\"white\"/>\n",
    );
    let _ =
        writeln!(out, "<text x=\"50\" y=\"20\" font-weight=\"bold\">{}</text>", case.description);
    for (top, name, metric) in
        [(40.0, "GiB per store", DATA), (240.0, "leaders per store", LEADERS)]
    {
        let lines = series(samples, metric);
        let points = lines.values().flatten();
        let max = points.map(|(_, value)| *value).fold(1.0, f64::max);
        let _ = writeln!(
            out,
            "<path d=\"M50 {top}V{0}H620\" fill=\"none\" stroke=\"black\"/>\n\
             <text x=\"56\" y=\"{1}\">{name}, up to {max:.0}</text>\n\
             <text x=\"620\" y=\"{2}\" text-anchor=\"end\">{seconds:.0} s</text>",
            top + 150.0,
            top + 12.0,
            top + 165.0,
        );
        for (store, line) in &lines {
            let hue = store.get() * 137 % 360;
            let point = |(at, value): &(f64, f64)| {
                let x = 50.0 + 570.0 * at / seconds;
                let y = top + 150.0 - 130.0 * value / max;
                format!("{x:.1},{y:.1}")
            };
            let points: Vec<_> = line.iter().map(point).collect();
            let _ = writeln!(
                out,
                "<polyline points=\"{}\" fill=\"none\" stroke=\"hsl({hue},70%,40%)\">\
                 <title>store {store}</title></polyline>",
                points.join(" ")
            );
        }
    }
    out.push_str("</svg>\n");
    out
}
