//! Settings as etcd takes them: Go's flag syntax, `ETCD_*` variables, or a YAML file.

use std::collections::BTreeMap;
use std::str::FromStr;

use kiva_console::exit::CliError;
use yaml_rust2::{Yaml, YamlLoader};

/// Kind of a flag that is true without a value.
const SWITCH: &str = "BOOL";

/// Name, kind of value, default and description of the flags with an effect.
const FLAGS: &[(&str, &str, &str, &str)] = &[
    ("name", "NAME", "default", "Name of this member"),
    ("data-dir", "DIR", "", "Data directory [default: NAME.etcd]"),
    ("wal-dir", "DIR", "", "Directory for the Raft logs of a new member [default: --data-dir]"),
    ("listen-client-urls", "URLS", "http://localhost:2379", "Ports or unix://PATH for clients"),
    (
        "advertise-client-urls",
        "URLS",
        "",
        "Client URLs in the list of members [default: the bound ones]",
    ),
    ("listen-client-http-urls", "URLS", "", "Further addresses for clients"),
    ("listen-metrics-urls", "URLS", "", "Addresses for health checks and metrics only"),
    ("listen-peer-urls", "URLS", "http://localhost:2380", "Addresses for other members"),
    (
        "initial-advertise-peer-urls",
        "URLS",
        "",
        "Other members dial the first one [default: the bound one]",
    ),
    ("initial-cluster", "MEMBERS", "", "All members as NAME=URL,… [default: this one alone]"),
    ("initial-cluster-state", "STATE", "new", "`existing` to join after `etcdctl member add`"),
    ("initial-cluster-token", "TEXT", "etcd-cluster", "Keeps new members out of another cluster"),
    ("max-learners", "N", "1", "Most learners"),
    ("force-new-cluster", SWITCH, "", "Keep the data, and remove all other members"),
    ("restore-from", "FILE", "", "Snapshot of etcd or Kiva with the data of a new cluster"),
    ("skip-hash-check", SWITCH, "", "Restore a file without a checksum, such as etcd's `db`"),
    ("follow", "URLS", "", "Running etcd that a new cluster copies until its takeover"),
    ("follow-user", "NAME:PASSWORD", "", "Its user with the role root; best as a variable"),
    ("follow-cacert", "FILE", "", "CA of its members"),
    ("follow-cert", "FILE", "", "Client certificate for it"),
    ("follow-key", "FILE", "", "Key of that certificate"),
    ("config-file", "FILE", "", "These settings as YAML; replaces flags and variables"),
    ("election-timeout", "MS", "1000", "Election timeout of a new cluster"),
    ("quorum-reads", SWITCH, "", "Confirm reads without a lease, on a VM that may be paused"),
    ("auto-compaction-mode", "MODE", "periodic", "Or `revision`"),
    (
        "auto-compaction-retention",
        "AMOUNT",
        "0",
        "Hours, a duration or revisions to keep; 0 keeps all",
    ),
    ("quota-backend-bytes", "BYTES", "0", "Size that raises the alarm NOSPACE; 0 for none"),
    ("max-request-bytes", "BYTES", "", "Largest write request [default: 1572864]"),
    ("max-txn-ops", "N", "", "Most operations of a transaction [default: 128]"),
    ("max-connections", "N", "", "Most connections of clients [default: 8192]"),
    ("max-concurrent-streams", "N", "", "Most open calls of a connection [default: 16384]"),
    ("grpc-keepalive-interval", "DURATION", "1m", "Silence before a ping to a client; 0 for none"),
    ("grpc-keepalive-timeout", "DURATION", "20s", "Wait for the answer to that ping"),
    ("watch-progress-notify-interval", "DURATION", "10m", "Interval for idle watches"),
    ("auth-token", "KIND", "simple", "With `jwt,ttl=5m` a token ends 5 min after the login"),
    ("auth-token-ttl", "SECONDS", "300", "Life of an unused token"),
    ("bcrypt-cost", "N", "", "Cost of password hashes [default: 10]"),
    ("cache-bytes", "BYTES", "", "Size of the block cache [default: 256 MiB at most]"),
    ("snapshot-catchup-entries", "N", "", "Log entries kept for a slow member [default: 128000]"),
    ("cors", "ORIGINS", "", "Other sites whose pages may use the JSON gateway; `*` for all"),
    ("cert-file", "FILE", "", "Certificate for client URLs with https"),
    ("key-file", "FILE", "", "Key of that certificate"),
    ("trusted-ca-file", "FILE", "", "CA of the certificates that clients then need"),
    ("client-cert-auth", SWITCH, "", "Take the common name of a client for its user"),
    ("client-crl-file", "FILE", "", "Revoked certificates of clients"),
    ("client-cert-allowed-cn", "NAMES", "", "Common names of the clients"),
    ("client-cert-allowed-hostname", "NAMES", "", "Alternative names of the clients"),
    ("auto-tls", SWITCH, "", "Use a self-signed certificate for clients"),
    ("peer-cert-file", "FILE", "", "Certificate for a peer URL with https"),
    ("peer-key-file", "FILE", "", "Key of that certificate"),
    ("peer-client-cert-file", "FILE", "", "Another certificate to dial members with"),
    ("peer-client-key-file", "FILE", "", "Key of that certificate"),
    ("peer-trusted-ca-file", "FILE", "", "CA of the members"),
    ("peer-client-cert-auth", SWITCH, "", "Verify members, as --peer-trusted-ca-file does"),
    ("peer-crl-file", "FILE", "", "Revoked certificates of members"),
    ("peer-cert-allowed-cn", "NAMES", "", "Common names of the members"),
    ("peer-cert-allowed-hostname", "NAMES", "", "Alternative names of the members"),
    ("peer-auto-tls", SWITCH, "", "Encrypt between members without verifying them"),
    ("peer-tls", "MODE", "required", "`accept` admits plain members too, to change over"),
    ("tls-min-version", "VERSION", "TLS1.2", "Or TLS1.3"),
    ("log-level", "LEVEL", "info", "One of debug, info, warn, error"),
    ("log-format", "FORMAT", "", "One of console, json [default: console]"),
    ("log-outputs", "TARGETS", "", "The first file among them counts as --log-file"),
    ("log-file", "FILE", "", "File for the log, opened again at SIGHUP [default: stderr]"),
];

/// Flags that tune parts of etcd that Kiva does not have. So do most that begin with
/// `experimental-`.
const IGNORED: &str = "\
    backend-batch-interval backend-batch-limit backend-bbolt-freelist-type \
    bootstrap-defrag-threshold-megabytes cipher-suites compact-hash-check-time \
    compaction-batch-limit compaction-sleep-interval corrupt-check-time discovery-fallback \
    downgrade-check-time enable-distributed-tracing enable-log-rotation enable-pprof enable-v2 \
    feature-gates grpc-keepalive-min-time heartbeat-interval initial-election-tick-advance \
    log-rotation-config-json logger \
    max-snapshots max-wals memory-mlock metrics pre-vote proxy proxy-dial-timeout \
    proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout \
    raft-read-timeout raft-write-timeout self-signed-cert-validity \
    snapshot-count socket-reuse-address socket-reuse-port strict-reconfig-check tls-max-version \
    unsafe-no-fsync v2-deprecation warning-apply-duration \
    warning-unary-request-duration enable-grpc-gateway client-cert-file client-key-file \
    peer-skip-client-san-verification";

/// Flags that ask for a behaviour that Kiva lacks, with the alternative.
const UNSUPPORTED: [(&str, &str); 2] = [
    ("discovery", "name the members with --initial-cluster"),
    ("host-whitelist", "restrict the clients by a firewall"),
];

/// Values by the name of their flag.
#[derive(Debug, Default)]
pub(super) struct EtcdFlags(BTreeMap<String, String>);

impl EtcdFlags {
    /// Parses a command line, and adds variables for the flags that it lacks.
    pub(super) fn parse(
        words: Vec<String>,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, CliError> {
        let mut flags = Self::default();
        for (variable, value) in variables {
            let name =
                variable.strip_prefix("ETCD_").unwrap_or_default().to_lowercase().replace('_', "-");
            // Images and orchestrators set variables of their own with this prefix.
            if is_known(&name)
                && !name.starts_with("discovery-service-")
                && !name.starts_with("discovery-port")
            {
                flags.set(&name, value);
            }
        }
        let mut words = words.into_iter().peekable();
        while let Some(word) = words.next() {
            let flag = word.trim_start_matches('-');
            let (name, value) = flag
                .split_once('=')
                .map_or((flag, None), |(name, value)| (name, Some(value.to_owned())));
            if matches!(&*word, "grpc-proxy" | "gateway") {
                return Err(CliError::usage(format!("`{word}` is not supported"))
                    .with_hint("that of etcd works in front of Kiva"));
            }
            if flag == word || !is_known(name) {
                return Err(CliError::usage(format!("unknown flag {name:?}"))
                    .with_hint("`kiva etcd --help` lists the flags"));
            }
            let needs_value = FLAGS.iter().any(|flag| flag.0 == name && flag.1 != SWITCH);
            let value =
                value.or_else(|| words.next_if(|next| needs_value || !next.starts_with('-')));
            if value.is_none() && needs_value {
                return Err(CliError::usage(format!("--{name} needs a value")));
            }
            flags.set(name, value.unwrap_or_else(|| "true".to_owned()));
        }
        if let Some(path) = flags.0.get("config-file") {
            flags = Self::load(path)?;
        }
        flags.0.iter().try_for_each(|(name, value)| check_supported(name, value))?;
        Ok(flags)
    }

    fn load(path: &str) -> Result<Self, CliError> {
        let failed = |error: &dyn std::fmt::Display| {
            CliError::usage(format!("--config-file {path}: {error}"))
        };
        let text = std::fs::read_to_string(path).map_err(|error| failed(&error))?;
        let documents = YamlLoader::load_from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| failed(&error))?;
        let settings = documents
            .first()
            .filter(|it| it.is_hash())
            .ok_or_else(|| failed(&"expected lines of `flag: value`"))?;
        let mut flags = Self::default();
        flags.add_yaml("", settings);
        Ok(flags)
    }

    fn add_yaml(&mut self, name: &str, value: &Yaml) {
        match value {
            Yaml::Hash(settings) => {
                for (key, value) in settings {
                    self.add_yaml(&flag_of_key(name, key.as_str().unwrap_or_default()), value);
                }
            }
            Yaml::Array(items) => {
                self.set(name, Vec::from_iter(items.iter().filter_map(Yaml::as_str)).join(","))
            }
            Yaml::String(text) | Yaml::Real(text) => self.set(name, text.clone()),
            // A duration in a file is a number of nanoseconds.
            Yaml::Integer(number) if name.ends_with("notify-interval") => {
                self.set(name, format!("{number}ns"))
            }
            Yaml::Integer(number) => self.set(name, number.to_string()),
            Yaml::Boolean(flag) => self.set(name, flag.to_string()),
            _ => {}
        }
    }

    fn set(&mut self, name: &str, value: String) {
        if !value.is_empty() {
            self.0.insert(name.strip_prefix("experimental-").unwrap_or(name).to_owned(), value);
        }
    }

    /// Makes these names and peer URLs the members of a new cluster; none for this member alone.
    pub(super) fn set_initial_members(&mut self, members: &[(&str, &str)]) {
        const OWN_URL: &str = "initial-advertise-peer-urls";
        let given = self.list("initial-cluster").filter_map(|member| member.split_once('='));
        let mut urls =
            members.iter().copied().chain(given.filter(|_| self.text(OWN_URL).is_empty()));
        let own = urls.find(|member| member.0 == self.text("name")).map(|it| it.1.to_owned());
        drop(urls);
        self.set(OWN_URL, own.unwrap_or_default());
        let members = Vec::from_iter(members.iter().map(|(name, url)| format!("{name}={url}")));
        self.0.insert("initial-cluster".into(), members.join(","));
        self.0.remove("initial-cluster-state");
        self.0.insert("initial-cluster-token".into(), String::new());
    }

    /// Returns the flags that were given and have no effect.
    pub(super) fn ignored(&self) -> Vec<&str> {
        self.0.keys().map(String::as_str).filter(|name| !has_effect(name)).collect()
    }

    /// Returns the value of a flag, or its default.
    pub(super) fn text(&self, name: &str) -> &str {
        let default = || FLAGS.iter().find(|flag| flag.0 == name).map_or("", |flag| flag.2);
        self.0.get(name).map_or_else(default, String::as_str)
    }

    /// Returns the value of a switch, in the spellings of Go.
    pub(super) fn is_set(&self, name: &str) -> Result<bool, CliError> {
        match self.text(name) {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
            "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
            other => Err(invalid(name, other, "true or false")),
        }
    }

    /// Returns a number; `None` without a value.
    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, CliError> {
        let text = Some(self.text(name)).filter(|text| !text.is_empty());
        text.map(|text| text.parse().map_err(|_| invalid(name, text, "a whole number"))).transpose()
    }

    /// Returns `host:port` of each URL in a list, without Unix sockets.
    pub(super) fn addresses(&self, name: &str) -> Result<Vec<&str>, CliError> {
        self.list(name)
            .filter(|url| socket_path(url).is_none())
            .map(|url| address(name, url))
            .collect()
    }

    pub(super) fn list(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.text(name).split(',').map(str::trim).filter(|it| !it.is_empty())
    }
}

/// Returns the flag for a key in a section of the file.
fn flag_of_key(section: &str, key: &str) -> String {
    match (section.strip_suffix("-transport-security"), key) {
        (Some(kind), "allowed-cn" | "allowed-hostname") => format!("{kind}-cert-{key}"),
        (Some(kind @ "peer"), _) | (Some(kind), "crl-file") => format!("{kind}-{key}"),
        _ => key.to_owned(),
    }
}

fn has_effect(name: &str) -> bool {
    FLAGS.iter().any(|flag| flag.0 == name)
}

fn is_in(list: &str, name: &str) -> bool {
    list.split(' ').any(|other| other == name)
}

fn is_known(name: &str) -> bool {
    has_effect(name)
        || is_in(IGNORED, name)
        || name.starts_with("experimental-")
        || name.starts_with("distributed-tracing-")
        || check_supported(name, "true").is_err()
}

fn check_supported(name: &str, value: &str) -> Result<(), CliError> {
    if matches!(value, "false" | "*") || is_in(IGNORED, name) {
        return Ok(());
    }
    match UNSUPPORTED.iter().find(|(flag, _)| name.starts_with(flag)) {
        Some((_, alternative)) => {
            Err(CliError::usage(format!("--{name} is not supported")).with_hint(*alternative))
        }
        None => Ok(()),
    }
}

pub(super) fn invalid(name: &str, value: &str, expected: &str) -> CliError {
    CliError::usage(format!("--{name} is {value:?}, expected {expected}"))
}

/// Returns `host:port` of a URL in the flag `name`.
pub(super) fn address<'a>(name: &str, url: &'a str) -> Result<&'a str, CliError> {
    let has_port = |address: &str| {
        address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    match url.trim_end_matches('/').split_once("://") {
        Some(("http" | "https", address)) if has_port(address) => Ok(address),
        _ => Err(invalid(name, url, "http://HOST:PORT or https://HOST:PORT")),
    }
}

/// True if a URL asks for TLS.
pub(super) fn is_https(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs://")
}

/// Returns the path in the URL of a Unix socket.
pub(super) fn socket_path(url: &str) -> Option<&str> {
    url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://"))
}

/// Parses a duration as Go writes it, such as `1h30m`, into milliseconds.
pub(super) fn duration_ms(name: &str, text: &str) -> Result<u64, CliError> {
    let duration =
        kiva_server_scheduler::http::parse_go_duration(if text.is_empty() { "0" } else { text });
    duration
        .map(|it| it.as_millis() as u64)
        .ok_or_else(|| invalid(name, text, "a duration such as 90s or 1h30m"))
}

/// Returns the part of the help with the flags.
pub(super) fn help() -> String {
    let mut text = "Flags, each also as a variable such as ETCD_DATA_DIR:\n".to_owned();
    for (name, kind, default, about) in FLAGS {
        let default =
            if default.is_empty() { String::new() } else { format!(" [default: {default}]") };
        let value = if *kind == SWITCH { String::new() } else { format!(" <{kind}>") };
        text += &format!("  --{name}{value}\n          {about}{default}\n");
    }
    text + "\nFlags that tune the internals of etcd are accepted and ignored.\n\n\
        Examples:\n  kiva etcd --data-dir data\n  \
        kiva etcd --data-dir data --restore-from snapshot.db"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str, variables: &[(&str, &str)]) -> Result<EtcdFlags, String> {
        let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        EtcdFlags::parse(line.split_whitespace().map(str::to_owned).collect(), variables)
            .map_err(|it| it.message)
    }

    #[test]
    fn flags_have_the_syntax_of_go_and_win_over_variables() {
        let variables = [("ETCD_NAME", "b"), ("ETCD_MAX_TXN_OPS", "7"), ("ETCD_VERSION", "3")];
        let line = "-name a --pre-vote --experimental-watch-progress-notify-interval=5s";
        let flags = parse(line, &variables).unwrap();
        assert_eq!(
            ["name", "max-txn-ops", "watch-progress-notify-interval"].map(|it| flags.text(it)),
            ["a", "7", "5s"]
        );
        assert_eq!(flags.ignored(), ["pre-vote"]);
        assert_eq!(parse("--nmae a", &[]).unwrap_err(), "unknown flag \"nmae\"");
        assert_eq!(parse("--name", &[]).unwrap_err(), "--name needs a value");
    }

    #[test]
    fn flags_for_tls_are_switches_variables_or_sections_of_a_file() {
        let line = "--client-cert-auth --auto-tls=false --peer-client-cert-auth=yes";
        let flags = parse(line, &[("ETCD_PEER_AUTO_TLS", "true")]).unwrap();
        assert_eq!(
            ["client-cert-auth", "auto-tls", "peer-client-cert-auth", "peer-auto-tls"]
                .map(|name| flags.is_set(name).ok()),
            [Some(true), Some(false), None, Some(true)]
        );
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "client-transport-security:\n  cert-file: a\n  key-file:\n\
                    peer-transport-security:\n  cert-file: b\n  allowed-cn: [c, d]\n";
        std::fs::write(&file, text).unwrap();
        let flags = parse(&format!("--config-file {}", file.path().display()), &[]).unwrap();
        assert_eq!(
            ["cert-file", "key-file", "peer-cert-file", "peer-cert-allowed-cn"]
                .map(|name| flags.text(name)),
            ["a", "", "b", "c,d"]
        );
    }

    #[test]
    fn durations_are_those_of_go() {
        let parsed =
            ["1h30m", "1.5s", "100ms", "0", "5", "-1s", "1d"].map(|it| duration_ms("", it).ok());
        assert_eq!(parsed, [Some(5_400_000), Some(1_500), Some(100), Some(0), None, None, None]);
    }
}
