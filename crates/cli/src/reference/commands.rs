//! Page with the help of every command. A global flag is shown only where it is declared.

use clap::{Command, CommandFactory};

use crate::Kiva;

const INTRODUCTION: &str = "\
# Commands

This page lists every command of `kiva` with its flags. `--help` after a command prints the same
text in a terminal. The flags of [kiva](#kiva) and [kiva ctl](#kiva-ctl) apply to all their
subcommands, and are listed only there.";

const TEMPLATE: &str = "{about}\n\nUsage: {usage}\n\n{all-args}{after-help}";

/// Returns the blocks of the page.
pub(super) fn page() -> Vec<String> {
    let mut blocks = vec![INTRODUCTION.to_owned()];
    describe("kiva", &Kiva::command(), &mut blocks);
    blocks
}

fn describe(name: &str, command: &Command, blocks: &mut Vec<String>) {
    let level = name.split(' ').count().max(2);
    blocks.push(format!("{} {name}", "#".repeat(level)));
    blocks.push(format!("```text\n{}\n```", help(name, command)));
    for subcommand in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        describe(&format!("{name} {}", subcommand.get_name()), subcommand, blocks);
    }
}

fn help(name: &str, command: &Command) -> String {
    let help = command
        .clone()
        .bin_name(name)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .help_template(TEMPLATE)
        .term_width(100)
        .render_long_help();
    let help = help.to_string();
    let mut lines = Vec::from_iter(help.trim().lines().map(str::trim_end));
    lines.dedup_by(|one, other| one.is_empty() && other.is_empty());
    lines.join("\n")
}
