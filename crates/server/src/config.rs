//! Configuration of a server: TOML with one struct per section; unknown fields are refused.
//!
//! Flags take precedence over the file, and the file over the defaults: a command loads the file
//! with [`Config::load`], applies its flags, and validates the result. Settings that must agree in
//! the whole cluster are `Option`s: if omitted, the cluster's value applies.

use std::fs;
use std::path::Path;

use serde::Deserialize;

pub use kiva_server_etcd::EtcdConfig;
pub use kiva_server_rpc::config::{
    ConnectionConfig, NodeSecurity, SecurityConfig, ServerConfigError, TlsSetting, check_advertised,
};
pub use kiva_server_scheduler::config::{BootstrapMode, SchedulerConfig};
pub use kiva_server_store::config::{MemoryBudget, StoreConfig};

/// Complete configuration.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct Config {
    /// Section of the scheduler.
    pub scheduler: SchedulerConfig,
    /// Section of the store.
    pub store: StoreConfig,
    /// Section of TLS, for both.
    pub security: SecurityConfig,
}

impl Config {
    /// Loads a file; omitted fields have their defaults. Validation follows after the flags have
    /// been applied.
    pub fn load(path: &Path) -> Result<Self, ServerConfigError> {
        let text = fs::read_to_string(path)
            .map_err(|source| ServerConfigError::Read { path: path.to_owned(), source })?;
        toml::from_str(&text)
            .map_err(|source| ServerConfigError::Parse { path: path.to_owned(), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheduler_reference_file_is_the_default() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../config/scheduler.toml");
        assert_eq!(Config::load(&path).unwrap().scheduler, SchedulerConfig::default());
    }

    #[test]
    fn an_unknown_field_is_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scheduler.toml");
        fs::write(&path, "[scheduler]\ndata-dri = \"x\"\n").unwrap();
        let error = Config::load(&path).unwrap_err().to_string();
        assert!(error.contains("scheduler.toml") && error.contains("data-dri"), "{error}");
        let missing = Config::load(&dir.path().join("none")).unwrap_err().to_string();
        assert!(missing.contains("none"), "{missing}");
    }

    #[test]
    fn the_store_reference_file_is_the_default() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../config/store.toml");
        assert_eq!(Config::load(&path).unwrap().store, StoreConfig::default());
    }
}
