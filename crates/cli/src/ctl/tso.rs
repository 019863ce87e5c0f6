//! `kiva ctl tso`: timestamps from the timestamp oracle.

use clap::Args;
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table};
use serde_json::json;

use super::scan::parse_limit;

/// Flags of `kiva ctl tso`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  kiva ctl tso
  kiva ctl tso --count 3 --json")]
pub(crate) struct TsoArgs {
    /// Number of timestamps, fetched one after another
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = parse_limit)]
    count: usize,
}

/// Runs the command.
pub(crate) async fn run(
    args: &TsoArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let client = connection.connect(connection.options()).await?;
    let mut table = Table::new(&["timestamp", "unix ms", "logical"]);
    for _ in 0..args.count {
        let ts = client.timestamp().await?;
        let physical_ms = ts.physical_ms();
        let logical = ts.logical();
        if out.is_json() {
            out.object(&json!({
                "timestamp": ts.0,
                "physical_ms": physical_ms,
                "logical": logical,
            }))?;
        } else {
            table.row([ts.0, physical_ms, logical].map(|number| number.to_string()));
        }
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}
