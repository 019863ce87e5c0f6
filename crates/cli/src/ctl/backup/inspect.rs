//! `kiva ctl backup list`, `show` and `verify`, which need no cluster.

use std::num::NonZeroUsize;

use indicatif::HumanBytes;
use kiva_backup::time::format_time;
use kiva_backup::{BackupError, BackupKind, BackupLocation, BackupSummary, DataSet};
use kiva_base::Timestamp;
use kiva_console::encoding::Encoding;
use kiva_console::exit::CliError;
use kiva_console::output::{Output, Table, counted, note, thousands};
use serde_json::{Value, json};

use super::report::StageBar;
use crate::exit;

/// Returns the JSON object of a backup.
pub(super) fn object(backup: &BackupSummary) -> Value {
    let mut object = json!(backup);
    object["name"] = backup.name().into();
    object["time"] = format_time(Timestamp(backup.timestamp)).into();
    object["base"] = backup.base().into();
    object
}

fn kind(backup: &BackupSummary) -> String {
    let kind = if backup.kind == BackupKind::Full { "full" } else { "incremental" };
    format!("{kind}{}", if backup.is_partial { ", some keys" } else { "" })
}

/// Describes a data set with its range.
pub(crate) fn describe(set: &DataSet) -> String {
    let bound = |word, key: &[u8]| match key {
        [] => String::new(),
        key => format!(" {word} \"{}\"", Encoding::Text.show(key)),
    };
    format!("{set}{}{}", bound("from", set.range.start()), bound("before", set.range.end()))
}

pub(super) async fn list(location: &BackupLocation, out: &mut Output) -> Result<(), CliError> {
    location.check_exists().map_err(exit::from_backup)?;
    let catalog = location.catalog().await.map_err(exit::from_backup)?;
    let spans = catalog.log_spans();
    if out.is_json() {
        for backup in &catalog.backups {
            out.object(&object(backup))?;
        }
        for span in &spans {
            out.object(&json!({
                "kind": "log",
                "series": span.series,
                "after": span.first.0,
                "timestamp": span.last.0,
                "time": format_time(span.last),
            }))?;
        }
    } else if catalog.backups.is_empty() {
        note(&BackupError::NoBackup(location.to_string()).to_string());
    } else {
        let mut table =
            Table::new(&["name", "kind", "records", "size", "encrypted", "cluster", "series"]);
        for backup in &catalog.backups {
            table.row([
                backup.name(),
                kind(backup),
                thousands(backup.records),
                HumanBytes(backup.size).to_string(),
                if backup.key_id.is_some() { "yes" } else { "no" }.to_owned(),
                backup.cluster_id.to_string(),
                backup.series.escape_debug().to_string(),
            ]);
        }
        out.table(&table)?;
        for span in &spans {
            let [first, last] = [span.first, span.last].map(format_time);
            out.line(&format!("log: any moment from {first} to {last}"))?;
        }
    }
    out.flush()?;
    for name in &catalog.incomplete {
        note(&format!("{name} is no backup: it is in progress, or was interrupted (see --resume)"));
    }
    catalog.damaged.values().for_each(|error| note(&error.to_string()));
    match catalog.damaged.len() {
        0 => Ok(()),
        count => Err(CliError::refused(format!("unreadable backups: {count}"))),
    }
}

pub(super) async fn show(
    location: &BackupLocation,
    name: Option<&str>,
    out: &mut Output,
) -> Result<(), CliError> {
    let catalog = location.catalog().await.map_err(exit::from_backup)?;
    let backup = catalog.find(name).map_err(exit::from_backup)?;
    let data = match location.manifest(&backup.name()).await {
        Err(BackupError::KeyRequired(_)) => None,
        manifest => Some(manifest.map_err(exit::from_backup)?.data),
    };
    if out.is_json() {
        let mut object = object(backup);
        object["data"] = json!(data);
        return Ok(out.object(&object)?);
    }
    let time = format_time(Timestamp(backup.timestamp));
    let raw = match backup.raw_timestamp {
        _ if !backup.has_unversioned_keys => String::new(),
        Some(raw) if raw == backup.timestamp => String::new(),
        Some(raw) => format!("; raw keys as of {}", format_time(Timestamp(raw))),
        None => "; raw keys as of the moments at which they were read".to_owned(),
    };
    let base = backup.base().map(|base| format!(", on {base}")).unwrap_or_default();
    let key = backup.key_id.as_ref().map(|id| format!("AES-256-GCM, key {}", id.escape_debug()));
    for (label, value) in [
        ("name", backup.name()),
        ("kind", kind(backup) + &base),
        ("as of", format!("{time}, timestamp {}{raw}", backup.timestamp)),
        ("cluster", format!("{}, API version {}", backup.cluster_id, backup.api_version)),
        ("written by", format!("Kiva {}", backup.kiva_version.escape_debug())),
        ("encryption", key.unwrap_or_else(|| "none".to_owned())),
        ("size", format!("{}, {}", counted(backup.records, "record"), HumanBytes(backup.size))),
    ] {
        out.line(&format!("{label:10}  {value}"))?;
    }
    let Some(data) = data else {
        out.flush()?;
        note("its contents are shown with --key-file");
        return Ok(());
    };
    let mut table = Table::new(&["data", "files", "records", "size"]);
    for data in &data {
        table.row([
            describe(&data.set),
            thousands(data.all_files().count() as u64),
            thousands(data.all_files().map(|file| file.records).sum()),
            HumanBytes(data.all_files().map(|file| file.size).sum()).to_string(),
        ]);
    }
    out.line("")?;
    Ok(out.table(&table)?)
}

pub(super) async fn verify(
    location: &BackupLocation,
    name: Option<&str>,
    concurrency: NonZeroUsize,
    out: &mut Output,
) -> Result<(), CliError> {
    let bar = StageBar::new();
    let report = location.verify(name, concurrency, &bar).await;
    bar.finish();
    let report = report.map_err(exit::from_backup)?;
    let problems: Vec<_> = report.problems.iter().map(ToString::to_string).collect();
    let (time, files, records) = (format_time(report.timestamp), report.files, report.records);
    if out.is_json() {
        out.object(&json!({
            "timestamp": report.timestamp.0,
            "time": time,
            "files": files,
            "records": records,
            "problems": problems,
        }))?;
    } else if problems.is_empty() {
        let files = counted(files, "file");
        let records = counted(records, "record");
        out.line(&format!("intact: {files} with {records}, as of {time}"))?;
    } else {
        problems.iter().try_for_each(|problem| out.line(problem))?;
    }
    match problems.len() {
        0 => Ok(()),
        count => Err(CliError::refused(format!("{time} cannot be restored; bad files: {count}"))
            .with_hint("create a full backup now, and verify the older ones by name")),
    }
}
