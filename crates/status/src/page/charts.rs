//! Curves, bars and the heat map, as inline SVG. Labels are HTML, so that they keep their size.

use std::fmt::Write;

use maud::{Markup, html};

use crate::document::{HeatMap, LoadPoint};
use crate::tables::or_unbounded;
use crate::units::{count, micros, seconds};

/// Shades of the heat map; the style sheet has a class for each.
const SHADES: u64 = 5;

/// Renders throughput and latency over time.
pub(super) fn curves(history: &[LoadPoint]) -> Markup {
    let [first, .., last] = history else {
        return html! { p.hint { "Curves appear half a minute after a scheduler begins to lead." } };
    };
    let time = seconds(last.time_ms.saturating_sub(first.time_ms) / 1_000);
    let curve = |name: &str, value: fn(&LoadPoint) -> u64, text: fn(u64) -> String| {
        let peak = history.iter().map(value).max().unwrap_or(0);
        let label = format!("{name} over {time}, peak {}", text(peak));
        let mut points = String::new();
        for (x, point) in history.iter().enumerate() {
            let _ = write!(points, "{x},{} ", 100 - percent(value(point), peak));
        }
        let width = history.len() - 1;
        html! {
            svg.curve viewBox=(format!("0 -4 {width} 108")) preserveAspectRatio="none"
                role="img" aria-label=(label) {
                polygon points=(format!("0,100 {points}{width},100")) {}
                polyline points=(points) {}
            }
            p.hint aria-hidden="true" { (label) }
        }
    };
    html! {
        (curve("Commands/s", |it| it.commands_per_s, count))
        (curve("p99", |it| it.p99_us, micros))
    }
}

/// Renders names, values and their texts as bars, of which `full` would fill the width.
pub(super) fn bars(items: impl Iterator<Item = (String, u64, String)>, full: u64) -> Markup {
    html! {
        ul.bars {
            @for (name, value, text) in items {
                li {
                    span { (name) }
                    svg aria-hidden="true" {
                        rect width=(format!("{}%", percent(value, full))) height="100%" {}
                    }
                    span { (text) }
                }
            }
        }
    }
}

/// Renders a line for each key range, with time from left to right.
pub(super) fn heat(map: &HeatMap) -> Markup {
    let peak = map.rows.iter().flat_map(|row| &row.keys_per_s).copied().max().unwrap_or(0);
    let columns = map.rows.first().map_or(0, |row| row.keys_per_s.len());
    let time = seconds(map.column_ms.saturating_mul(columns as u64) / 1_000);
    html! {
        ul.heat {
            @for row in &map.rows {
                @let start = or_unbounded(&row.start, "-∞");
                @let own_peak = count(row.keys_per_s.iter().copied().max().unwrap_or(0));
                li {
                    code title=(start) { (start) }
                    svg viewBox=(format!("0 0 {columns} 1")) preserveAspectRatio="none" role="img"
                        aria-label=(format!("peak {own_peak} keys/s")) {
                        @for (shade, cells) in cells_by_shade(&row.keys_per_s, peak) {
                            path class=(format!("shade{shade}")) d=(cells) {}
                        }
                    }
                }
            }
        }
        p.hint {
            "Each line begins at its key. Time runs to the right, over the last " (time)
            ". The strongest colour is " (count(peak)) " keys/s."
        }
    }
}

/// Returns the outlines of all cells of each shade. Any load at all has the first.
fn cells_by_shade(values: &[u64], peak: u64) -> impl Iterator<Item = (u64, String)> {
    let outline = move |shade| {
        let mut cells = String::new();
        for (x, value) in values.iter().enumerate().filter(|(_, value)| **value > 0) {
            if (percent(*value, peak) * SHADES).div_ceil(100).max(1) == shade {
                let _ = write!(cells, "M{x} 0h1v1h-1z");
            }
        }
        (shade, cells)
    };
    (1..=SHADES).map(outline).filter(|(_, cells)| !cells.is_empty())
}

fn percent(value: u64, full: u64) -> u64 {
    (u128::from(value.min(full)) * 100 / u128::from(full.max(1))) as u64
}
