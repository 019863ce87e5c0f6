//! Answers of TiDB's built-in store that Kiva does not copy, each with the reason.

use kiva_coprocessor::tipb::{DagRequest, Expr, ExprType, SelectResponse, SqlError};
use prost::Message;

/// Returns true for an error that says nothing about the right answer.
pub(crate) fn is_no_reference(reference: &SelectResponse) -> bool {
    reference.error.as_ref().is_some_and(|error| match error.code {
        // The store lacks the function.
        1305 => true,
        // A sum of decimals needs more than 81 digits. MySQL and Kiva drop some of the fraction.
        1265 => error.msg.contains("'%s'"),
        _ => false,
    })
}

/// Returns true for the overflow of zero minus the smallest integer, which TiDB overlooks.
pub(crate) fn is_overlooked(error: &str) -> bool {
    error.ends_with("'(0 - -9223372036854775808)'")
}

/// Returns true if a row differs from the reference's only where that is provably inexact: it cuts
/// the fraction of a partial sum without rounding, and Go's logarithm of a subnormal number is
/// that of the smallest normal one.
pub(crate) fn is_more_exact(plan: &DagRequest, row: &str, reference: &str) -> bool {
    let has_sums = plan.executors.iter().any(|it| it.aggregation.is_some());
    let is_subnormal_logarithm = |cell: &str| {
        cell.parse().is_ok_and(|it: f64| (-745.0..f64::MIN_POSITIVE.ln()).contains(&it))
    };
    row.split(" | ").zip(reference.split(" | ")).all(|(ours, theirs)| {
        let is_cut = theirs.split_once('.').is_some_and(|it| it.1.len() >= 4)
            && ours.strip_prefix(theirs).is_some_and(|it| it.bytes().all(|it| it.is_ascii_digit()));
        ours == theirs
            || has_sums && is_cut
            || is_subnormal_logarithm(ours) && is_subnormal_logarithm(theirs)
    })
}

/// Returns false if the reference runs functions on whole columns, as it does for filters and sort
/// keys. Then it formats its warnings from buffers that it has reused.
pub(crate) fn has_sound_warnings(plan: &DagRequest) -> bool {
    plan.executors.iter().all(|it| it.selection.is_none() && it.top_n.is_none())
}

/// Returns true if a function has another one as a later argument. Row by row, the reference skips
/// that after a `NULL`, or after a match of `IN`. On whole columns it does not, and nor does Kiva,
/// which may so raise one more warning or an error.
pub(crate) fn may_skip_an_argument(plan: &DagRequest) -> bool {
    fn may_skip(expr: &Expr) -> bool {
        let arguments = expr.children.iter().map(|it| Expr::decode(it.clone()).unwrap());
        arguments
            .enumerate()
            .any(|(at, it)| at > 0 && it.tp == ExprType::ScalarFunc as i32 || may_skip(&it))
    }
    plan.executors.iter().any(|step| {
        let aggregates = step.aggregation.iter().flat_map(|it| &it.agg_func);
        step.projection.iter().flat_map(|it| &it.exprs).chain(aggregates).any(may_skip)
    })
}

/// Formats an error or a warning, without a value that the reference fails to name.
pub(crate) fn comparable(message: &SqlError, reference: &SelectResponse) -> String {
    // TiDB formats the warning about the fraction of an interval with one argument too few.
    let broken = message.msg.strip_suffix(" value: '%!s(MISSING)'");
    if let Some(amount) = broken.and_then(|it| it.strip_prefix("Truncated incorrect ")) {
        return format!("{} Truncated incorrect INTEGER value: '{amount}'", message.code);
    }
    // The store has no code for an error that TiDB itself reports as 1105.
    if message.code == 1 {
        return format!("1105 {}", message.msg);
    }
    let of_reference = reference.error.iter().chain(&reference.warnings);
    let mut starts = of_reference.filter(|it| it.code == message.code).filter_map(before_no_value);
    match starts.find(|start| message.msg.starts_with(start)) {
        Some(start) => format!("{} {start}…", message.code),
        None => format!("{} {}", message.code, message.msg),
    }
}

/// Returns the start of a message that goes on with an expression, in which every column is
/// `Column#0`, or with an unfilled placeholder. Kiva names the values there.
fn before_no_value(message: &SqlError) -> Option<&str> {
    if message.msg.starts_with("%s") {
        return Some("");
    }
    let (start, quoted) = message.msg.split_once('\'')?;
    (quoted.contains("Column#") || quoted.contains("sig_")).then_some(start)
}
