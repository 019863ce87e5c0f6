//! Settings and checks that all servers share.

mod connections;
mod security;

use std::net::SocketAddr;
use std::path::PathBuf;

use kiva_base::address;

pub use connections::ConnectionConfig;
pub use security::{NodeSecurity, SecurityConfig, TlsSetting};

/// Reasons why a configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ServerConfigError {
    /// Unreadable file.
    #[error("cannot read {path}: {source}", path = path.display())]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// Invalid TOML, or an unknown field.
    #[error("{path}: {source}", path = path.display())]
    Parse {
        /// Path of the file.
        path: PathBuf,
        /// Position and cause.
        source: toml::de::Error,
    },
    /// Unusable certificate or key.
    #[error(transparent)]
    Tls(#[from] kiva_net::TlsFileError),
    /// Invalid value of a field.
    #[error("`{field}` {reason}")]
    Field {
        /// Section and field, as in the file.
        field: &'static str,
        /// Text that follows the name of the field.
        reason: String,
    },
}

/// Error for an invalid value of a field.
pub fn invalid(field: &'static str, reason: impl Into<String>) -> ServerConfigError {
    ServerConfigError::Field { field, reason: reason.into() }
}

/// Parses a list of addresses as `HOST:PORT`. An empty list has none.
pub fn addresses<'a>(
    field: &'static str,
    written: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<String>, ServerConfigError> {
    let all = address::split_list(written).into_iter();
    all.map(|address| check_address(field, address).map(str::to_owned)).collect()
}

/// Parses `HOST:PORT`, with or without a URL scheme.
pub fn check_address<'a>(
    field: &'static str,
    address: &'a str,
) -> Result<&'a str, ServerConfigError> {
    address::parse(address)
        .map_err(|error| invalid(field, format!("is `{address}`, which {error}")))
}

/// Checks that the address for other machines is usable: a wildcard address needs an advertised
/// one.
pub fn check_advertised(
    field: &'static str,
    bound: &str,
    advertised: Option<&str>,
) -> Result<(), ServerConfigError> {
    if let Some(advertised) = advertised {
        let bare = advertised.rsplit("://").next().unwrap_or(advertised);
        return match bare.parse::<SocketAddr>() {
            Ok(address) if address.ip().is_unspecified() => {
                let reason = format!("is advertised as {advertised}, which is not reachable");
                Err(invalid(field, reason))
            }
            _ => check_address(field, bare).map(|_| ()),
        };
    }
    match bound.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() => Err(invalid(
            field,
            format!("is the wildcard {bound}: set an advertised address that others can dial"),
        )),
        _ => Ok(()),
    }
}

/// Returns the address that others dial: the `advertised` one, or else the `listening` one with the
/// port that is `bound`. A host name stays a name, because certificates are issued for it, and
/// because its IP address may change.
pub fn advertised_address(advertised: Option<&str>, listening: &str, bound: SocketAddr) -> String {
    match (advertised, listening.rsplit_once(':')) {
        (Some(advertised), _) => advertised.to_owned(),
        (None, Some((name, _))) if listening.parse::<SocketAddr>().is_err() => {
            format!("{name}:{}", bound.port())
        }
        (None, _) => bound.to_string(),
    }
}

/// Checks that a value, if it is set, lies between `first` and `last`.
pub fn check_range(
    field: &'static str,
    value: Option<u32>,
    first: u32,
    last: u32,
) -> Result<(), ServerConfigError> {
    match value {
        Some(value) if !(first..=last).contains(&value) => {
            Err(invalid(field, format!("is {value}, expected {first} to {last}")))
        }
        _ => Ok(()),
    }
}
