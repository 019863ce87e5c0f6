//! `kiva ctl member`: administration of the scheduler's members.

use clap::{Args, Subcommand};
use kiva_client::rpc::{MemberDetail, StopTarget};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table};
use serde_json::json;

use super::drain;

/// Flags of `kiva ctl member`.
#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    #[command(subcommand)]
    command: MemberCommand,
}

#[derive(Debug, Subcommand)]
enum MemberCommand {
    /// Show all members with role and state
    List,
    /// Register a new member, which is then started with --join and the same name
    Add {
        /// Name of the member
        name: String,
        /// Address for other members
        #[arg(value_name = "PEERADDR")]
        peer_address: String,
    },
    /// Get a permit to stop a member, and wait until it does not lead
    Drain {
        /// Name of the member
        name: String,
        #[command(flatten)]
        drain: drain::DrainArgs,
    },
    /// Remove a member permanently
    Remove {
        /// Id of the member
        id: u64,
    },
}

/// Runs the command.
pub(crate) async fn run(
    args: &MemberArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    match &args.command {
        MemberCommand::List => {}
        MemberCommand::Add { name, peer_address } => {
            scheduler.add_member(name, peer_address).await?;
        }
        MemberCommand::Drain { name, drain } => {
            let target = StopTarget::MemberNamed(name.clone());
            return drain::run(target, drain, &scheduler, connection, out).await;
        }
        MemberCommand::Remove { id } => {
            if !scheduler.list_members().await?.iter().any(|member| member.id == *id) {
                return Err(CliError::refused(format!("no member has the id {id}"))
                    .with_hint("see `kiva ctl member list`"));
            }
            scheduler.remove_member(*id).await?;
        }
    }
    show(&scheduler.list_members().await?, out)?;
    Ok(ExitStatus::Done)
}

fn show(members: &[MemberDetail], out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["id", "name", "role", "state", "client address", "peer address"]);
    for member in members {
        let role = match member {
            MemberDetail { is_leader: true, .. } => "leader",
            MemberDetail { is_voter: true, .. } => "follower",
            _ => "learner",
        };
        let state = match member {
            MemberDetail { is_heard: true, .. } => "up",
            _ if member.client_address.is_empty() => "announced",
            _ => "down",
        };
        if out.is_json() {
            out.object(&json!({
                "id": member.id,
                "name": member.name,
                "role": role,
                "state": state,
                "client_address": member.client_address,
                "peer_address": member.peer_address,
            }))?;
        } else {
            table.row([
                member.id.to_string(),
                member.name.clone(),
                role.to_owned(),
                state.to_owned(),
                member.client_address.clone(),
                member.peer_address.clone(),
            ]);
        }
    }
    out.table(&table)?;
    Ok(())
}
