//! Exit statuses and hints for the errors of individual commands.
//!
//! These are functions, because `From` cannot be implemented between the types of two other crates.

use kiva_backup::BackupError;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_net::IssueError;
use kiva_node::{ClusterOpenError, OwnedSetting};
use kiva_server::config::ServerConfigError;
use kiva_server::inspect::InspectError;
use kiva_server::recovery::{SchedulerRecoveryError, StoreRecoveryError};
use kiva_server_scheduler::scheduler::SchedulerStartError;
use kiva_server_store::scheduler_client::SchedulerClientError;
use kiva_server_store::store::StoreStartError;

pub(crate) fn from_certificate(error: IssueError) -> CliError {
    match error {
        IssueError::Host(_) => CliError::usage(error),
        _ => CliError::refused(error),
    }
}

pub(crate) fn from_inspection(error: InspectError) -> CliError {
    let advice = match &error {
        InspectError::NoStore { .. } => {
            "set --data-dir to that of `kiva store`; of a playground, use DIR/store-0"
        }
        InspectError::InUse { .. } => {
            "stop the store first; for a running one use `kiva ctl region show` and \
             `kiva ctl store show`"
        }
        _ => return CliError::refused(error),
    };
    match error {
        InspectError::NoStore { .. } => CliError::usage(error).with_hint(advice),
        error => CliError::refused(error).with_hint(advice),
    }
}

pub(crate) fn from_store_recovery(error: StoreRecoveryError) -> CliError {
    match error {
        StoreRecoveryError::Scheduler(error) => error.into(),
        StoreRecoveryError::Silent(ref stores) => {
            let ids = Vec::from_iter(stores.keys().map(|store| store.get().to_string())).join(",");
            CliError::new(ExitStatus::Unreachable, &error).with_hint(format!(
                "start every store that still has its disk; add the others to --lost ({ids})"
            ))
        }
        error => CliError::refused(error),
    }
}

pub(crate) fn from_scheduler_recovery(error: SchedulerRecoveryError) -> CliError {
    CliError::refused(error)
}

pub(crate) fn from_config(error: ServerConfigError) -> CliError {
    CliError::usage(error)
}

pub(crate) fn from_scheduler_start(error: SchedulerStartError) -> CliError {
    match error {
        SchedulerStartError::Config(error) => from_config(error),
        error => CliError::refused(error),
    }
}

pub(crate) fn from_store_start(error: StoreStartError) -> CliError {
    match error {
        StoreStartError::Config(error) => from_config(error),
        StoreStartError::Scheduler(
            SchedulerClientError::Unreachable { .. } | SchedulerClientError::Unanswered { .. },
        ) => CliError::new(ExitStatus::Unreachable, error),
        error if error.is_damage() => CliError::refused(error).with_hint(
            "if the directory is a copy, copy it again; otherwise see `kiva ctl data salvage`",
        ),
        error => CliError::refused(error),
    }
}

pub(crate) fn from_owned_setting(OwnedSetting(field): OwnedSetting) -> CliError {
    CliError::usage(format!("the playground sets `{field}` itself; remove it from the file"))
}

pub(crate) fn from_cluster_open(error: ClusterOpenError) -> CliError {
    match error {
        ClusterOpenError::Setting(error) => from_owned_setting(error),
        ClusterOpenError::Scheduler(error) => from_scheduler_start(error),
        ClusterOpenError::Store(error) => from_store_start(error),
        ClusterOpenError::MissingStores { found, .. } => CliError::refused(error)
            .with_hint(format!("use --stores {found}, or another --data-dir")),
        error => CliError::refused(error),
    }
}

pub(crate) fn from_backup(error: BackupError) -> CliError {
    let status = match &error {
        BackupError::InvalidLocation(_) => ExitStatus::Usage,
        BackupError::Unavailable(_) | BackupError::SnapshotLost(_) => ExitStatus::Unreachable,
        BackupError::Interrupted(_) => ExitStatus::Unknown,
        _ => ExitStatus::Refused,
    };
    CliError { hint: backup_hint(&error), ..CliError::new(status, &error) }
}

fn backup_hint(error: &BackupError) -> Option<String> {
    let text = match error {
        BackupError::KeyRequired(_) => "give its key with --key-file",
        BackupError::NotEncrypted(_) => "leave out --key-file to use it anyway",
        BackupError::UnknownBackup(_)
        | BackupError::TooEarly { .. }
        | BackupError::NotCovered { .. }
        | BackupError::MissingBase { .. } => {
            "`kiva ctl backup list` shows the backups, and the moments that the log covers"
        }
        BackupError::SnapshotLost(_) => {
            "`kiva ctl status` shows why stores restart; --no-raw-snapshot does without them"
        }
        BackupError::StoreUnfit(_) => "without --via stores, the command does that work itself",
        BackupError::SeveralSeries(_) => {
            "choose one with --series; better give each its own location"
        }
        BackupError::LocationGone(_) => {
            "mount it again and repeat the command, or create a full backup"
        }
        BackupError::IsBaseOfLog(_) => {
            "create another backup first, or remove both with --with-log"
        }
        BackupError::JournalGap(_) => {
            "create a full backup, and keep the earlier ones: they may have keys that a recovery \
             has lost"
        }
        BackupError::NoBackup(_) => "check the location, or run `kiva ctl backup create` first",
        BackupError::OtherApiVersion { backup, .. } => {
            return Some(format!("create a cluster with --api-version {backup}"));
        }
        BackupError::NotEmpty { .. } => {
            "nothing was written; restore into an empty cluster, select an empty range with \
             --prefix, or add --to-prefix or --to-keyspace"
        }
        BackupError::Unfinished(_) => {
            "run that restore again to complete it, or give it up with `kiva ctl restore --abandon`"
        }
        BackupError::Interrupted(cause) if matches!(**cause, BackupError::Mismatch(_)) => {
            "did a client write to them? Stop it, run `kiva ctl restore --abandon`, and restore \
             into an empty range"
        }
        BackupError::Interrupted(_) => {
            "do not use its keys yet: remove the cause, and run the same command to complete it"
        }
        _ => return None,
    };
    Some(text.to_owned())
}
