//! Unavailability after faults of stores and of whole hosts, as a table.
//!
//! The rounds are played by a test of `cli`, `tests/failover`, which describes them; its short form
//! runs with all other tests. This task builds the binary and plays the long form against it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::{ci, compat, dist};

/// Options of the task.
pub(crate) struct Plan {
    rounds: usize,
    /// Separated by commas; all of them when empty.
    faults: String,
    with_our_client: bool,
    with_official_client: bool,
    /// Binary under test; built if `None`.
    binary: Option<PathBuf>,
    /// Timeout of one call of the client.
    timeout_ms: u64,
}

impl Plan {
    pub(crate) fn parse(flags: &[String]) -> Result<Self> {
        // The official client waits two seconds unless told otherwise.
        let mut plan = Self {
            rounds: 30,
            faults: String::new(),
            with_our_client: true,
            with_official_client: false,
            binary: None,
            timeout_ms: 2_000,
        };
        for pair in crate::pairs(flags) {
            let (flag, value) = pair?;
            match flag {
                "--rounds" => plan.rounds = value.parse().context("--rounds")?,
                "--faults" => plan.faults = value.clone(),
                "--client" => {
                    let is_known = ["ours", "official", "both"].contains(&value.as_str());
                    ensure!(is_known, "ours, official or both");
                    plan.with_our_client = value != "official";
                    plan.with_official_client = value != "ours";
                }
                "--binary" => plan.binary = Some(std::path::absolute(value).context("--binary")?),
                "--timeout-ms" => plan.timeout_ms = value.parse().context("--timeout-ms")?,
                _ => bail!("`{flag}` is not expected here; see `cargo xtask --help`"),
            }
        }
        ensure!(plan.rounds > 0, "at least one round");
        Ok(plan)
    }
}

/// Builds, plays, and lets the test print its table; false when a round went wrong.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binary = dist::given_or_built(plan.binary.as_deref(), root)?;
    let mut clients = Vec::from_iter(plan.with_our_client.then(|| "ours".to_owned()));
    if plan.with_official_client {
        clients.push(compat::client(root)?.display().to_string());
    }
    let test = ["test", "--package", "kiva-cli", "--locked", "--test", "failover", "--"];
    let status = Command::new(ci::cargo_path())
        .args(test)
        .args(["--ignored", "--nocapture"])
        .current_dir(root)
        .env("KIVA_BIN", binary)
        .env("KIVA_FAILOVER_ROUNDS", plan.rounds.to_string())
        .env("KIVA_FAILOVER_FAULTS", &plan.faults)
        .env("KIVA_FAILOVER_CLIENTS", clients.join(","))
        .env("KIVA_FAILOVER_CLIENT_TIMEOUT_MS", plan.timeout_ms.to_string())
        .status()
        .context("cargo could not be started")?;
    Ok(status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_and_wrong_ones_named() {
        let parse = |flags: &[&str]| Plan::parse(&crate::words(flags));
        let plan = parse(&["--rounds", "3", "--faults", "kill,cut"]).unwrap();
        assert_eq!((plan.rounds, plan.faults.as_str()), (3, "kill,cut"));
        assert_eq!(parse(&[]).unwrap().rounds, 30);
        assert!(parse(&["--rounds", "0"]).is_err());
        let clients = |value| {
            let plan = parse(&["--client", value]).unwrap();
            (plan.with_our_client, plan.with_official_client)
        };
        assert_eq!(clients("official"), (false, true));
        assert_eq!(clients("both"), (true, true));
        assert!(parse(&["--client", "theirs"]).is_err());
        let error = parse(&["--fast", "yes"]).err().expect("no such flag").to_string();
        assert!(error.contains("--fast"), "{error}");
    }
}
