//! Exit statuses and hints for the errors of individual commands.

use kiva_backup::BackupError;
use kiva_client::FeedError;
use kiva_net::{IssueError, TlsFileError};
use kiva_node::{ClusterOpenError, OwnedSetting};
use kiva_server::config::ServerConfigError;
use kiva_server::inspect::InspectError;
use kiva_server::recovery::{SchedulerRecoveryError, StoreRecoveryError};
use kiva_server_scheduler::scheduler::SchedulerStartError;
use kiva_server_store::scheduler_client::SchedulerClientError;
use kiva_server_store::store::StoreStartError;

use super::{CliError, ExitStatus};

impl From<IssueError> for CliError {
    fn from(error: IssueError) -> Self {
        match error {
            IssueError::Host(_) => Self::usage(error),
            _ => Self::refused(error),
        }
    }
}

impl From<TlsFileError> for CliError {
    fn from(error: TlsFileError) -> Self {
        Self::usage(error)
    }
}

impl From<InspectError> for CliError {
    fn from(error: InspectError) -> Self {
        let advice = match &error {
            InspectError::NoStore { .. } => {
                "set --data-dir to that of `kiva store`; of a playground, use DIR/store-0"
            }
            InspectError::InUse { .. } => {
                "stop the store first; for a running one use `kiva ctl region show` and \
                 `kiva ctl store show`"
            }
            _ => return Self::refused(error),
        };
        match error {
            InspectError::NoStore { .. } => Self::usage(error).with_hint(advice),
            error => Self::refused(error).with_hint(advice),
        }
    }
}

impl From<StoreRecoveryError> for CliError {
    fn from(error: StoreRecoveryError) -> Self {
        match error {
            StoreRecoveryError::Scheduler(error) => error.into(),
            StoreRecoveryError::Silent(ref stores) => {
                let ids =
                    Vec::from_iter(stores.keys().map(|store| store.get().to_string())).join(",");
                Self::new(ExitStatus::Unreachable, &error).with_hint(format!(
                    "start every store that still has its disk; add the others to --lost ({ids})"
                ))
            }
            error => Self::refused(error),
        }
    }
}

impl From<SchedulerRecoveryError> for CliError {
    fn from(error: SchedulerRecoveryError) -> Self {
        Self::refused(error)
    }
}

impl From<FeedError> for CliError {
    fn from(error: FeedError) -> Self {
        match error {
            FeedError::Read(error) => error.into(),
            FeedError::Scheduler(error) => error.into(),
            FeedError::InvalidStart { .. } => Self::usage(error),
            FeedError::RangeChanged { after } | FeedError::JournalGap { after } => {
                Self::refused(error)
                    .with_hint(format!("--resets --after {after} shows the changed ranges again"))
            }
            FeedError::TooOld { .. } => Self::refused(error).with_hint(
                "use --snapshot without --after; --hold NAME keeps the changes for the next time",
            ),
            error => Self::refused(error),
        }
    }
}

impl From<ServerConfigError> for CliError {
    fn from(error: ServerConfigError) -> Self {
        Self::usage(error)
    }
}

impl From<SchedulerStartError> for CliError {
    fn from(error: SchedulerStartError) -> Self {
        match error {
            SchedulerStartError::Config(error) => error.into(),
            error => Self::refused(error),
        }
    }
}

impl From<StoreStartError> for CliError {
    fn from(error: StoreStartError) -> Self {
        match error {
            StoreStartError::Config(error) => error.into(),
            StoreStartError::Scheduler(
                SchedulerClientError::Unreachable { .. } | SchedulerClientError::Unanswered { .. },
            ) => Self::new(ExitStatus::Unreachable, error),
            error => Self::refused(error),
        }
    }
}

impl From<OwnedSetting> for CliError {
    fn from(OwnedSetting(field): OwnedSetting) -> Self {
        Self::usage(format!("the playground sets `{field}` itself; remove it from the file"))
    }
}

impl From<ClusterOpenError> for CliError {
    fn from(error: ClusterOpenError) -> Self {
        match error {
            ClusterOpenError::Setting(error) => error.into(),
            ClusterOpenError::Scheduler(error) => error.into(),
            ClusterOpenError::Store(error) => error.into(),
            ClusterOpenError::MissingStores { found, .. } => Self::refused(error)
                .with_hint(format!("use --stores {found}, or another --data-dir")),
            error => Self::refused(error),
        }
    }
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        let status = match &error {
            BackupError::InvalidLocation(_) => ExitStatus::Usage,
            BackupError::Unavailable(_) | BackupError::SnapshotLost(_) => ExitStatus::Unreachable,
            BackupError::Interrupted(_) => ExitStatus::Unknown,
            _ => ExitStatus::Refused,
        };
        Self { hint: backup_hint(&error), ..Self::new(status, &error) }
    }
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
