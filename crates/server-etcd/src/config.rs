//! Settings of etcd's API.

use std::path::PathBuf;
use std::time::Duration;

use kiva_etcd::auth::TokenExpiry;
use kiva_etcd::backup::directory::DataOrigin;
use kiva_server_rpc::config::{ServerConfigError, check_range, invalid};
use kiva_server_rpc::limits::ETCD_REQUEST_SIZE_MAX;
use kiva_server_rpc::resources::MemoryLimit;
use serde::Deserialize;

use crate::follow::FollowConfig;

/// Section `[scheduler.etcd]`.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct EtcdConfig {
    /// Largest write request in bytes. Default 1572864.
    pub max_request_bytes: u32,
    /// Most operations in a branch of a transaction. Default 128.
    pub max_txn_ops: u32,
    /// Size of the data at which the alarm `NOSPACE` is raised. Default 0: none.
    pub quota_bytes: u64,
    /// Interval of progress notifications for idle watches, in milliseconds. Default 600000.
    pub progress_interval_ms: u64,
    /// Age of history at which it is compacted, in milliseconds. Default 0: clients compact.
    pub retention_ms: u64,
    /// Number of revisions beyond which history is compacted. Default 0: clients compact.
    pub retention_revisions: u64,
    /// Time after which an unused token expires, in milliseconds. Default 300000.
    pub token_ttl_ms: u64,
    /// Cost of password hashes. Default 10.
    pub bcrypt_cost: u32,
    /// Size of the block cache in bytes. Default 268435456, or a quarter of the memory that the
    /// process may use if that is less.
    pub cache_bytes: u64,
    /// Entries that the Raft log keeps for a slow member; beyond them it gets a snapshot. Default
    /// 128000.
    pub log_entries_max: u64,
    /// Advertised URLs of a member that serves etcd's API alone; empty on a scheduler.
    #[serde(skip)]
    pub standalone_urls: Vec<String>,
    /// Token that the initial members of such a cluster share; empty to match any.
    #[serde(skip)]
    pub cluster_token: String,
    /// True if no flag names the peer URL, so that a stored one stays.
    #[serde(skip)]
    pub keeps_peer_url: bool,
    /// Origin of `restore_from`, if that is or was the database in a directory of etcd.
    #[serde(skip)]
    pub data_origin: Option<DataOrigin>,
    /// Origins of other sites whose pages may use such a member; `*` for all.
    #[serde(skip)]
    pub cors_origins: Vec<String>,
    /// Most learners; `None` for no limit.
    #[serde(skip)]
    pub learners_max: Option<usize>,
    /// Running etcd that a new cluster copies until its takeover.
    #[serde(skip)]
    pub follow: Option<FollowConfig>,
    /// Directory for the Raft logs of both groups, instead of the data directory.
    #[serde(skip)]
    pub wal_dir: Option<PathBuf>,
    /// Backup with the initial data of a new cluster.
    #[serde(skip)]
    pub restore_from: Option<PathBuf>,
    /// True if that backup is restored without a valid checksum.
    #[serde(skip)]
    pub skips_hash_check: bool,
    /// True if the TTL of a token counts from the login instead of its last use.
    #[serde(skip)]
    pub has_jwt_tokens: bool,
    /// True if the common name of a client's certificate is its user, unless it sends a token.
    /// Always so on a scheduler with TLS.
    #[serde(skip)]
    pub has_certificate_users: bool,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        let member = kiva_etcd::Options::default();
        Self {
            max_request_bytes: member.request_size_max as u32,
            max_txn_ops: member.txn_ops_max as u32,
            quota_bytes: 0,
            progress_interval_ms: member.progress_interval.as_millis() as u64,
            retention_ms: 0,
            retention_revisions: 0,
            token_ttl_ms: member.token_ttl.as_millis() as u64,
            bcrypt_cost: 10,
            cache_bytes: (MemoryLimit::of_process().bytes() / 4).min(256 << 20),
            log_entries_max: 128_000,
            standalone_urls: Vec::new(),
            cluster_token: String::new(),
            keeps_peer_url: false,
            data_origin: None,
            cors_origins: Vec::new(),
            learners_max: None,
            follow: None,
            wal_dir: None,
            restore_from: None,
            skips_hash_check: false,
            has_jwt_tokens: false,
            has_certificate_users: false,
        }
    }
}

impl EtcdConfig {
    /// Checks all fields.
    pub fn validate(&self) -> Result<(), ServerConfigError> {
        check_range(
            "scheduler.etcd.max-request-bytes",
            Some(self.max_request_bytes),
            1,
            ETCD_REQUEST_SIZE_MAX as u32,
        )?;
        check_range("scheduler.etcd.bcrypt-cost", Some(self.bcrypt_cost), 4, 31)?;
        if self.log_entries_max == 0 {
            return Err(invalid("scheduler.etcd.log-entries-max", "must be at least 1"));
        }
        if self.retention_ms > 0 && self.retention_revisions > 0 {
            return Err(invalid(
                "scheduler.etcd.retention-ms",
                "cannot be combined with `retention-revisions`",
            ));
        }
        Ok(())
    }

    /// Returns true if the client port serves nothing but etcd's API.
    pub fn is_standalone(&self) -> bool {
        !self.standalone_urls.is_empty()
    }

    pub(crate) fn member_options(&self) -> kiva_etcd::Options {
        kiva_etcd::Options {
            request_size_max: self.max_request_bytes as usize,
            txn_ops_max: self.max_txn_ops as usize,
            quota_bytes: i64::try_from(self.quota_bytes).ok().filter(|quota| *quota > 0),
            progress_interval: Duration::from_millis(self.progress_interval_ms.max(100)),
            token_ttl: Duration::from_millis(self.token_ttl_ms),
            token_expiry: if self.has_jwt_tokens {
                TokenExpiry::AfterLogin
            } else {
                TokenExpiry::AfterLastUse
            },
            run_blocking: kiva_server_rpc::runtime::spawn_read,
            ..Default::default()
        }
    }
}
