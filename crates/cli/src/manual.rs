//! `kiva completion` and `kiva man`: files that are generated from the command line's definition.

use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_complete::Shell;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;
use kiva_durable::Audience;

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
    let mut kiva = kiva.disable_help_subcommand(true);
    kiva.build();
    let written = kiva_durable::create_folder(folder, Audience::Umask)
        .and_then(|()| write_with_subcommands(&kiva, folder));
    written.map_err(|error| {
        CliError::refused(format!("cannot write to {}: {error}", folder.display()))
    })?;
    Ok(ExitStatus::Done)
}

fn write_with_subcommands(command: &Command, folder: &Path) -> io::Result<()> {
    let page = clap_mangen::Man::new(command.clone());
    let mut text = Vec::new();
    page.render(&mut text)?;
    kiva_durable::write(&folder.join(page.get_filename()), text, Audience::Umask)?;
    let mut shown = command.get_subcommands().filter(|it| !it.is_hide_set());
    shown.try_for_each(|it| write_with_subcommands(it, folder))
}
