//! `kiva ctl keyspace`: administration of keyspaces, for API version 2.

use clap::{Args, Subcommand};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table};
use serde_json::json;

/// Flags of `kiva ctl keyspace`.
#[derive(Debug, Args)]
pub(crate) struct KeyspaceArgs {
    #[command(subcommand)]
    command: KeyspaceCommand,
}

#[derive(Debug, Subcommand)]
enum KeyspaceCommand {
    /// Show all keyspaces
    List,
    /// Create a keyspace
    Add {
        /// Name, used by clients to connect
        name: String,
    },
}

/// Runs the command.
pub(crate) async fn run(
    args: &KeyspaceArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let scheduler = connection.connect_exactly(connection.options()).await?.scheduler();
    let found = match &args.command {
        KeyspaceCommand::List => scheduler.keyspaces().await?,
        KeyspaceCommand::Add { name } => vec![scheduler.add_keyspace(name).await?],
    };
    let mut table = Table::new(&["id", "name", "state"]);
    for keyspace in &found {
        let state = if keyspace.is_enabled { "enabled" } else { "disabled" };
        if out.is_json() {
            out.object(&json!({ "id": keyspace.id, "name": keyspace.name, "state": state }))?;
        } else {
            table.row([keyspace.id.to_string(), keyspace.name.clone(), state.to_owned()]);
        }
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}
