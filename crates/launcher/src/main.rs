//! `kiva-launcher`: clusters and ports for scripts.

use std::io::{Write, stdout};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use kiva_launcher::{LaunchedNode, Playground, PlaygroundApi, PortBlock, ProcessCluster, Signal};

const USAGE: &str = "usage: kiva-launcher
  playground COMMAND…   runs a command with a new cluster of KIVA_BIN, its schedulers in PD_ADDRS
  client KIND COMMAND…  the same, and the stores have to recognise its kind of client
  tls COMMAND…          the same with TLS, and with KIVA_CA_PATH, KIVA_CERT_PATH and KIVA_KEY_PATH
  ports PID             prints the first of 99 free ports, and reserves them until PID ends";

fn main() -> Result<()> {
    let words = Vec::from_iter(std::env::args());
    let [_, mode, first, rest @ ..] = &words[..] else { bail!(USAGE) };
    match mode.as_str() {
        "playground" => {
            let playground = Playground::start(PlaygroundApi::V1)?;
            run(Command::new(first).args(rest), &playground.schedulers().join(","))
        }
        "client" => {
            let (program, arguments) = rest.split_first().context(USAGE)?;
            let playground = Playground::start(PlaygroundApi::V1)?;
            run(Command::new(program).args(arguments), &playground.schedulers().join(","))?;
            playground.check_recognised(first)
        }
        "tls" => run_with_tls(Command::new(first).args(rest)),
        "ports" => {
            let block = PortBlock::reserve().context("no free ports")?;
            Ok(writeln!(stdout(), "{}", block.hand_over(first.parse().context(USAGE)?)?)?)
        }
        _ => bail!(USAGE),
    }
}

fn run(command: &mut Command, schedulers: &str) -> Result<()> {
    let status = command.env("PD_ADDRS", schedulers).status();
    let status = status.with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}

/// Runs a command with three schedulers. Fails if they reject a node or do not stop cleanly.
fn run_with_tls(command: &mut Command) -> Result<()> {
    let node = LaunchedNode::Playground;
    let mut cluster = ProcessCluster::from_env()?;
    cluster.flags = vec!["--tls".into(), "--schedulers=3".into()];
    cluster.start(node)?;
    for (name, file) in [("CA", "ca.pem"), ("CERT", "client.pem"), ("KEY", "client-key.pem")] {
        command.env(format!("KIVA_{name}_PATH"), cluster.data_dir(node).join("certs").join(file));
    }
    let outcome = run(command, &cluster.schedulers());
    let mut process = cluster.take(node)?;
    process.send(Signal::TERM);
    let status = process.wait()?;
    let log = cluster.log(node);
    ensure!(status.success() && !log.contains("only stores and schedulers"), "{status}\n{log}");
    outcome
}
