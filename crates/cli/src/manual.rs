//! `kiva completion` and `kiva man`: files that are generated from the command line's definition.

use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;

/// Flags of `kiva completion`.
#[derive(Debug, Args)]
#[command(after_help = "Load the script in the shell's startup file, for example in ~/.bashrc:
  source <(kiva completion bash)")]
pub(crate) struct CompletionArgs {
    /// Shell that loads the script
    shell: Shell,
}

/// Flags of `kiva man`.
#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// Folder for the pages, such as /usr/local/share/man/man1; created if missing
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

/// Prints the completion script.
pub(crate) fn print_completion(
    args: &CompletionArgs,
    mut kiva: Command,
) -> Result<ExitStatus, CliError> {
    // The generator would panic at a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut kiva, "kiva", &mut script);
    Output::print(script)
}

/// Writes a manual page for each command.
pub(crate) fn write_pages(args: &ManArgs, kiva: Command) -> Result<ExitStatus, CliError> {
    let folder = &args.folder;
    let written =
        std::fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(kiva, folder));
    written.map_err(|error| {
        CliError::refused(format!("cannot write to {}: {error}", folder.display()))
    })?;
    Ok(ExitStatus::Done)
}
