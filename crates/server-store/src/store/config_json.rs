//! Configuration of a store, under the names and in the units of TiKV. Tools adapt to some
//! settings, such as the API version and the region size.
//!
//! Each setting is listed here explicitly, so that no other one is published by accident.

use kiva_base::api_version::ApiVersion;
use serde_json::{Value, json};

use crate::config::StoreConfig;

/// Response of `/config`.
pub(crate) fn config(config: &StoreConfig, api: ApiVersion, cache_bytes: u64) -> Value {
    json!({
        "slow-log-threshold": format!("{}ms", config.slow_query_ms),
        "storage": {
            "api-version": if api == ApiVersion::V2 { 2 } else { 1 },
            "enable-ttl": api != ApiVersion::V1,
            "data-dir": config.data_dir.to_string_lossy(),
            "block-cache": { "capacity": size(cache_bytes) },
        },
        "server": {
            "addr": config.addr,
            "advertise-addr": config.advertise_addr,
            "status-addr": config.status_addr,
            "labels": config.labels,
            "grpc-concurrency": config.grpc_threads(),
        },
        "pd": { "endpoints": config.schedulers },
        "pessimistic-txn": {
            "in-memory": !config.replicate_pessimistic_locks,
            "pipelined": !config.replicate_pessimistic_locks,
        },
        "coprocessor": {
            "region-max-size": size(config.region_max_bytes),
            "region-split-size": size(config.region_piece_bytes),
            "region-max-keys": config.region_max_keys,
            "region-split-keys": config.region_piece_keys,
        },
        // There is no log backup. TiDB reads the interval every minute all the same, and warns if
        // it is missing.
        "log-backup": { "enable": false, "max-flush-interval": "3m" },
        "memory-usage-limit": size(config.memory_bytes()),
    })
}

/// Size in the largest unit of which it is a whole number.
fn size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let whole = units.iter().find(|(bits, _)| bytes > 0 && bytes.trailing_zeros() >= *bits);
    whole.map_or(format!("{bytes}B"), |(bits, unit)| format!("{}{unit}", bytes >> bits))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_lose_nothing() {
        let sizes = [0, 1023, 1 << 10, 96 << 20, 3 << 29, 2 << 40].map(size);
        assert_eq!(sizes, ["0B", "1023B", "1KiB", "96MiB", "1536MiB", "2TiB"]);
    }
}
