//! Go programs in `compat` that play the clients.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, anyhow, ensure};

use super::Setup;
use super::table::WorkloadTable;
use crate::compat;

/// Returns a `go` command in a folder of `compat`.
pub(super) fn command(root: &Path, folder: &str) -> Command {
    let mut command = Command::new("go");
    command.current_dir(root.join("compat").join(folder));
    command
}

/// Builds the program in a folder of `compat`, and returns its path.
pub(crate) fn build(root: &Path, folder: &str) -> Result<PathBuf> {
    let name = folder.replace('/', "-");
    let program = compat::target_dir(root)?.join("compat").join(name);
    kiva_launcher::output(command(root, folder).args(["build", "-o"]).arg(&program))?;
    Ok(program)
}

/// Runs `compat/go/workloads`, and adds a row for each of its checks, with `route` after the name.
pub(super) fn play(
    setup: &Setup<'_>,
    arguments: &str,
    route: &str,
    table: &mut WorkloadTable,
) -> Result<()> {
    let mut command = Command::new(build(setup.root, "go/workloads")?);
    let output = command.args(arguments.split(' ')).current_dir(setup.root).output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    for (name, outcome) in printed.lines().filter_map(parse_check) {
        table.add(&format!("{name}{route}"), outcome);
    }
    // The totals prove that it has not crashed between two checks.
    let last = printed.lines().last().unwrap_or_default();
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(last.starts_with("workloads: "), "{arguments}: {}: {last} {errors}", output.status);
    Ok(())
}

/// Parses `ok NAME: FIGURE` and `FAILED NAME: REASON`.
fn parse_check(line: &str) -> Option<(&str, Result<String>)> {
    let (verdict, rest) = line.trim_start().split_once(' ')?;
    let (name, details) = rest.trim_start().split_once(": ")?;
    match verdict {
        "ok" => Some((name, Ok(details.to_owned()))),
        "FAILED" => Some((name, Err(anyhow!("{details}")))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_parsed_with_their_figure_or_reason() {
        let (name, outcome) = parse_check("  ok     top-n: 0.5 s").unwrap();
        assert_eq!((name, outcome.unwrap().as_str()), ("top-n", "0.5 s"));
        let (name, outcome) = parse_check("  FAILED 100 puts: 33 refused: busy").unwrap();
        assert_eq!(name, "100 puts");
        assert_eq!(outcome.unwrap_err().to_string(), "33 refused: busy");
        assert!(parse_check("workloads: 1 passed, 1 failed").is_none());
    }
}
