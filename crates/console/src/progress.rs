//! Progress bars for long operations, on stderr and only on a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Refresh interval, so that the bar moves even without progress.
const TICK: Duration = Duration::from_millis(200);

/// Returns a bar over `total` bytes of input; a spinner if the total is unknown.
pub fn over_bytes(total: Option<u64>) -> ProgressBar {
    match total {
        Some(total) => bar(total, "{bar:30} {bytes}/{total_bytes}  {msg}  {elapsed}, {eta} left"),
        None => counting(),
    }
}

/// Returns a bar over `total` items.
pub fn over_count(total: u64, what: &'static str) -> ProgressBar {
    let bar = bar(total, "{msg} {bar:30} {human_pos}/{human_len}  {elapsed}, {eta} left");
    bar.set_message(what);
    bar
}

/// Returns a bar for work in stages, whose name is the prefix.
pub fn over_stages() -> ProgressBar {
    let bar = counting();
    set_stage_length(&bar, None);
    bar
}

/// Sets the number of steps of a stage. Without one, the bar shows no share and no time left.
pub fn set_stage_length(bar: &ProgressBar, steps: Option<u64>) {
    if let Some(steps) = steps {
        bar.set_length(steps);
        bar.set_style(style("{prefix:9} {bar:30} {percent:>3}%  {msg}  {elapsed}, {eta} left"));
    } else {
        bar.set_style(style("{prefix:9} {spinner} {msg}  {elapsed}"));
        bar.unset_length();
    }
}

/// Returns a spinner for work of unknown length.
pub fn counting() -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    bar.set_style(style("{spinner} {msg}  {elapsed}"));
    bar.enable_steady_tick(TICK);
    bar
}

fn bar(total: u64, template: &str) -> ProgressBar {
    let bar = ProgressBar::new(total);
    bar.set_style(style(template));
    bar.enable_steady_tick(TICK);
    bar
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is one of those above")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_template_is_valid() {
        over_bytes(Some(1)).finish_and_clear();
        over_bytes(None).finish_and_clear();
        set_stage_length(&over_stages(), Some(1));
        over_count(1, "loading").finish_and_clear();
    }
}
