//! Backup and restore by the stores, against the same through the command.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result};
use kiva_launcher::ProcessCluster;

use super::super::sample::size_on_disk;
use super::super::table::Table;
use super::BackupCheck;

pub(super) fn compare(check: &BackupCheck<'_>, source: ProcessCluster) -> Result<()> {
    let table =
        Table::start(&["operation", "via", "seconds", "command's I/O per byte of the files"]);
    let run = |cluster: &ProcessCluster, operation: &[&str], via: &str| {
        let location = format!("{}/{via}", check.location);
        let before = io_bytes()?;
        let began = Instant::now();
        cluster.ctl(&[operation, &[&location, "--rate-limit", "0", "--via", via]].concat())?;
        let seconds = format!("{:.1}", began.elapsed().as_secs_f64());
        let share = (io_bytes()? - before) / size_on_disk(location.as_ref());
        table.row(&[operation[0].to_owned(), via.to_owned(), seconds, format!("{share:.4}")]);
        anyhow::Ok(())
    };
    for via in ["command", "stores"] {
        run(&source, &["backup", "create"], via)?;
    }
    drop(source);
    for via in ["command", "stores", "stores", "command"] {
        run(&check.start_cluster(check.plan.stores[1])?, &["restore"], via)?;
    }
    Ok(())
}

/// Returns the bytes that this process and its ended children have read and written.
fn io_bytes() -> Result<f64> {
    let counters = fs::read_to_string("/proc/self/io")?;
    let counter = |name| counters.lines().find_map(|it| it.strip_prefix(name)?.parse::<f64>().ok());
    Ok(counter("rchar: ").context("no rchar")? + counter("wchar: ").context("no wchar")?)
}
