//! `kiva ctl region salvage`: gives up the keys that no replica can read.

use clap::Args;
use kiva_base::{KeyRange, RegionId};
use kiva_client::SchedulerClient;
use kiva_client::rpc::RegionInfo;
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::Encoding;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, counted};
use kiva_console::progress;
use kiva_server::salvage::RegionDamage;
use kiva_server::store_call::StoreCallError;
use serde_json::json;

use super::{Loss, confirm, describe, show};
use crate::ctl::region::parse_region;
use crate::ctl::store;

/// Flags of `kiva ctl region salvage`.
#[derive(Debug, Args)]
pub(crate) struct RegionSalvageArgs {
    /// Region id [default: all regions]
    #[arg(value_parser = parse_region)]
    region: Option<RegionId>,
    /// Only list the lost keys
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Give keys up although a replica that may have them does not answer
    #[arg(long, conflicts_with = "dry_run", requires = "region")]
    force: bool,
}

/// Runs the command.
pub(crate) async fn run(
    args: &RegionSalvageArgs,
    connection: &ConnectionArgs,
    encoding: Encoding,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    let regions = match args.region {
        Some(id) => vec![scheduler.region(id).await?.ok_or_else(|| {
            CliError::refused(format!("no region has the id {id}"))
                .with_hint("see `kiva ctl status`")
        })?],
        None => scheduler.regions(KeyRange::ALL, usize::MAX).await?,
    };
    let mut found = Vec::new();
    for region in regions {
        found.push((region.region.id, find(region, &scheduler, connection).await?));
    }
    let lost = Vec::from_iter(found.iter().flat_map(|(_, damage)| damage.lost()));
    show(&lost, encoding, out)?;
    out.flush()?;
    let mut deleted_values = 0;
    if !args.dry_run {
        if let Some(keys) = lost.iter().find(|it| it.is_replicated && !args.force) {
            let id = keys.region.id;
            let message = format!("another replica of region {id} may still have these keys");
            return Err(CliError::refused(message).with_hint(
                "start all its stores, and wait; if one is gone for good, \
                 name the region and add --force",
            ));
        }
        if !args.yes {
            let ranges = counted(lost.len() as u64, "range");
            confirm(&format!("give up {ranges}, and all versions whose values the leaders lack?"))?;
        }
        // Also those without lost keys: an earlier salvage may have been interrupted.
        let bar = progress::over_count(found.len() as u64, "regions");
        for (id, damage) in &found {
            deleted_values +=
                damage.give_up(&connection.dialer()?).await.map_err(|it| failure(*id, &it))?;
            bar.inc(1);
        }
        bar.finish_and_clear();
    }
    let given_up = if args.dry_run { 0 } else { lost.len() };
    let summary =
        json!({ "kind": "summary", "given_up": given_up, "deleted_values": deleted_values });
    out.answer(&summary, || match (given_up, deleted_values) {
        (0, 0) => {
            format!("{} known to be lost; nothing was changed", counted(lost.len() as u64, "range"))
        }
        _ => format!(
            "{}: restore these keys, and take a full backup",
            describe(Loss { ranges: given_up, ..Loss::default() }, deleted_values)
        ),
    })?;
    Ok(ExitStatus::Done)
}

async fn find(
    info: RegionInfo,
    scheduler: &SchedulerClient,
    connection: &ConnectionArgs,
) -> Result<RegionDamage, CliError> {
    let id = info.region.id;
    let leader = info
        .leader
        .ok_or_else(|| failure(id, &StoreCallError::Unanswered("it has no leader".into())))?;
    let store = store::find(scheduler, leader.store).await?.store;
    RegionDamage::find(&connection.dialer()?, store, info.region)
        .await
        .map_err(|it| failure(id, &it))
}

fn failure(region: RegionId, error: &StoreCallError) -> CliError {
    let message = format!("cannot salvage region {region}: {error}");
    match error {
        StoreCallError::Unanswered(_) => CliError::new(ExitStatus::Unreachable, message)
            .with_hint("see `kiva ctl status`, and repeat the command"),
        StoreCallError::Refused(_) => CliError::refused(message).with_hint("repeat the command"),
        StoreCallError::Unsupported => CliError::refused(message),
    }
}
