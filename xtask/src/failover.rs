//! Unavailability after faults of stores and of whole hosts, as a table.
//!
//! The rounds are played by a test of `cli`, `tests/failover`, which describes them; its short form
//! runs in `cargo xtask ci`. This task builds the binary and plays the long form against it.

use std::path::Path;

use anyhow::Result;

use crate::{ci, compat, dist};

/// Time limit for one round of all faults, in seconds.
const ROUND_TIME_MAX_S: u64 = 3600;

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Rounds per fault
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Faults, separated by commas; all if empty
    ///
    /// kill, pause, cut, deaf, mute, apart, replace, split: of the leading store, one of three.
    ///
    /// scheduler: kills the leading member, and measures the time without a timestamp.
    ///
    /// move: two stores join three with 400 MB, and one is emptied, without an error.
    ///
    /// kv:FAULT and etcd:FAULT, or kv and etcd for all: three hosts, and the rounds in which
    /// clients write again within 5 s. FAULT is isolate, long, dead-host, cut-peers, deaf, mute,
    /// closed-ports, no-dialing, bridge, blackout, rolling, loss, freeze, clock or disk; for kv
    /// also no-scheduler, cut-store, dark-store, cut-all-stores, clock-election or disk-store.
    ///
    /// Network faults need Linux and root, host faults also nft and cc; otherwise they are skipped.
    #[arg(long, default_value = "")]
    faults: String,
    /// Client under test
    #[arg(long, default_value = "ours", value_parser = ["ours", "official", "both"])]
    client: String,
    /// Timeout of one call by the official client
    #[arg(long, default_value_t = 2_000)]
    timeout_ms: u64,
    #[command(flatten)]
    binary: dist::BinaryArg,
}

/// Builds, plays, and lets the test print its table; false when a round went wrong.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binary = plan.binary.or_built(root)?;
    let mut clients = Vec::from_iter((plan.client != "official").then(|| "ours".to_owned()));
    if plan.client != "ours" {
        clients.push(compat::client(root)?.display().to_string());
    }
    let time_limit_s = u64::from(plan.rounds) * ROUND_TIME_MAX_S;
    let environment = [
        ("KIVA_BIN", &*binary.display().to_string()),
        ("KIVA_FAILOVER_ROUNDS", &plan.rounds.to_string()),
        ("KIVA_FAILOVER_FAULTS", &plan.faults),
        ("KIVA_FAILOVER_CLIENTS", &clients.join(",")),
        ("KIVA_FAILOVER_CLIENT_TIMEOUT_MS", &plan.timeout_ms.to_string()),
        (ci::TEST_TIMEOUT, &time_limit_s.to_string()),
    ];
    let test = ["test", "--locked", "--test", "failover", "--", "--ignored", "--nocapture"];
    ci::cargo(root, &test, &environment)
}
