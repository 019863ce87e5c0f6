//! Options of a cluster in one process.

use kiva_client::ApiVersion;
use kiva_server::config::{Config, SchedulerConfig, SecurityConfig, StoreConfig};

/// Options of a cluster in one process.
#[derive(Clone, Debug, Default)]
pub struct ClusterOptions {
    /// Number of stores. More than one replicates the data, which is useful for tests. Default: as
    /// many as the directory has, and one for a new cluster.
    pub stores: Option<u16>,
    /// API version of a new cluster. Default: version 1. An existing cluster has its own, and a
    /// different one is refused.
    pub api_version: Option<ApiVersion>,
    /// Settings as in a configuration file, without addresses and directories. The stores share
    /// `store.memory_bytes`.
    pub config: Config,
}

/// Setting that a cluster in one process chooses itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{0}` is set by the cluster itself: remove it")]
pub struct OwnedSetting(
    /// Section and field, as in the configuration file.
    pub &'static str,
);

impl ClusterOptions {
    /// Refuses settings that would be ignored.
    pub fn validate(&self) -> Result<(), OwnedSetting> {
        let scheduler = SchedulerConfig::default();
        let store = StoreConfig::default();
        let given = &self.config.scheduler;
        let stores = &self.config.store;
        let fields = [
            ("scheduler.name", given.name != scheduler.name),
            ("scheduler.data-dir", given.data_dir != scheduler.data_dir),
            ("scheduler.addr", given.addr != scheduler.addr),
            ("scheduler.peer-addr", given.peer_addr != scheduler.peer_addr),
            ("scheduler.advertise-addr", given.advertise_addr.is_some()),
            ("scheduler.advertise-peer-addr", given.advertise_peer_addr.is_some()),
            ("scheduler.initial-cluster", given.initial_cluster.is_some()),
            ("scheduler.join", given.join.is_some()),
            ("store.data-dir", stores.data_dir != store.data_dir),
            ("store.schedulers", stores.schedulers != store.schedulers),
            ("store.addr", stores.addr != store.addr),
            ("store.advertise-addr", stores.advertise_addr.is_some()),
            ("security", self.config.security != SecurityConfig::default()),
            ("store.status-addr", stores.status_addr != store.status_addr),
            ("store.advertise-status-addr", stores.advertise_status_addr.is_some()),
        ];
        match fields.iter().find(|(_, is_given)| *is_given) {
            Some((field, _)) => Err(OwnedSetting(field)),
            None => Ok(()),
        }
    }

    /// Settings of a scheduler member.
    pub(crate) fn scheduler(&self) -> SchedulerConfig {
        let api_version = self.api_version.map(|version| version.to_string());
        SchedulerConfig {
            api_version: api_version.or_else(|| self.config.scheduler.api_version.clone()),
            // All nodes change their binary together here, so nothing is gained by waiting.
            upgrade_delay_ms: self.config.scheduler.upgrade_delay_ms.or(Some(0)),
            ..self.config.scheduler.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_would_be_ignored_is_refused() {
        let mut options = ClusterOptions::default();
        assert_eq!(options.validate(), Ok(()));
        options.config.store.memory_bytes += 1;
        assert_eq!(options.validate(), Ok(()));
        options.config.store.addr = "127.0.0.1:1".to_owned();
        assert_eq!(options.validate(), Err(OwnedSetting("store.addr")));
    }
}
