//! Parser for network addresses: `HOST:PORT`, with or without `http://`.

use std::net::Ipv6Addr;

/// Reason for rejecting an address. The text continues a sentence that names the address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The address is empty.
    #[error("is empty, expected HOST:PORT")]
    Empty,
    /// The address asks for encryption.
    #[error("asks for TLS, but no certificates are set: set them, or write {0}")]
    Tls(String),
    /// The address has another protocol, or a path.
    #[error("is a URL with another protocol or a path, expected HOST:PORT")]
    Url,
    /// The port is missing.
    #[error("has no port, expected HOST:PORT such as {0}:2379")]
    NoPort(String),
    /// The port is not a number up to 65535.
    #[error("has `{0}` for a port, expected a number up to 65535")]
    Port(String),
    /// An IPv6 address without brackets, which cannot be told from its port.
    #[error("has colons but no brackets: write an IPv6 address like [::1]:2379")]
    UnbracketedIpv6,
    /// The host has characters that no host name has.
    #[error("has `{0}` for a host, expected a name or an IP address")]
    Host(String),
}

/// Returns `HOST:PORT`, without surrounding spaces, `http://` and a trailing slash.
pub fn parse(written: &str) -> Result<&str, AddressError> {
    let written = written.trim();
    let bare = match written.split_once("://") {
        None => written,
        Some((scheme, rest)) => match scheme.to_ascii_lowercase().as_str() {
            "http" => rest.strip_suffix('/').unwrap_or(rest),
            "https" | "grpcs" | "tls" => {
                return Err(AddressError::Tls(rest.trim_end_matches('/').to_owned()));
            }
            _ => return Err(AddressError::Url),
        },
    };
    if bare.is_empty() {
        return Err(AddressError::Empty);
    }
    if bare.contains('/') {
        return Err(AddressError::Url);
    }
    let (host, port) = match bare.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => {
            if host.parse::<Ipv6Addr>().is_err() {
                return Err(AddressError::Host(format!("[{host}]")));
            }
            (host, rest.strip_prefix(':'))
        }
        None => match bare.rsplit_once(':') {
            Some((host, _)) if host.contains(':') => return Err(AddressError::UnbracketedIpv6),
            Some((host, port)) => (host, Some(port)),
            None => (bare, None),
        },
    };
    let is_part = |letter: char| letter.is_alphanumeric() || "-_.:".contains(letter);
    if host.is_empty() || !host.chars().all(is_part) {
        return Err(AddressError::Host(host.to_owned()));
    }
    match port {
        // A number alone is more often a port than a host.
        None if host.parse::<u16>().is_ok() => Err(AddressError::Host(String::new())),
        None => Err(AddressError::NoPort(bare.to_owned())),
        Some(port) if port.parse::<u16>().is_err() => Err(AddressError::Port(port.to_owned())),
        Some(_) => Ok(bare),
    }
}

/// Splits a comma-separated list of addresses and skips empty items.
pub fn split_list<'a>(written: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let all = written.into_iter().flat_map(|part| part.split(','));
    all.map(str::trim).filter(|address| !address.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_forms_of_addresses_are_accepted() {
        for (written, address) in [
            ("db1:2379", "db1:2379"),
            (" 127.0.0.1:2379 ", "127.0.0.1:2379"),
            ("http://db1:2379/", "db1:2379"),
            ("HTTP://db1:2379", "db1:2379"),
            ("[::1]:2379", "[::1]:2379"),
            ("my_host.example-1.org:0", "my_host.example-1.org:0"),
        ] {
            assert_eq!(parse(written), Ok(address));
        }
        let two = ["a:1", "b:2"];
        assert_eq!(split_list(["a:1, b:2,"]), two);
        assert_eq!(split_list(["a:1", " b:2", ""]), two);
        assert_eq!(split_list([" ", ","]), [] as [&str; 0]);
    }

    #[test]
    fn errors_name_the_invalid_part() {
        for (written, words) in [
            ("", "is empty"),
            ("http://", "is empty"),
            ("https://db1:2379", "or write db1:2379"),
            ("etcd://db1:2379", "another protocol"),
            ("http://db1:2379/pd", "another protocol"),
            ("db1", "has no port, expected HOST:PORT such as db1:2379"),
            ("[::1]", "has no port, expected HOST:PORT such as [::1]:2379"),
            ("db1:", "has `` for a port"),
            ("db1:http", "has `http` for a port"),
            ("db1:65536", "has `65536` for a port"),
            ("::1", "no brackets"),
            ("::1:2379", "no brackets"),
            ("a:b:1", "no brackets"),
            ("[a]:1", "has `[a]` for a host"),
            (":2379", "has `` for a host"),
            ("2379", "has `` for a host"),
            ("db1 db2:2379", "has `db1 db2` for a host"),
            ("user@db1:2379", "has `user@db1` for a host"),
        ] {
            let error = parse(written).expect_err(written).to_string();
            assert!(error.contains(words), "{written}: {error}");
        }
    }
}
