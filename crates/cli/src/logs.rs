//! The log of the process: text or JSON, to stderr or to a file.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, RwLock};

use clap::{Args, ValueEnum};
use kiva_base::IgnorePoison;
use kiva_console::exit::CliError;
use kiva_console::output::wants_colour;
use kiva_server_rpc::monitor::log_level::{self, LogFilter};
use kiva_server_rpc::monitor::recent_log::RecentLog;
use tracing::Level;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};

/// Flags for the log, which every command has.
#[derive(Debug, Args)]
// The help of `ctl` has no headings. Clap numbers the flags of each command from zero, and would
// mix these with the command's own.
#[command(next_display_order = 100)]
pub(crate) struct LogArgs {
    /// Log filter: error, warn, info, debug, trace, or directives such as kiva_server=debug
    /// [env: RUST_LOG]
    #[arg(long, value_name = "FILTER", global = true, help_heading = "Logging")]
    log: Option<String>,
    /// Format of the log; json is one object per line [default: text]
    #[arg(long, value_enum, value_name = "FORMAT", global = true, help_heading = "Logging")]
    pub(crate) log_format: Option<LogFormat>,
    /// File to append the log to; a server opens it again at SIGHUP [default: stderr]
    #[arg(long, value_name = "FILE", global = true, help_heading = "Logging")]
    pub(crate) log_file: Option<PathBuf>,
}

/// Format of the lines of the log.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(crate) enum LogFormat {
    #[default]
    #[value(alias = "console")]
    Text,
    Json,
}

/// File of `--log-file`.
struct LogFile {
    path: PathBuf,
    file: RwLock<Arc<File>>,
}

static FILE: OnceLock<LogFile> = OnceLock::new();

/// Initialises logging with the filter of the flags, else `RUST_LOG`, else `default`.
pub(crate) fn start(args: &LogArgs, default: &str) -> Result<(), CliError> {
    let variable = std::env::var("RUST_LOG").ok();
    let (source, directives) = match (args.log.as_deref(), variable.as_deref()) {
        (Some(filter), _) => ("--log", filter),
        (None, Some(variable)) if !variable.is_empty() => ("RUST_LOG", variable),
        _ => ("the default filter", default),
    };
    let filter = EnvFilter::try_new(directives)
        .map_err(|error| CliError::usage(format!("{source} {directives:?}: {error}")))?;
    let (filter, handle) = reload::Layer::new(filter);
    // Only these levels are known to leave keys out.
    let recent = (|| RecentLog).with_max_level(Level::INFO);
    let lines = fmt::layer().with_writer(writer(args.log_file.as_deref())?.and(recent));
    let lines = match args.log_format.unwrap_or_default() {
        LogFormat::Text => {
            lines.with_ansi(args.log_file.is_none() && wants_colour(&io::stderr())).boxed()
        }
        LogFormat::Json => lines.json().flatten_event(true).with_span_list(false).boxed(),
    };
    Registry::default().with(filter).with(lines).init();
    log_level::register(ReloadableFilter(handle));
    Ok(())
}

fn writer(path: Option<&Path>) -> Result<BoxMakeWriter, CliError> {
    let Some(path) = path else { return Ok(BoxMakeWriter::new(io::stderr)) };
    let file = open(path).map_err(|error| {
        CliError::usage(format!("cannot open the log file {}: {error}", path.display()))
            .with_hint("--log-file needs a directory that exists, and the right to write there")
    })?;
    let log = FILE.get_or_init(|| LogFile { path: path.to_owned(), file: RwLock::new(file) });
    Ok(BoxMakeWriter::new(|| log.file.read().ignore_poison().clone()))
}

fn open(path: &Path) -> io::Result<Arc<File>> {
    let is_new = !path.exists();
    let file = OpenOptions::new().create(true).append(true).open(path)?;
    if is_new {
        // Collectors of logs run as other users.
        crate::umask::share(&file);
    }
    Ok(Arc::new(file))
}

/// Opens the log file again, after a rotation has renamed it. On failure the old one stays in use.
pub(crate) fn reopen() {
    let Some(LogFile { path, file }) = FILE.get() else { return };
    match open(path) {
        Ok(new) => {
            *file.write().ignore_poison() = new;
            tracing::info!("reopened the log file");
        }
        Err(error) => tracing::error!(%error, path = %path.display(), "cannot reopen the log file"),
    }
}

/// Repeats the error that ends the process in the log file, whose reader does not see stderr.
pub(crate) fn copy_to_file(failure: &CliError) {
    if FILE.get().is_some() {
        tracing::error!("{}", failure.message);
    }
}

struct ReloadableFilter(reload::Handle<EnvFilter, Registry>);

impl LogFilter for ReloadableFilter {
    fn get(&self) -> String {
        self.0.with_current(ToString::to_string).unwrap_or_default()
    }

    fn set(&self, directives: &str) -> Result<(), String> {
        let filter = EnvFilter::try_new(directives).map_err(|error| error.to_string())?;
        self.0.reload(filter).map_err(|error| error.to_string())
    }
}
