//! Choice of the steps to a moment. Times are in seconds.

use super::*;
use crate::manifest::tests::{second, summary};

/// Returns a catalog of one series; backups and segments are `(after, until)`.
pub(crate) fn catalog(backups: &[(u64, u64)], segments: &[(u64, u64)]) -> BackupCatalog {
    let window = |&(after, until)| CommitWindow { after: second(after), until: second(until) };
    BackupCatalog {
        backups: backups.iter().map(|&(after, at)| summary(after, at)).collect(),
        segments: [("s".to_owned(), segments.iter().map(window).collect())].into(),
        ..BackupCatalog::default()
    }
}

fn steps(
    catalog: &BackupCatalog,
    name: Option<u64>,
    at: Option<u64>,
) -> Result<Vec<(u64, u64)>, BackupError> {
    let name = name.map(|at| backup_name(second(at)));
    let point = catalog.restore_point(name.as_deref(), at.map(second))?;
    let seconds = |ts: Timestamp| ts.physical_ms() / 1_000;
    Ok(point.steps.iter().map(|(_, it)| (seconds(it.after), seconds(it.until))).collect())
}

#[test]
fn a_moment_needs_the_last_backup_its_bases_and_the_log_after_it() {
    let log = [(10, 15), (15, 25), (25, 27), (25, 28), (26, 35), (35, 38)];
    let catalog = catalog(&[(0, 10), (10, 20), (0, 30)], &log);
    let steps = |name, at| steps(&catalog, name, at).unwrap();
    assert_eq!(steps(None, None), [(0, 30), (30, 35), (35, 38)]);
    assert_eq!(steps(Some(20), None), [(0, 10), (10, 20)]);
    assert_eq!(steps(None, Some(10)), [(0, 10)]);
    assert_eq!(steps(None, Some(29)), [(0, 10), (10, 20), (20, 25), (25, 28), (28, 29)]);
    assert_eq!(steps(Some(10), Some(21)), [(0, 10), (10, 15), (15, 21)]);
    let span = LogSpan { series: "s".into(), first: second(10), last: second(38) };
    assert_eq!(catalog.log_spans(), [span]);
}

#[test]
fn a_gap_in_the_log_is_never_skipped_or_taken_for_its_end() {
    let catalog = catalog(&[(0, 10)], &[(10, 15), (16, 20)]);
    let uncovered = |at| Err(BackupError::NotCovered { at: second(at), reached: second(15) });
    assert_eq!(steps(&catalog, None, Some(18)), uncovered(18));
    assert_eq!(steps(&catalog, None, None), uncovered(20));
    assert_eq!(steps(&catalog, None, Some(15)), Ok(vec![(0, 10), (10, 15)]));
    assert!(matches!(steps(&catalog, None, Some(9)), Err(BackupError::TooEarly { .. })));
}

#[test]
fn a_missing_or_damaged_backup_is_not_replaced_by_an_older_one() {
    let mut catalog = catalog(&[(0, 10), (20, 30)], &[]);
    assert!(matches!(steps(&catalog, None, None), Err(BackupError::MissingBase { .. })));
    let damage = BackupError::Damaged { file: String::new(), reason: "" };
    catalog.damaged.insert(backup_name(second(20)), damage.clone());
    catalog.backups.pop();
    assert_eq!(steps(&catalog, None, None), Err(damage));
    assert_eq!(steps(&catalog, Some(10), None), Ok(vec![(0, 10)]));
}
