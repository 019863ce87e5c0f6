//! Connection flags shared by `ctl` and `bench`.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Once, OnceLock};
use std::time::Duration;

use clap::{Args, ValueEnum};
use futures_util::future::BoxFuture;
use kiva_client::{ApiVersion, Client, Options, SchedulerError};
use kiva_net::Dialer;

use crate::exit::CliError;
use crate::output::note;
use crate::tls::TlsPathArgs;

/// Flags for the connection to a cluster.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Connection")]
pub struct ConnectionArgs {
    /// Client addresses of the schedulers; one reachable member is enough
    #[arg(
        long,
        value_name = "ADDR,…",
        value_delimiter = ',',
        default_value = "127.0.0.1:2379",
        env = "KIVA_SCHEDULERS",
        hide_env_values = true,
        global = true
    )]
    pub schedulers: Vec<String>,
    /// API version of the cluster [default: ask the cluster]
    #[arg(long, value_enum, global = true)]
    api_version: Option<ApiVersionArg>,
    /// Keyspace name, for API version 2
    #[arg(long, value_name = "NAME", default_value = "DEFAULT", global = true)]
    pub keyspace: String,
    /// Time for which an operation, with its retries, may make no progress
    #[arg(
        long,
        value_name = "SECONDS",
        value_parser = parse_seconds,
        default_value = "10",
        global = true
    )]
    pub timeout: Duration,
    #[command(flatten)]
    tls: TlsPathArgs,
    #[arg(skip)]
    cluster_api_version: OnceLock<ApiVersion>,
}

impl ConnectionArgs {
    /// Returns the API version. Without the flag, that is 1 until [`Self::connect`] has asked.
    pub fn api_version(&self) -> ApiVersion {
        let asked = self.cluster_api_version.get().copied();
        self.api_version.map(Into::into).or(asked).unwrap_or(ApiVersion::V1)
    }

    /// Returns the client options.
    pub fn options(&self) -> Options {
        Options {
            api_version: self.api_version(),
            keyspace: self.keyspace.clone(),
            timeout: self.timeout,
            // The standard library seeds its hasher from the system's random generator.
            seed: RandomState::new().hash_one(std::process::id()),
            ..Options::default()
        }
    }

    /// Returns the opener of all connections.
    pub fn dialer(&self) -> Result<Dialer, CliError> {
        self.tls.dialer()
    }

    /// Connects to the cluster, with the API version of the flag or else with the cluster's own.
    pub fn connect(&self, options: Options) -> BoxFuture<'_, Result<Client, CliError>> {
        Box::pin(async move {
            let client = self.connect_exactly(options.clone()).await?;
            if self.api_version.is_none() && self.cluster_api_version.get().is_none() {
                let asked = match client.scheduler().api_version().await {
                    // TiKV's scheduler has no such call.
                    Err(SchedulerError::Refused(_)) => ApiVersion::V1,
                    answer => answer?,
                };
                self.cluster_api_version.get_or_init(|| asked);
            }
            let api_version = self.api_version();
            if api_version != ApiVersion::V2 && self.keyspace != Options::default().keyspace {
                static NOTED: Once = Once::new();
                NOTED.call_once(|| note("--keyspace is ignored: keyspaces need --api-version 2"));
            }
            if api_version == options.api_version {
                return Ok(client);
            }
            self.connect_exactly(Options { api_version, ..options }).await
        })
    }

    /// Connects with the API version of `options`.
    pub fn connect_exactly(&self, options: Options) -> BoxFuture<'_, Result<Client, CliError>> {
        Box::pin(async move {
            Ok(Client::connect_over(self.dialer()?, &self.schedulers, options).await?)
        })
    }
}

/// API version as a flag value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ApiVersionArg {
    /// Raw keys without TTL, and transactions, in the same regions
    #[value(name = "1")]
    V1,
    /// Raw keys with TTL, no transactions
    #[value(name = "1ttl")]
    V1Ttl,
    /// Keyspaces, with raw keys with TTL and transactions
    #[value(name = "2")]
    V2,
}

impl ApiVersionArg {
    /// Returns the value for a configuration file.
    pub fn to_setting(self) -> String {
        match self {
            Self::V1 => "1",
            Self::V1Ttl => "1ttl",
            Self::V2 => "2",
        }
        .to_owned()
    }
}

impl From<ApiVersionArg> for ApiVersion {
    fn from(version: ApiVersionArg) -> Self {
        match version {
            ApiVersionArg::V1 => Self::V1,
            ApiVersionArg::V1Ttl => Self::V1Ttl,
            ApiVersionArg::V2 => Self::V2,
        }
    }
}

/// Parses a duration in seconds, above zero and up to a day; fractions are allowed.
pub fn parse_seconds(argument: &str) -> Result<Duration, String> {
    let seconds: f64 = argument.parse().map_err(|_| "not a number of seconds".to_owned())?;
    if seconds > 0.0 && seconds <= 86_400.0 {
        Ok(Duration::from_secs_f64(seconds))
    } else {
        Err("must be above 0 and at most 86400 seconds".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_positive_and_finite() {
        assert_eq!(parse_seconds("0.5"), Ok(Duration::from_millis(500)));
        for wrong in ["0", "-1", "NaN", "inf", "86401", "ten", ""] {
            assert!(parse_seconds(wrong).is_err(), "{wrong}");
        }
    }
}
