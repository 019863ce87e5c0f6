//! `kiva ctl recover member` and `scheduler`, which work on directories.

use std::path::PathBuf;

use clap::Args;
use kiva_backup::time::format_time;
use kiva_console::exit::CliError;
use kiva_console::output::{Output, printable};
use kiva_console::progress;
use kiva_server::recovery::{GroupState, LastMember, SurvivingStore};
use serde_json::json;

use super::Consent;
use crate::exit;

const LOST_ENTRIES: &str = ". The log is damaged: ALL LATER WRITES ARE LOST, even if acknowledged";
const DAMAGED_STORE: &str = ". ITS LOG IS DAMAGED, and may have had later commits and regions: \
take another store if there is one";

/// Flags of `kiva ctl recover member`.
#[derive(Debug, Args)]
#[command(after_help = "Stop all members first. If several are left, compare their last entries \
with --dry-run, and recover the one with the highest term, and then the highest index. For \
`kiva etcd` those of etcd's API count, otherwise those of the scheduler.")]
pub(super) struct RecoverMemberArgs {
    /// Data directory of the surviving member
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

/// Flags of `kiva ctl recover scheduler`.
#[derive(Debug, Args)]
#[command(after_help = "Stop all stores first. The new directory can be moved to another machine.")]
pub(super) struct RecoverSchedulerArgs {
    /// Data directory of any store of the cluster
    #[arg(long, value_name = "DIR")]
    from_store: PathBuf,
    /// Data directory to create for the new scheduler
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Number of replicas of a region [default: 3, or more if a region of the store has more]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    replicas: Option<u32>,
    /// Raft tick, if the cluster was created with another one than the default
    #[arg(long, value_name = "MS", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    tick_ms: u32,
}

/// Runs `kiva ctl recover member`.
pub(super) fn run_member(
    args: &RecoverMemberArgs,
    consent: &Consent,
    out: &mut Output,
) -> Result<(), CliError> {
    let member = LastMember::open(&args.data_dir).map_err(exit::from_scheduler_recovery)?;
    member.check_others_are_down().map_err(exit::from_scheduler_recovery)?;
    let id = member.ident.store;
    let others = member.members.iter().filter(|other| other.id != id);
    let others = Vec::from_iter(others.map(|other| printable(&other.name)));
    let (own, etcd) = member.last;
    let object = |GroupState { last, has_lost_entries }| {
        let index = last.index.0;
        json!({ "term": last.term.0, "index": index, "has_lost_entries": has_lost_entries })
    };
    let text = |GroupState { last, has_lost_entries }| {
        let loss = if has_lost_entries { LOST_ENTRIES } else { "" };
        format!("term {}, index {}{loss}", last.term.0, last.index.0)
    };
    // The time is that of the scheduler's entries.
    let complete_ts =
        Some(member.complete_ts).filter(|_| !etcd.is_some_and(|it| it.has_lost_entries));
    let plan = json!({
        "kind": "plan",
        "cluster": member.ident.cluster.get(),
        "member": id.get(),
        "removed": others,
        "scheduler": object(own),
        "etcd": etcd.map(object),
        "safe_ts": complete_ts.map_or(0, |ts| ts.0),
    });
    out.answer(&plan, || {
        format!(
            "member {id} of cluster {}\n\
             last entry of the scheduler: {}\n\
             last entry of etcd's API: {}\n\
             last known to be up to date: {}\n\
             members to remove for good: {}\n\
             Changes that only they had since then are lost: stores, users, settings, GC barriers \
             and keys of etcd's API. Clients of that API may see a revision again, so restart \
             them. Incremental backups and the log need a new full backup.\n\
             Add lost keyspaces again in their old order, before any new one: that would get the \
             id of a lost one, with its keys and grants.\n\
             A backup or a snapshot may have newer ones: compare with `kiva ctl backup list \
             LOCATION`, or `etcdutl snapshot status`.",
            member.ident.cluster,
            text(own),
            etcd.map_or("none, so it starts empty".into(), text),
            complete_ts.map_or("unknown".into(), format_time),
            if others.is_empty() { "none".into() } else { others.join(", ") },
        )
    })?;
    if !consent.ask("continue with this member alone?", out)? {
        return Ok(());
    }
    member.recover().map_err(exit::from_scheduler_recovery)?;
    out.answer(&json!({ "kind": "recovered" }), || {
        "recovered: start this member as before, and add others with empty directories. Never \
         start the removed members with their old ones."
            .into()
    })?;
    Ok(())
}

/// Runs `kiva ctl recover scheduler`.
pub(super) fn run_scheduler(
    args: &RecoverSchedulerArgs,
    consent: &Consent,
    out: &mut Output,
) -> Result<(), CliError> {
    let spinner = progress::counting().with_message("looking for the latest commit");
    let read = SurvivingStore::read(&args.from_store);
    spinner.finish_and_clear();
    let mut store = read.map_err(exit::from_scheduler_recovery)?;
    store.replicas = args.replicas.unwrap_or(store.replicas);
    let ident = store.ident;
    let replicas = store.replicas;
    let latest = Some(store.latest_ts()).filter(|ts| !ts.is_zero());
    let plan = json!({
        "kind": "plan",
        "cluster": ident.cluster.get(),
        "api_version": ident.api.to_string(),
        "replicas": replicas,
        "latest_ts": latest.map(|ts| ts.0),
        "has_lost_entries": store.has_lost_entries,
    });
    out.answer(&plan, || {
        format!(
            "new scheduler for cluster {}, API version {}, {replicas} replica(s) per region\n\
             this store is known to have run until: {}{}\n\
             If it has stopped long before the others, take another one: timestamps and ids must \
             continue after those of all stores.\n\
             The stores keep all their keys. Lost with the old scheduler are:\n\
             - users and roles: every client with access to the cluster can read all keys\n\
             - settings, placement rules, resource groups and the keys of etcd's API\n\
             - names of keyspaces: create them again in their old order, to get the same ids\n\
             - the list of removed stores and of older copies: never start these again\n\
             - GC barriers: garbage collection is off until you set gc-life-ms\n\
             - the record of imports and range deletions: incremental backups and the log need a \
             new full backup\n\
             A backup has the users, settings, rules, keyspaces and etcd's keys, for a restore \
             into a new cluster: see `kiva ctl backup list LOCATION`.",
            ident.cluster,
            ident.api,
            latest.map_or("unknown, because it has no transactions".into(), format_time),
            if store.has_lost_entries { DAMAGED_STORE } else { "" },
        )
    })?;
    if !consent.ask("are all members of the old scheduler lost for good?", out)? {
        return Ok(());
    }
    store.create_scheduler(&args.data_dir, args.tick_ms).map_err(exit::from_scheduler_recovery)?;
    out.answer(&json!({ "kind": "recovered" }), || {
        format!(
            "created: start `kiva scheduler --name NAME --data-dir {}`, then all stores",
            args.data_dir.display()
        )
    })?;
    Ok(())
}
