//! `kiva cert`: a certificate authority in a directory.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use kiva_base::Clock;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;
use kiva_durable::Audience;
use kiva_net::{CertificateAuthority, CertificateUse, IssuedCertificate, Validity};
use kiva_server_rpc::clock::SystemClock;

use crate::exit;

/// Common name of all nodes, by which they recognise each other.
const NODE_NAME: &str = "kiva-node";
/// File with the revocation list.
const CRL_FILE: &str = "crl.pem";
/// Seconds of a day.
const DAY_S: u64 = 86_400;
/// Lifetime of a CA, and of certificates that no administrator renews.
pub(crate) const LONG_LIFETIME_S: u64 = 3_650 * DAY_S;
/// Longest lifetime.
const LIFETIME_S_MAX: u64 = 10 * LONG_LIFETIME_S;
/// Time by which a certificate is backdated, for machines with a late clock.
const BACKDATING_S: u64 = 3_600;

/// Flags of `kiva cert`.
#[derive(Debug, Args)]
#[command(
    after_help = "Prints the paths of the new files. Keys are readable by their owner only. \
No certificate or key is overwritten: to renew one, use --out, and move the new files into place.

Examples:
  kiva cert ca
  kiva cert node db1.example.com 10.0.0.1 --name db1
  kiva cert client billing --lifetime 90d
  kiva cert client tidb --host sql1.example.com,10.0.0.9
  kiva cert node db1.example.com 10.0.0.1 --name db1 --out renewed
  kiva cert revoke certs/billing.pem"
)]
pub(crate) struct CertArgs {
    /// Directory of the CA
    #[arg(long, value_name = "DIR", default_value = "certs", global = true)]
    dir: PathBuf,
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Debug, Subcommand)]
enum CertCommand {
    /// Create a CA: ca.pem, ca-key.pem, and the empty revocation list crl.pem
    Ca {
        /// Time until it expires, with the unit d, h, m or s
        #[arg(long, value_name = "TIME", default_value = "3650d", value_parser = parse_lifetime)]
        lifetime: u64,
    },
    /// Issue NAME.pem and NAME-key.pem for the stores and schedulers of a machine
    Node {
        /// Host names and IP addresses at which they are dialled, without ports
        #[arg(value_name = "HOST", required = true)]
        hosts: Vec<String>,
        /// Name of the files
        #[arg(long, default_value = "node", value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Issue NAME.pem and NAME-key.pem for a program or a person
    Client {
        /// Common name of the certificate
        #[arg(value_parser = parse_name)]
        name: String,
        /// Host names and IP addresses of a client that is also a server, such as TiDB
        #[arg(long = "host", value_name = "HOST,…", value_delimiter = ',')]
        hosts: Vec<String>,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Add a certificate to crl.pem, which servers read as `crl-path`
    Revoke {
        /// Certificate in PEM
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
struct IssueArgs {
    /// Time until it expires, with the unit d, h, m or s
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = parse_lifetime)]
    lifetime: u64,
    /// Directory for the new files [default: that of the CA]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Parses a number with a unit into seconds.
fn parse_lifetime(text: &str) -> Result<u64, &'static str> {
    let units = [('d', DAY_S), ('h', 3_600), ('m', 60), ('s', 1)];
    let seconds = units.into_iter().find_map(|(unit, seconds)| {
        text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds)
    });
    let seconds = seconds.filter(|seconds| (1..=LIFETIME_S_MAX).contains(seconds));
    seconds.ok_or("expected a time from 1s to 36500d, such as 90d or 12h")
}

/// Accepts a name that fits a file and a common name.
fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_part = |letter: char| letter.is_alphanumeric() || "-_.@:".contains(letter);
    if (1..=64).contains(&text.chars().count()) && text.chars().all(is_part) {
        Ok(text.to_owned())
    } else {
        Err("expected 1 to 64 letters, digits or -_.@:")
    }
}

/// Runs the command, and prints the paths that it has written.
pub(crate) fn run(args: CertArgs) -> Result<ExitStatus, CliError> {
    let ca = CaDirectory(args.dir);
    let out = |issue: IssueArgs| issue.out.unwrap_or_else(|| ca.0.clone());
    let written = match args.command {
        CertCommand::Ca { lifetime } => ca.create(lifetime)?,
        CertCommand::Node { hosts, name, issue } => {
            ca.issue_node(&hosts, issue.lifetime)?.save(&out(issue), &name)?
        }
        CertCommand::Client { name, hosts, issue } => {
            ca.issue_client(&name, &hosts, issue.lifetime)?.save(&out(issue), &name)?
        }
        CertCommand::Revoke { file } => vec![ca.revoke(&file)?],
    };
    Output::print(String::from_iter(written.iter().map(|path| format!("{}\n", path.display()))))
}

/// Directory with the files of a CA.
pub(crate) struct CaDirectory(pub(crate) PathBuf);

impl CaDirectory {
    /// Creates the CA, and returns the paths of its files.
    pub(crate) fn create(&self, lifetime_s: u64) -> Result<Vec<PathBuf>, CliError> {
        let ca =
            CertificateAuthority::create(validity(lifetime_s)).map_err(exit::from_certificate)?;
        let list = CertificateAuthority::decode(&ca).and_then(|ca| ca.revoke(None, &[], now_s()));
        let list = list.map_err(exit::from_certificate)?;
        let [cert, key] = pair_paths(&self.0, "ca");
        let crl = self.0.join(CRL_FILE);
        create_files(&[(cert, &ca.cert, PUBLIC), (key, &ca.key, PRIVATE), (crl, &list, PUBLIC)])
    }

    /// Issues the certificate of a node.
    pub(crate) fn issue_node(
        &self,
        hosts: &[String],
        lifetime_s: u64,
    ) -> Result<NewPair, CliError> {
        let purpose = CertificateUse::Node(hosts);
        let issued = self.open()?.issue(NODE_NAME, purpose, validity(lifetime_s));
        issued.map(NewPair).map_err(exit::from_certificate)
    }

    /// Issues the certificate of a client, which may also serve at `hosts`. Its name keeps it from
    /// acting as a node.
    pub(crate) fn issue_client(
        &self,
        name: &str,
        hosts: &[String],
        lifetime_s: u64,
    ) -> Result<NewPair, CliError> {
        if name == NODE_NAME {
            return Err(CliError::usage(format!("a client called {name} could act as a store")));
        }
        let purpose =
            if hosts.is_empty() { CertificateUse::Client } else { CertificateUse::Node(hosts) };
        let issued = self.open()?.issue(name, purpose, validity(lifetime_s));
        issued.map(NewPair).map_err(exit::from_certificate)
    }

    /// Replaces the list at once, because a server may read it at any time.
    fn revoke(&self, file: &Path) -> Result<PathBuf, CliError> {
        let ca = self.open()?;
        let path = self.0.join(CRL_FILE);
        // Two commands at once would lose one revocation.
        let lock = fs::File::open(&self.0)?;
        lock.lock()?;
        let previous = path.exists().then(|| read(&path)).transpose()?;
        let list = ca.revoke(previous.as_deref(), &[read(file)?], now_s());
        let list =
            list.map_err(|error| exit::from_certificate(error).with_context(file.display()))?;
        kiva_durable::write(&path, list, Audience::Umask).map_err(failed(&path))?;
        Ok(path)
    }

    fn open(&self) -> Result<CertificateAuthority, CliError> {
        let [cert, key] = pair_paths(&self.0, "ca").map(|path| {
            read(&path)
                .map_err(|it| it.with_hint("`kiva cert ca` creates a CA; --dir names another"))
        });
        CertificateAuthority::decode(&IssuedCertificate { cert: cert?, key: key? })
            .map_err(|error| exit::from_certificate(error).with_context(self.0.display()))
    }
}

/// Certificate with its key, not saved yet.
pub(crate) struct NewPair(pub(crate) IssuedCertificate);

impl NewPair {
    /// Creates the two files, and returns their paths.
    pub(crate) fn save(&self, directory: &Path, name: &str) -> Result<Vec<PathBuf>, CliError> {
        let [cert, key] = pair_paths(directory, name);
        create_files(&[(cert, &self.0.cert, PUBLIC), (key, &self.0.key, PRIVATE)])
    }
}

/// Returns the paths of a certificate and its key.
pub(crate) fn pair_paths(directory: &Path, name: &str) -> [PathBuf; 2] {
    [format!("{name}.pem"), format!("{name}-key.pem")].map(|file| directory.join(file))
}

/// Mode of a certificate's file.
const PUBLIC: u32 = 0o644;
/// Mode of a key's file.
const PRIVATE: u32 = 0o600;

/// Creates all files, or none. Each has its mode from the beginning.
fn create_files(files: &[(PathBuf, &str, u32)]) -> Result<Vec<PathBuf>, CliError> {
    let mut created = Vec::new();
    for (path, text, mode) in files {
        let mut create = || {
            if let Some(folder) = path.parent() {
                kiva_durable::create_folder(folder, Audience::Umask)?;
            }
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(*mode).open(path)?;
            created.push(path.clone());
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            kiva_durable::sync_name(path)
        };
        if let Err(error) = create() {
            for path in created {
                // The first error is the one to report.
                let _ = fs::remove_file(path);
            }
            return Err(if path.exists() && error.kind() == io::ErrorKind::AlreadyExists {
                CliError::refused(format!("{} exists already", path.display()))
                    .with_hint("no file is overwritten: choose another name or directory")
            } else {
                failed(path)(error)
            });
        }
    }
    Ok(created)
}

fn read(path: &Path) -> Result<String, CliError> {
    let text = fs::read_to_string(path).map_err(failed(path))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    move |error| CliError::refused(format!("{}: {error}", path.display()))
}

fn now_s() -> u64 {
    SystemClock.wall_ms() / 1_000
}

/// Returns the validity of a certificate that is issued now.
pub(crate) fn validity(lifetime_s: u64) -> Validity {
    let now_s = now_s();
    Validity { not_before_s: now_s.saturating_sub(BACKDATING_S), not_after_s: now_s + lifetime_s }
}
