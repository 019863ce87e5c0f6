//! `kiva ctl debug bundle`: one archive with what each node knows about itself.
//!
//! Nothing here needs a leader: each member lists the nodes from its own copy of the records.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use kiva_base::Clock;
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, note, printable};
use kiva_console::progress;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::monitor::DEBUG_PATH;
use serde::Deserialize;
use serde_json::json;

use super::http::{JsonClient, no_answer};
use super::status;

/// Nodes that are asked at once. Each answer has about a megabyte.
const NODES_AT_ONCE: usize = 32;

/// Subcommands of `kiva ctl debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Write an archive with the status, settings, metrics, events and recent log of each node; it
    /// has no keys, values or secrets
    Bundle {
        /// File to create
        #[arg(default_value = "kiva-debug.tar.gz")]
        file: PathBuf,
    },
}

/// Texts of a node by the names of their files.
type NodeFiles = BTreeMap<String, String>;

/// Entry of a member's `nodes.json`.
#[derive(Deserialize)]
struct ListedNode {
    name: String,
    address: String,
}

/// Archive that is being written.
struct Bundle(tar::Builder<GzEncoder<File>>);

/// Runs the command. Nodes that do not answer are listed in the archive, and are no error.
pub(super) async fn run(
    DebugCommand::Bundle { file }: DebugCommand,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let client = JsonClient::new(connection)?;
    let nodes = list_nodes(&client, connection).await?;
    let failed = |error| CliError::refused(format!("cannot write {}: {error}", file.display()));
    let mut bundle = Bundle::create(&file).map_err(failed)?;
    let bar = progress::over_count(nodes.len() as u64, "asking the nodes");
    let ask =
        async |(name, address): (&String, &String)| (name.clone(), files(&client, address).await);
    let mut answers = stream::iter(&nodes).map(ask).buffer_unordered(NODES_AT_ONCE);
    let mut missing = Vec::new();
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(files) => files
                .iter()
                .try_for_each(|(name, it)| bundle.add(&[&node, name], it))
                .map_err(failed)?,
            Err(error) => missing.push(format!("{node}: {}", error.message)),
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    let answered = nodes.len() - missing.len();
    match status::fetch(connection).await {
        Ok((_, mut status)) => {
            status.remove_keys();
            bundle.add(&["status.json"], &format!("{:#}\n", json!(status))).map_err(failed)?;
        }
        Err(error) => missing.push(format!("status: {}", error.message)),
    }
    missing.sort();
    for line in &missing {
        note(&printable(&format!("warning: missing {line}")));
    }
    let lines = String::from_iter(missing.iter().map(|line| line.clone() + "\n"));
    bundle.add(&["missing.txt"], &lines).and_then(|()| bundle.finish()).map_err(failed)?;
    let object = json!({ "file": file.to_string_lossy(), "nodes": answered, "missing": missing });
    out.answer(&object, || {
        format!("wrote {} with the files of {answered} of {} nodes", file.display(), nodes.len())
    })?;
    Ok(ExitStatus::Done)
}

/// Returns the addresses of all nodes that any given member knows, by their names.
async fn list_nodes(
    client: &JsonClient<'_>,
    connection: &ConnectionArgs,
) -> Result<BTreeMap<String, String>, CliError> {
    let mut nodes = BTreeMap::new();
    let mut errors = Vec::new();
    let answers = join_all(connection.schedulers.iter().map(|it| files(client, it))).await;
    for (number, (address, answer)) in connection.schedulers.iter().zip(answers).enumerate() {
        let Ok(files) = answer.map_err(|error| errors.push(error)) else { continue };
        let listed = files.get("nodes.json").and_then(|it| serde_json::from_str(it).ok());
        let listed: Vec<ListedNode> = listed.unwrap_or_default();
        // It has not joined yet, or cannot read its records.
        if listed.is_empty() {
            nodes.insert(format!("unlisted-{number}"), address.clone());
        }
        nodes.extend(listed.into_iter().map(|it| (it.name, it.address)));
    }
    if nodes.is_empty() { Err(no_answer(errors)) } else { Ok(nodes) }
}

async fn files(client: &JsonClient<'_>, address: &str) -> Result<NodeFiles, CliError> {
    if address.is_empty() {
        return Err(CliError::refused("it has no status address"));
    }
    let json = client.send_to(address, DEBUG_PATH, None).await?;
    NodeFiles::deserialize(json).map_err(|_| CliError::refused(format!("{address} has no files")))
}

impl Bundle {
    fn create(path: &Path) -> io::Result<Self> {
        let file = File::create_new(path)?;
        Ok(Self(tar::Builder::new(GzEncoder::new(file, Compression::default()))))
    }

    /// Adds a file. The parts of its path come from other processes, and must not lead elsewhere.
    fn add(&mut self, parts: &[&str], text: &str) -> io::Result<()> {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '.');
        let plain = |part: &&str| part.replace(|it| !is_plain(it), "_").replace("..", "_");
        let path = Vec::from_iter(["kiva-debug"].iter().chain(parts).map(plain)).join("/");
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(SystemClock.wall_ms() / 1_000);
        self.0.append_data(&mut header, path, text.as_bytes())
    }

    fn finish(self) -> io::Result<()> {
        self.0.into_inner()?.finish()?.sync_all()
    }
}
