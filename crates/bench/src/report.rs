//! Output of a benchmark: one line per second, and a summary.

use std::time::Duration;

use hdrhistogram::Histogram;
use kiva_client::IsolationLevel;
use kiva_console::exit::CliError;
use kiva_console::output::{Output, counted, thousands};
use serde_json::{Value, json};

use super::load_generator::{Interval, Measurement};
use super::verify::Verification;
use super::{BenchPlan, Locking};

/// Printed percentiles.
const PERCENTILES: [(&str, f64); 3] = [("p50", 0.50), ("p99", 0.99), ("p99.9", 0.999)];

/// Prints the parameters and the table header.
pub(super) fn head(plan: &BenchPlan, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        return Ok(());
    }
    let workload = plan.workload.name();
    let target = plan.target.name();
    let clients = counted(plan.clients as u64, "client");
    let connections = counted(plan.connections as u64, "connection");
    let threads = counted(plan.threads as u64, "thread");
    let values = value_size(plan).map_or("short".to_owned(), |size| format!("{size} byte"));
    out.line(&format!(
        "{workload} on {target}: {clients}, {connections}, {threads}, {}, {values} values, seed {}",
        counted(plan.keys, "key"),
        plan.seed
    ))?;
    out.line(&line(["second", "per second", "p50", "p99", "p99.9", "errors"].map(str::to_owned)))?;
    out.flush()?;
    Ok(())
}

/// Prints the measurements of one second.
pub(super) fn second(second: u64, interval: &Interval, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        let mut object = numbers(interval);
        object["second"] = second.into();
        out.object(&object)?;
    } else {
        out.line(&row(&second.to_string(), interval))?;
    }
    out.flush()?;
    Ok(())
}

/// Prints the summary.
pub(super) fn summary(
    plan: &BenchPlan,
    measured: &Measurement,
    verified: &Verification,
    out: &mut Output,
) -> Result<(), CliError> {
    let total = &measured.total;
    let per_operation =
        measured.processor_time.as_secs_f64() * 1e6 / total.operations.max(1) as f64;
    let error = measured.first_error.as_ref().map(|error| error.message.as_str());
    if out.is_json() {
        let mut object = numbers(total);
        object["summary"] = json!({
            "target": plan.target.name(),
            "workload": plan.workload.name(),
            "wire": match plan.wire {
                kiva_client::Wire::Unary => "unary",
                kiva_client::Wire::Batch => "batch",
            },
            "clients": plan.clients,
            "connections": plan.connections,
            "threads": plan.threads,
            "keys": plan.keys,
            "value_size": value_size(plan),
            "txn_size": plan.txn_size,
            "spread": plan.spread,
            "commit": plan.commit.name(),
            "is_pessimistic": plan.locking == Locking::Pessimistic,
            "is_atomic": plan.locking == Locking::Atomic,
            "is_serializable": plan.isolation == IsolationLevel::Serializable,
            "versions": plan.versions,
            "seed": plan.seed,
            "seconds": total.elapsed.as_secs_f64(),
            "is_interrupted": measured.is_interrupted,
            "first_error": error,
            "client_cpu_us_per_operation": per_operation,
            "client_cpu_cores": cores(measured),
        });
        if plan.workload.commits() {
            let summary = &mut object["summary"];
            summary["tries_per_commit"] = total.tries_per_operation().into();
            summary["longest_wait_us"] = (measured.longest_wait.as_secs_f64() * 1e6).into();
            summary["clients_never_committed"] = measured.starved_clients.into();
        }
        object["verification"] = json!({
            "checked": verified.checked,
            "mismatches": verified.mismatches,
            "first": verified.first,
        });
        out.object(&object)?;
        return Ok(());
    }
    out.line(&row("all", total))?;
    out.line(&format!(
        "{} operations in {:.1} s; client CPU: {:.2} cores, {per_operation:.1} µs per operation",
        thousands(total.operations),
        total.elapsed.as_secs_f64(),
        cores(measured),
    ))?;
    if total.done.pairs > 0 {
        let rate = total.per_second(total.done.pairs).round() as u64;
        out.line(&format!("{} pairs per second", thousands(rate)))?;
    }
    if total.done.conflicts > 0 {
        let conflicts = counted(total.done.conflicts, "conflict");
        out.line(&format!("{conflicts} with a restart"))?;
    }
    if plan.workload.commits() {
        let tries = total.tries_per_operation();
        out.line(&format!(
            "{}; longest wait: {}; {} never committed",
            tries.map_or("no commit".to_owned(), |tries| format!("{tries:.2} tries per commit")),
            show(measured.longest_wait),
            counted(measured.starved_clients, "client"),
        ))?;
    }
    if let Some(error) = error {
        out.line(&format!("first error: {error}"))?;
    }
    out.line(&format!(
        "verified {}: {}",
        thousands(verified.checked),
        match &verified.first {
            None => "all correct".to_owned(),
            Some(first) => format!("{} WRONG, first: {first}", thousands(verified.mismatches)),
        }
    ))?;
    Ok(())
}

/// Returns the size of the values; `None` if they are counts.
fn value_size(plan: &BenchPlan) -> Option<usize> {
    (!plan.workload.is_contended()).then_some(plan.value_size)
}

/// Returns the average number of CPU cores used by this process.
fn cores(measured: &Measurement) -> f64 {
    match measured.total.elapsed.as_secs_f64() {
        0.0 => 0.0,
        seconds => measured.processor_time.as_secs_f64() / seconds,
    }
}

fn numbers(interval: &Interval) -> Value {
    let micros = |quantile| interval.latencies.value_at_quantile(quantile) as f64 / 1e3;
    json!({
        "operations": interval.operations,
        "errors": interval.errors,
        "conflicts": interval.done.conflicts,
        "per_second": interval.rate(),
        "pairs_per_second": interval.per_second(interval.done.pairs),
        "p50_us": micros(0.50),
        "p99_us": micros(0.99),
        "p999_us": micros(0.999),
        "max_us": interval.latencies.max() as f64 / 1e3,
    })
}

fn row(second: &str, interval: &Interval) -> String {
    let [p50, p99, p999] = PERCENTILES.map(|(_, quantile)| at(&interval.latencies, quantile));
    line([
        second.to_owned(),
        thousands(interval.rate().round() as u64),
        p50,
        p99,
        p999,
        thousands(interval.errors),
    ])
}

/// Formats a line with right-aligned columns.
fn line(cells: [String; 6]) -> String {
    let [second, rate, p50, p99, p999, errors] = cells;
    format!("{second:>6} {rate:>12} {p50:>10} {p99:>10} {p999:>10} {errors:>8}")
}

fn at(latencies: &Histogram<u64>, quantile: f64) -> String {
    show(Duration::from_nanos(latencies.value_at_quantile(quantile)))
}

/// Formats a latency with three digits and a unit.
fn show(latency: Duration) -> String {
    let micros = latency.as_secs_f64() * 1e6;
    match micros {
        ..10.0 => format!("{micros:.2} µs"),
        ..100.0 => format!("{micros:.1} µs"),
        ..1_000.0 => format!("{micros:.0} µs"),
        ..10_000.0 => format!("{:.2} ms", micros / 1e3),
        ..100_000.0 => format!("{:.1} ms", micros / 1e3),
        ..1_000_000.0 => format!("{:.0} ms", micros / 1e3),
        _ => format!("{:.2} s", micros / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_have_three_digits_and_a_unit() {
        let micros = [1, 42, 412, 1_234, 45_678, 456_789, 4_567_890];
        let shown = micros.map(|micros| show(Duration::from_micros(micros)));
        let wanted = ["1.00 µs", "42.0 µs", "412 µs", "1.23 ms", "45.7 ms", "457 ms", "4.57 s"];
        assert_eq!(shown, wanted);
    }
}
