//! `kiva ctl store compact`: frees the space of dead data now.

use bytes::Bytes;
use clap::Args;
use indicatif::HumanBytes;
use kiva_base::StoreId;
use kiva_client::rpc::StoreInfo;
use kiva_client::{ApiVersion, SchedulerClient};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::EncodingArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;
use kiva_console::progress;
use kiva_console::range::refuse_empty;
use kiva_server::compaction::{CompactedPrefixes, compact_store};
use kiva_server::store_call::StoreCallError;
use serde_json::json;

use super::region::parse_store;
use super::store::find;

/// Flags of `kiva ctl store compact`.
#[derive(Debug, Args)]
#[command(after_help = "Stores free dead data by themselves; this does it now, one store at a \
time, while they serve. It rewrites the keys, and needs the space of a few tables. Old versions of \
transactional keys stay until garbage collection has passed them.

Examples:
  kiva ctl store compact
  kiva ctl store compact 1 --prefix logs/")]
pub(crate) struct CompactArgs {
    /// Store id [default: all stores]
    #[arg(value_parser = parse_store)]
    store: Option<StoreId>,
    /// Only raw and transactional keys with this prefix
    #[arg(long, value_name = "KEY")]
    prefix: Option<String>,
    #[command(flatten)]
    encoding: EncodingArgs,
}

/// Runs the command.
pub(crate) async fn run(
    args: &CompactArgs,
    scheduler: &SchedulerClient,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    refuse_empty("prefix", &args.prefix, args.encoding.get())?;
    let prefixes = match &args.prefix {
        Some(prefix) => {
            let prefix = args.encoding.get().parse(prefix).map_err(CliError::usage)?;
            in_keyspace(prefix, scheduler, &connection.keyspace).await?
        }
        None => CompactedPrefixes::default(),
    };
    let stores = match args.store {
        Some(store) => vec![find(scheduler, store).await?.store],
        None => scheduler.stores().await?,
    };
    for store in &stores {
        compact(store, &prefixes, connection, out).await?;
    }
    Ok(ExitStatus::Done)
}

/// Returns the prefixes that the stores know: in API version 2, those within a keyspace.
async fn in_keyspace(
    prefix: Bytes,
    scheduler: &SchedulerClient,
    name: &str,
) -> Result<CompactedPrefixes, CliError> {
    if scheduler.api_version().await? != ApiVersion::V2 {
        return Ok(CompactedPrefixes { raw: prefix.clone(), txn: prefix });
    }
    let keyspace = scheduler.keyspaces().await?.into_iter().find(|it| it.name == name);
    let keyspace = keyspace.ok_or_else(|| {
        CliError::refused(format!("no keyspace has the name {name:?}"))
            .with_hint("see `kiva ctl keyspace list`")
    })?;
    let with_mode = |mode: &[u8]| [mode, &keyspace.id.to_be_bytes()[1..], &prefix].concat().into();
    Ok(CompactedPrefixes { raw: with_mode(b"r"), txn: with_mode(b"x") })
}

async fn compact(
    store: &StoreInfo,
    prefixes: &CompactedPrefixes,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let id = store.id;
    let bar = progress::over_bytes(Some(0)).with_message(format!("store {id}"));
    let mut total = 0;
    let on_step = |remaining| {
        total = u64::max(total, remaining);
        bar.set_length(total);
        bar.set_position(total - remaining);
    };
    let compacted = compact_store(&connection.dialer()?, store, prefixes, on_step).await;
    bar.finish_and_clear();
    let sizes = compacted.map_err(|error| {
        let message = format!("cannot compact store {id}: {error}");
        match error {
            StoreCallError::Unanswered(_) => CliError::new(ExitStatus::Unreachable, message)
                .with_hint("start it, or name the other stores one by one"),
            StoreCallError::Unsupported | StoreCallError::Refused(_) => CliError::refused(message),
        }
    })?;
    let object =
        json!({ "store": id.get(), "bytes_before": sizes.before, "bytes_after": sizes.after });
    Ok(out.answer(&object, || {
        format!("store {id}: {} before, {} now", HumanBytes(sizes.before), HumanBytes(sizes.after))
    })?)
}
