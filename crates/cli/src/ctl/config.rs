//! `kiva ctl config` and `kiva ctl scheduler`: dynamic configuration and background tasks of the
//! scheduler.

use clap::{Args, Subcommand};
use kiva_client::rpc::{ConfigChange, SettingInfo, TaskInfo};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, thousands};
use serde_json::json;

/// Flags of `kiva ctl config`.
#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Show all settings
    Show,
    /// Change a setting, permanently and for all members of the scheduler
    Set {
        /// Name of the setting
        name: String,
        /// New value
        value: String,
    },
}

/// Runs `kiva ctl config`.
pub(crate) async fn run_config(
    args: &ConfigArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    match &args.command {
        ConfigCommand::Show => show_settings(&scheduler.config().await?.settings, out),
        ConfigCommand::Set { name, value } => {
            let change = ConfigChange::Set { name: name.clone(), value: value.clone() };
            let mut settings = scheduler.change_config(change).await?.settings;
            super::status::warn_of_impossible_placement(connection).await;
            settings.retain(|setting| setting.name == *name);
            show_settings(&settings, out)
        }
    }
}

fn show_settings(settings: &[SettingInfo], out: &mut Output) -> Result<ExitStatus, CliError> {
    let mut table = Table::new(&["setting", "value", "default", "description"]);
    for setting in settings {
        let SettingInfo { name, value, initial, about } = setting;
        if out.is_json() {
            let about = json!({ "setting": name, "value": value, "initial": initial });
            out.object(&about)?;
            continue;
        }
        let shown = |value: &String| if value.is_empty() { "-".to_owned() } else { value.clone() };
        table.row([name.clone(), shown(value), shown(initial), about.clone()]);
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}

/// Flags of `kiva ctl scheduler`.
#[derive(Debug, Args)]
pub(crate) struct SchedulerTaskArgs {
    #[command(subcommand)]
    command: TaskCommand,
}

#[derive(Debug, Subcommand)]
enum TaskCommand {
    /// Show the background tasks, such as balancers and checkers
    List,
    /// Pause a task until it is resumed
    Pause {
        /// Name of the task
        task: String,
    },
    /// Resume a task
    Resume {
        /// Name of the task
        task: String,
    },
}

/// Runs `kiva ctl scheduler`.
pub(crate) async fn run_tasks(
    args: &SchedulerTaskArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    let change = |task: &String, is_paused| ConfigChange::Pause { task: task.clone(), is_paused };
    let config = match &args.command {
        TaskCommand::List => scheduler.config().await?,
        TaskCommand::Pause { task } => scheduler.change_config(change(task, true)).await?,
        TaskCommand::Resume { task } => scheduler.change_config(change(task, false)).await?,
    };
    let mut table = Table::new(&["task", "state", "running", "purpose"]);
    for TaskInfo { name, about, is_paused, running } in &config.tasks {
        let state = if *is_paused { "paused" } else { "on" };
        if out.is_json() {
            out.object(&json!({ "task": name, "state": state, "running": running }))?;
        } else {
            table.row([name.clone(), state.to_owned(), thousands(*running), about.clone()]);
        }
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}
