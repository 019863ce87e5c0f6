//! `kiva ctl recover stores`: shows the plan, asks, rebuilds the regions, and settles transactions.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use indicatif::HumanDuration;
use kiva_backup::time::format_time;
use kiva_base::{PeerId, StoreId, Timestamp};
use kiva_client::{ApiVersion, Client, SettledTxn};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::{Encoding, EncodingArgs, show_hex};
use kiva_console::exit::CliError;
use kiva_console::output::{Output, Table, note};
use kiva_console::progress;
use kiva_server::recovery::{PlannedRange, PlannedStep, StoreRecoveryError, Survey};
use serde_json::json;

use super::Consent;
use crate::ctl::region::{bound, parse_store};
use crate::exit;

/// Flags of `kiva ctl recover stores`.
#[derive(Debug, Args)]
#[command(
    after_help = "Needs the scheduler and all surviving stores. Regions with a majority are \
not touched. After an interruption, run the same command again."
)]
pub(super) struct RecoverStoresArgs {
    /// Stores that are lost for good; they can never start again, even with their data
    #[arg(long, value_name = "ID,…", value_delimiter = ',', value_parser = parse_store)]
    lost: Vec<StoreId>,
    #[command(flatten)]
    encoding: EncodingArgs,
}

/// Runs the command.
pub(super) async fn run(
    args: &RecoverStoresArgs,
    consent: &Consent,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let client = connection.connect(connection.options()).await?;
    // Transactions are settled in all keyspaces, so the flag for the API version is not needed.
    let api_version = client.scheduler().api_version().await?;
    let options = kiva_client::Options { api_version, ..connection.options() };
    let client = connection.connect_exactly(options).await?;
    let recovery =
        kiva_server::recovery::connect(client.clone(), connection.dialer()?, connection.timeout);
    let recovery = recovery.await.map_err(exit::from_store_recovery)?;
    let lost = BTreeSet::from_iter(args.lost.iter().copied());
    let spinner = progress::counting().with_message("asking the stores for their replicas");
    let survey = recovery.survey(&lost).await;
    spinner.finish_and_clear();
    let survey = survey.map_err(exit::from_store_recovery)?;
    let encoding = args.encoding.get();
    let behind = peers_behind(&client, &survey).await?;
    show_plan(&survey, &behind, client.timestamp().await?, encoding, out)?;
    if survey.has_unknown_keys {
        note(
            "the scheduler has never heard of some keys. If it was recovered, first start every \
             store that still has its disk: its regions would later replace the empty ones",
        );
    }
    let is_idle = survey.plan.steps.is_empty() && lost.is_empty();
    if is_idle || !consent.ask("give up the lost stores, and recover?", out)? {
        return Ok(());
    }

    let again =
        |error| exit::from_store_recovery(error).with_hint("run the same command again to go on");
    let bar = progress::over_count(survey.plan.steps.len() as u64, "replicas");
    recovery.fence(&survey).await.map_err(again)?;
    for step in &survey.plan.steps {
        recovery.run(&survey, step).await.map_err(again)?;
        bar.inc(1);
    }
    bar.finish_and_clear();
    if !recovery.survey(&lost).await.map_err(again)?.plan.steps.is_empty() {
        return Err(again(StoreRecoveryError::Changing));
    }
    if api_version != ApiVersion::V1Ttl {
        settle(&client, encoding, out).await?;
    }
    out.answer(&json!({ "kind": "recovered" }), || {
        "recovered: the scheduler adds replicas as far as there are stores. Check the data of \
         the ranges above, and take a full backup: incremental ones and the log need it."
            .into()
    })?;
    Ok(())
}

/// Returns the peers that were down or far behind in the last reports of the planned regions.
async fn peers_behind(client: &Client, survey: &Survey) -> Result<BTreeSet<PeerId>, CliError> {
    let mut behind = BTreeSet::new();
    for source in survey.plan.steps.iter().filter_map(|step| step.source.as_ref()) {
        if let Some(report) = client.scheduler().describe_region(source.record.region.id).await? {
            behind.extend(report.down.iter().map(|(peer, _)| peer.id));
            behind.extend(report.pending.iter().map(|peer| peer.id));
        }
    }
    Ok(behind)
}

fn show_plan(
    survey: &Survey,
    behind: &BTreeSet<PeerId>,
    now: Timestamp,
    encoding: Encoding,
    out: &mut Output,
) -> Result<(), CliError> {
    let lost = Vec::from_iter(survey.lost.iter().map(|store| store.get()));
    let survivors = Vec::from_iter(survey.survivors.keys().map(|store| store.get()));
    out.answer(&json!({ "kind": "stores", "lost": lost, "surviving": survivors }), || {
        format!("lost stores: {}; surviving stores: {}", list(&lost), list(&survivors))
    })?;
    let steps = survey.plan.steps.iter();
    let mut ranges: Vec<_> =
        steps.flat_map(|step| step.ranges.iter().map(move |range| (step, range))).collect();
    ranges.sort_by_key(|(_, planned)| planned.range.start());
    let mut table =
        Table::new(&["START", "END", "FROM REGION", "ON STORE", "COMPLETE UP TO", "MISSING"]);
    for &(step, planned) in &ranges {
        let region = step.source.as_ref().map(|source| source.record.region.id.get());
        let start = bound(planned.range.start(), "-∞", encoding);
        let end = bound(planned.range.end(), "+∞", encoding);
        let was_behind = step.source.as_ref().is_some_and(|it| behind.contains(&it.peer.id));
        if out.is_json() {
            out.object(&json!({
                "kind": "range",
                "start_hex": show_hex(planned.range.start()),
                "end_hex": show_hex(planned.range.end()),
                "from_region": region,
                "store": step.store.get(),
                "is_outdated": planned.is_outdated,
                "was_behind": was_behind,
                "is_older_copy": step.source.as_ref().is_some_and(|source| !source.can_vote),
                "has_lost_entries": step.source.as_ref().is_some_and(|it| it.has_lost_entries),
                "has_lost_keys": step.source.as_ref().is_some_and(|it| it.has_lost_keys),
                "safe_ts": step.source.as_ref().map(|source| source.safe_ts.0),
            }))?;
        }
        let region = region.map_or("-".into(), |region| region.to_string());
        let complete = complete_ts(step).map_or("unknown".into(), format_time);
        let mut missing = missing(step, planned, behind).to_owned();
        if step.source.as_ref().is_some_and(|it| it.has_lost_keys) {
            missing.push_str("; and keys in damaged files, which cannot be read");
        }
        table.row([start, end, region, step.store.to_string(), complete, missing]);
    }
    if out.is_json() {
        return Ok(());
    }
    if ranges.is_empty() {
        return Ok(out.line("every key has a region with a majority")?);
    }
    out.table(&table)?;
    // `None` is the least: one range of unknown age leaves that of the whole unknown.
    let oldest = ranges.iter().map(|(step, _)| complete_ts(step)).min().flatten();
    out.line(&match oldest {
        Some(ts) => {
            let age = Duration::from_millis(now.physical_ms().saturating_sub(ts.physical_ms()));
            format!("Writes since {} ({} ago) may be lost.", format_time(ts), HumanDuration(age))
        }
        None => "Writes of ANY AGE may be lost.".to_owned(),
    })?;
    out.line(
        "A backup or its log may be newer: compare with `kiva ctl backup list LOCATION`, and if \
         so, restore it into a new cluster instead.",
    )?;
    out.line(
        "A transaction that wrote both to these ranges and to others may survive in part, and so \
         may indexes of SQL tables.",
    )?;
    Ok(())
}

/// Returns the timestamp up to which the source of a step has all writes, if one is known.
fn complete_ts(step: &PlannedStep) -> Option<Timestamp> {
    step.source.as_ref().map(|source| source.safe_ts).filter(|ts| !ts.is_zero())
}

/// Describes what a range may lack.
fn missing(step: &PlannedStep, planned: &PlannedRange, behind: &BTreeSet<PeerId>) -> &'static str {
    let Some(source) = &step.source else { return "ALL DATA: no replica is left" };
    if !source.can_vote {
        "the directory is an older copy: all writes since the copy"
    } else if source.has_lost_entries {
        "an entry of its log cannot be read: that write and all later ones"
    } else if planned.is_outdated {
        "the replica is outdated: all writes that it has missed"
    } else if behind.contains(&source.peer.id) {
        "the replica was down or behind: all writes that it has missed"
    } else {
        "later writes that only lost stores had"
    }
}

/// Resolves the locks of transactions that the loss has interrupted, and lists the outcomes.
async fn settle(client: &Client, encoding: Encoding, out: &mut Output) -> Result<(), CliError> {
    let now = client.timestamp().await?;
    let settled = client.settle_transactions(now).await.map_err(|error| {
        CliError::from(error)
            .with_context("the regions are rebuilt, but their locks were not resolved")
            .with_hint("stores and clients resolve them in time; check `kiva ctl status`")
    })?;
    let committed = settled.iter().filter(|txn| txn.commit_ts.is_some()).count();
    let rolled_back = settled.len() - committed;
    let counts = json!({ "kind": "settled", "committed": committed, "rolled_back": rolled_back });
    out.answer(&counts, || {
        format!("unfinished transactions: {committed} committed, {rolled_back} rolled back")
    })?;
    for SettledTxn { start_ts, primary, .. } in settled.iter().filter(|it| it.commit_ts.is_none()) {
        let primary = encoding.show(primary.as_bytes());
        let object = json!({ "kind": "rolled_back", "start_ts": start_ts.0, "primary": primary });
        out.answer(&object, || format!("  rolled back: {start_ts}, primary key {primary}"))?;
    }
    if rolled_back > 0 {
        note("one whose primary key is in a recovered range may have been reported as committed");
    }
    Ok(())
}

fn list(ids: &[u64]) -> String {
    if ids.is_empty() {
        return "none".into();
    }
    Vec::from_iter(ids.iter().map(u64::to_string)).join(",")
}
