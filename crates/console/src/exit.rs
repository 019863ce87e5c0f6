//! Exit statuses and error messages.
//!
//! | status | meaning |
//! |---|---|
//! | 0 | success |
//! | 1 | refused or not found |
//! | 2 | usage error: wrong command line or configuration |
//! | 3 | unreachable or timed out; nothing was changed |
//! | 4 | outcome unknown: the change may have happened |
//! | 5 | conflict or locked key, with `kiva ctl txn --detailed-exit-code`; otherwise it is 1 |

use std::fmt::Display;
use std::io;
use std::process::ExitCode;

use kiva_client::{
    CommitError, ConnectError, FeedError, GaveUp, GcBarrierError, RawError, RetryCause,
    SchedulerError, TxnReadError,
};
use kiva_net::TlsFileError;

/// Exit status of the process. The numbers are a stable interface for scripts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitStatus {
    /// Success.
    Done = 0,
    /// Refused, or not found.
    Refused = 1,
    /// Wrong command line or configuration.
    Usage = 2,
    /// Unreachable or timed out; nothing was changed.
    Unreachable = 3,
    /// Outcome unknown: the change may have happened.
    Unknown = 4,
    /// Conflict, deadlock or locked key; nothing was changed, and another attempt may succeed.
    Conflict = 5,
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> Self {
        Self::from(status as u8)
    }
}

/// Error of a command.
#[derive(Debug, PartialEq, Eq)]
pub struct CliError {
    /// Exit status.
    pub status: ExitStatus,
    /// Error message.
    pub message: String,
    /// Suggestion for a solution.
    pub hint: Option<String>,
}

/// Hint for an unreachable scheduler.
const CONNECT_HINT: &str = "is the cluster running? `kiva playground` starts one; \
    --schedulers sets the client addresses of another one, by default with port 2379";
/// Hint for a connection that fails because of TLS.
const TLS_HINT: &str = "check --schedulers; a cluster with TLS needs --ca-path, --cert-path and \
                        --key-path, or KIVA_CA_PATH, …; one without needs none of them";
/// Hint for a timeout.
const TIMEOUT_HINT: &str = "check `kiva ctl store list` and `kiva ctl region list`, or set a \
                    longer --timeout";
/// Hint for an unknown outcome.
const READ_BACK_HINT: &str = "read the keys to find out before writing them again";

impl CliError {
    /// Returns an error for a refusal.
    pub fn refused(message: impl Display) -> Self {
        Self::new(ExitStatus::Refused, message)
    }

    /// Returns an error for a wrong command line or configuration.
    pub fn usage(message: impl Display) -> Self {
        Self::new(ExitStatus::Usage, message)
    }

    /// Returns an error for schedulers that cannot be reached.
    pub fn no_scheduler(message: impl Display) -> Self {
        let failure = Self::new(ExitStatus::Unreachable, message);
        let hint = if failure.message.contains("TLS") { TLS_HINT } else { CONNECT_HINT };
        failure.with_hint(hint)
    }

    /// Returns an error with this status.
    pub fn new(status: ExitStatus, message: impl Display) -> Self {
        Self { status, message: message.to_string(), hint: None }
    }

    /// Adds a hint.
    #[must_use]
    pub fn with_hint(mut self, advice: impl Into<String>) -> Self {
        self.hint = Some(advice.into());
        self
    }

    /// Puts a subject in front of the message.
    #[must_use]
    pub fn with_context(mut self, subject: impl Display) -> Self {
        self.message = format!("{subject}: {}", self.message);
        self
    }

    /// Returns an error for a timeout.
    fn gave_up(error: impl Display) -> Self {
        Self::new(ExitStatus::Unreachable, error).with_hint(TIMEOUT_HINT)
    }

    /// Returns an error for a lost answer.
    fn unknown(error: impl Display) -> Self {
        Self::new(ExitStatus::Unknown, error).with_hint(READ_BACK_HINT)
    }
}

impl From<RawError> for CliError {
    fn from(error: RawError) -> Self {
        if error.is_unknown() {
            return Self::unknown(error);
        }
        match &error {
            RawError::GaveUp(_) => Self::gave_up(error),
            RawError::Partial { source, .. } if source.is_retryable() => Self::gave_up(error),
            _ => Self::refused(error),
        }
    }
}

impl From<TxnReadError> for CliError {
    fn from(error: TxnReadError) -> Self {
        match &error {
            TxnReadError::GaveUp(_) => Self::gave_up(error),
            _ => Self::refused(error),
        }
    }
}

impl From<CommitError> for CliError {
    fn from(error: CommitError) -> Self {
        match &error {
            CommitError::Undetermined { .. } => Self::unknown(error),
            CommitError::GaveUp(_) => Self::gave_up(error),
            _ => Self::refused(error),
        }
    }
}

impl From<SchedulerError> for CliError {
    fn from(error: SchedulerError) -> Self {
        match &error {
            SchedulerError::GaveUp(GaveUp { last: RetryCause::Scheduler(why), .. }) => {
                Self::no_scheduler(why)
            }
            SchedulerError::GaveUp(_) => {
                Self::new(ExitStatus::Unreachable, error).with_hint(CONNECT_HINT)
            }
            _ => Self::refused(error),
        }
    }
}

impl From<GcBarrierError> for CliError {
    fn from(error: GcBarrierError) -> Self {
        match error {
            GcBarrierError::Scheduler(error) => error.into(),
            error => Self::refused(error),
        }
    }
}

impl From<ConnectError> for CliError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::NoAddress | ConnectError::Address { .. } => Self::usage(error),
            ConnectError::Scheduler(error) => error.into(),
        }
    }
}

impl From<TlsFileError> for CliError {
    fn from(error: TlsFileError) -> Self {
        Self::usage(error)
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

impl From<io::Error> for CliError {
    fn from(error: io::Error) -> Self {
        Self::refused(error)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kiva_client::rpc::CallError;

    use super::*;

    fn gave_up() -> GaveUp {
        GaveUp { attempts: 3, waited: Duration::from_secs(1), last: RetryCause::NoRegion }
    }

    #[test]
    fn unknown_outcomes_are_never_reported_as_failures() {
        let lost = RawError::Unknown { last: CallError::Lost("reset".into()) };
        assert_eq!(CliError::from(lost.clone()).status, ExitStatus::Unknown);
        let partial = |source| RawError::Partial { done: 1, total: 2, source: Box::new(source) };
        assert_eq!(CliError::from(partial(lost)).status, ExitStatus::Unknown);
        let late = RawError::GaveUp(gave_up());
        assert_eq!(CliError::from(late.clone()).status, ExitStatus::Unreachable);
        assert_eq!(CliError::from(partial(late)).status, ExitStatus::Unreachable);
        let refused = RawError::Refused("too large".into());
        assert_eq!(CliError::from(refused.clone()).status, ExitStatus::Refused);
        assert_eq!(CliError::from(partial(refused)).status, ExitStatus::Refused);
    }

    #[test]
    fn a_commit_without_an_answer_is_unknown() {
        let error = CommitError::Undetermined {
            start_ts: kiva_base::Timestamp(1),
            last: RetryCause::NoRegion,
        };
        assert_eq!(CliError::from(error).status, ExitStatus::Unknown);
        let error = CommitError::GaveUp(gave_up());
        assert_eq!(CliError::from(error).status, ExitStatus::Unreachable);
    }

    #[test]
    fn a_wrong_address_is_usage_and_a_silent_one_is_not() {
        let failure = CliError::from(ConnectError::NoAddress);
        assert_eq!(failure.status, ExitStatus::Usage);
        let silent = ConnectError::Scheduler(SchedulerError::GaveUp(gave_up()));
        let failure = CliError::from(silent);
        assert_eq!(failure.status, ExitStatus::Unreachable);
        assert!(failure.hint.is_some_and(|advice| advice.contains("playground")));
    }

    #[test]
    fn a_closed_pipe_that_stops_a_command_is_a_failure() {
        let failure = CliError::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(failure.status, ExitStatus::Refused);
    }
}
