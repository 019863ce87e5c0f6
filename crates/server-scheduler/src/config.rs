//! Settings of a scheduler member.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kiva_base::address;
pub use kiva_control::member::BootstrapMode;
use kiva_scheduler::limits::{REPLICAS_MAX, STORE_DOWN_MS_MAX, STORE_DOWN_MS_MIN};
use kiva_scheduler::{ApiVersion, RequestedSettings};
use kiva_server_etcd::EtcdConfig;
use kiva_server_rpc::config::{
    ConnectionConfig, ServerConfigError, addresses, check_address, check_advertised, check_range,
    invalid,
};
use kiva_server_transport::replicas::ENGINE_FOLDER;
use serde::Deserialize;

use crate::limits::{TICK_MS_MAX, TICK_MS_MIN};

/// Configuration of a scheduler member.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct SchedulerConfig {
    /// Name of this member, unique in the cluster. Required; no default.
    pub name: String,
    /// Data directory, created if missing. Required; no default.
    pub data_dir: PathBuf,
    /// Listening address for clients and stores. Default `127.0.0.1:2379`.
    pub addr: String,
    /// Listening address for other members. Default `127.0.0.1:2380`.
    pub peer_addr: String,
    /// Address that clients and stores dial; set it when it differs from `addr`. Default: `addr`.
    pub advertise_addr: Option<String>,
    /// Address that other members dial. Default: `peer_addr`.
    pub advertise_peer_addr: Option<String>,
    /// API version of the cluster: `1`, `1ttl` or `2`. Default: that of the existing cluster, and
    /// `1` for a new one.
    pub api_version: Option<String>,
    /// Number of replicas per region. Default: that of the existing cluster, and 3 for a new one.
    pub replicas: Option<u32>,
    /// Interval of Raft ticks in milliseconds. Default: that of the existing cluster, and 50 for a
    /// new one. Elections begin after ten ticks, or after the setting `election-timeout-ms`.
    pub tick_ms: Option<u32>,
    /// Time without heartbeats after which a store counts as down and its peers are replaced, in
    /// milliseconds. Default: 1800000, half an hour. Lower it if failed stores never come back.
    /// Applies until it is changed with `kiva ctl config set`.
    pub store_down_ms: Option<u32>,
    /// Store labels that isolate the replicas of a region, from the largest failure domain to the
    /// smallest, such as `["zone", "host"]`. Default: none. Applies until it is changed with `kiva
    /// ctl config set`.
    pub location_labels: Option<Vec<String>>,
    /// Zone of this member, as in the label `zone` of stores. Default: none.
    pub zone: Option<String>,
    /// Artificial round-trip time of Raft messages between zones in milliseconds, for experiments.
    /// Default 0.
    pub zone_latency_ms: u16,
    /// Members that create a cluster together, `NAME=PEERADDR,…`, identical for each of them. Used
    /// only with an empty data directory. Default: this member alone.
    pub initial_cluster: Option<String>,
    /// Client addresses of members of a cluster to join, `ADDR,…`. Used only with an empty data
    /// directory. Default: none.
    pub join: Option<String>,
    /// Time from the start of the last node with a new binary to the automatic finish of the
    /// upgrade, in milliseconds. The value of the leader counts. Default: 86400000, a day.
    pub upgrade_delay_ms: Option<u32>,
    /// True if this member confirms timestamps and reads, also those of etcd's API, with a quorum
    /// instead of its lease. For a virtual machine that may be paused or migrated. Default false.
    pub quorum_reads: bool,
    /// Version of PD and TiKV that the scheduler reports for itself and for all stores. Tools check
    /// it, and Kiva behaves the same. The value of the leader counts. Default `8.5.0`.
    pub reported_version: String,
    /// Ceilings and keepalive of the connections of clients.
    pub connections: ConnectionConfig,
    /// Settings of etcd's API.
    pub etcd: EtcdConfig,
}

impl Default for SchedulerConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            data_dir: PathBuf::new(),
            addr: "127.0.0.1:2379".to_owned(),
            peer_addr: "127.0.0.1:2380".to_owned(),
            advertise_addr: None,
            advertise_peer_addr: None,
            api_version: None,
            replicas: None,
            tick_ms: None,
            store_down_ms: None,
            location_labels: None,
            zone: None,
            zone_latency_ms: 0,
            initial_cluster: None,
            join: None,
            upgrade_delay_ms: None,
            quorum_reads: false,
            reported_version: kiva_server_rpc::REPORTED_VERSION.to_owned(),
            connections: ConnectionConfig::default(),
            etcd: EtcdConfig::default(),
        }
    }
}

impl SchedulerConfig {
    /// Checks all fields and their combinations before anything is opened.
    pub fn validate(&self) -> Result<(), ServerConfigError> {
        if self.name.is_empty() {
            return Err(invalid("scheduler.name", "is missing: set a unique name for this member"));
        }
        if self.name.contains(['=', ',']) {
            return Err(invalid("scheduler.name", "must not contain `=` or `,`"));
        }
        if self.data_dir.as_os_str().is_empty() {
            return Err(invalid("scheduler.data-dir", "is missing: set a directory"));
        }
        self.connections.validate()?;
        check_address("scheduler.addr", &self.addr)?;
        check_address("scheduler.peer-addr", &self.peer_addr)?;
        check_advertised("scheduler.addr", &self.addr, self.advertise_addr.as_deref())?;
        let advertised = self.advertise_peer_addr.as_deref();
        check_advertised("scheduler.peer-addr", &self.peer_addr, advertised)?;
        self.settings()?;
        self.etcd.validate()?;
        let version = &self.reported_version;
        let is_number = |part: &str| part.parse::<u16>().is_ok_and(|it| it.to_string() == part);
        if version.split('.').count() != 3 || !version.split('.').all(is_number) {
            let reason = format!("is `{version}`, expected three numbers such as 7.5.0");
            return Err(invalid("scheduler.reported-version", reason));
        }
        check_range(
            "scheduler.store-down-ms",
            self.store_down_ms,
            STORE_DOWN_MS_MIN,
            STORE_DOWN_MS_MAX,
        )?;
        self.bootstrap_mode().map(|_| ())
    }

    /// Wanted values of the settings that must agree in the cluster.
    pub fn settings(&self) -> Result<RequestedSettings, ServerConfigError> {
        let api_version = self
            .api_version
            .as_deref()
            .map(str::parse::<ApiVersion>)
            .transpose()
            .map_err(|error| invalid("scheduler.api-version", format!("is wrong: {error}")))?;
        check_range("scheduler.replicas", self.replicas, 1, REPLICAS_MAX)?;
        check_range("scheduler.tick-ms", self.tick_ms, TICK_MS_MIN, TICK_MS_MAX)?;
        Ok(RequestedSettings { api_version, replicas: self.replicas, tick_ms: self.tick_ms })
    }

    /// Address that other members dial.
    pub fn advertised_peer_addr(&self) -> &str {
        self.advertise_peer_addr.as_deref().unwrap_or(&self.peer_addr)
    }

    /// Returns true if a start would create a new cluster with this member alone.
    pub fn creates_cluster_alone(&self) -> bool {
        matches!(self.bootstrap_mode(), Ok(BootstrapMode::NewCluster))
            && !self.data_dir.join(ENGINE_FOLDER).exists()
    }

    /// Founding or joining of a cluster, for an empty data directory.
    pub fn bootstrap_mode(&self) -> Result<BootstrapMode, ServerConfigError> {
        const TOGETHER: &str = "scheduler.initial-cluster";
        const JOIN: &str = "scheduler.join";
        let join = self.join.as_deref().filter(|join| !join.is_empty());
        let members = self.initial_cluster.as_deref().filter(|members| !members.is_empty());
        if let Some(join) = join {
            if members.is_some() {
                return Err(invalid(JOIN, "cannot be combined with `initial-cluster`"));
            }
            return Ok(BootstrapMode::Join(addresses(JOIN, [join])?));
        }
        let Some(members) = members else { return Ok(BootstrapMode::NewCluster) };
        let mut all = BTreeMap::new();
        for member in address::split_list([members]) {
            let Some((name, address)) = member.split_once('=') else {
                return Err(invalid(TOGETHER, format!("has `{member}`, expected NAME=PEERADDR")));
            };
            check_address(TOGETHER, address.rsplit("://").next().unwrap_or(address))?;
            if all.insert(name.to_owned(), address.to_owned()).is_some() {
                return Err(invalid(TOGETHER, format!("names {name} twice")));
            }
        }
        let ours = self.advertised_peer_addr();
        match all.remove(&self.name) {
            None => {
                let names: Vec<_> = all.into_keys().collect();
                let reason =
                    format!("names {}, but this member is {}", names.join(", "), self.name);
                Err(invalid(TOGETHER, reason))
            }
            Some(address) if address != ours => {
                Err(invalid(TOGETHER, format!("says {address}, but this member advertises {ours}")))
            }
            Some(_) if all.is_empty() => Ok(BootstrapMode::NewCluster),
            Some(_) => Ok(BootstrapMode::InitialCluster(all)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> SchedulerConfig {
        SchedulerConfig {
            name: "one".to_owned(),
            data_dir: "data".into(),
            ..SchedulerConfig::default()
        }
    }

    #[test]
    fn a_bad_value_names_its_field() {
        type Change = fn(&mut SchedulerConfig);
        let cases: [(&str, Change); 15] = [
            ("`scheduler.name`", |c| c.name.clear()),
            ("`scheduler.name`", |c| c.name = "a=b".into()),
            ("`scheduler.data-dir`", |c| c.data_dir = PathBuf::new()),
            ("`scheduler.addr`", |c| c.addr = "2379".into()),
            ("`scheduler.addr` is the wildcard 0.0.0.0:1", |c| c.addr = "0.0.0.0:1".into()),
            ("`scheduler.addr` is the wildcard [::]:1", |c| c.addr = "[::]:1".into()),
            ("`scheduler.addr`", |c| c.advertise_addr = Some("http://0.0.0.0:1".into())),
            ("`scheduler.peer-addr`", |c| c.peer_addr = "0.0.0.0:1".into()),
            ("`scheduler.api-version`", |c| c.api_version = Some("3".into())),
            ("`scheduler.replicas`", |c| c.replicas = Some(0)),
            ("`scheduler.tick-ms`", |c| c.tick_ms = Some(1)),
            ("`scheduler.join`", |c| c.join = Some("here".into())),
            ("names two twice", |c| c.initial_cluster = Some("two=a:1,two=b:1".into())),
            ("but this member is one", |c| c.initial_cluster = Some("two=b:1".into())),
            ("advertises 127.0.0.1:2380", |c| c.initial_cluster = Some("one=b:1".into())),
        ];
        for (words, change) in cases {
            let mut config = good();
            change(&mut config);
            let error = config.validate().unwrap_err().to_string();
            assert!(error.contains(words), "{words}: {error}");
        }
    }

    #[test]
    fn valid_configurations_are_accepted() {
        type Change = fn(&mut SchedulerConfig);
        let cases: [Change; 7] = [
            |c| c.join = Some("a:1,http://b:2".into()),
            |c| c.initial_cluster = Some("one=127.0.0.1:2380,two=b:1".into()),
            |_| {},
            |c| c.addr = "localhost:0".into(),
            |c| c.initial_cluster = Some("one=127.0.0.1:2380".into()),
            |c| c.initial_cluster = Some(String::new()),
            |c| {
                c.addr = "0.0.0.0:2379".into();
                c.advertise_addr = Some("http://scheduler.example:2379".into());
            },
        ];
        for change in cases {
            let mut config = good();
            change(&mut config);
            config.validate().unwrap();
        }
    }
}
