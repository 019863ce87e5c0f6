//! End-to-end tests of the `kiva` binary: real processes on free ports.
//!
//! | module | tests |
//! |---|---|
//! | `help` | help texts and usage errors |
//! | `serve` | ready lines, ports, signals, configuration |
//! | `cluster` | schedulers and stores as separate processes |
//! | `connecting` | wrong addresses |
//! | `tls` | certificates, authorization, the change to TLS under load |
//! | `ctl` | commands, output and exit statuses |
//! | `txn` | atomic operations, locks and outcomes of `kiva ctl txn` |
//! | `output` | every command with a closed and with a full output |
//! | `etcd` | etcd's API |
//! | `files` | import and export |
//! | `watch` | change feed |
//! | `txn_service` | transactions and watches in JSON and gRPC |
//! | `backup` | backup and restore |
//! | `recover` | recovery from lost majorities |
//! | `inspect` | consistency check, inspection of stopped stores |
//! | `aging` | damaged files, salvage, manual compaction |
//! | `limits` | requests past each limit, under a cap on memory |
//! | `monitoring` | probes, metrics, logs |
//! | `bench` | JSON output and verification |
//! | `upgrade` | cluster versions, drains, checks of the configuration |
//! | `permits` | permits to stop stores, members and zones |
//! | `debug` | events and debug bundles |
//! | `zones` | preferred zones, and the settings for distant stores |
//! | `readme` | examples of the README |
//! | `durable` | syncs of new files and folders |
//! | `crash` | durability after `kill -9` under write load |

mod accounts;
mod aging;
mod backup;
mod bench;
mod cluster;
mod connecting;
mod crash;
mod ctl;
mod debug;
#[cfg(target_os = "linux")]
mod durable;
mod etcd;
mod files;
mod help;
mod inspect;
mod limits;
mod monitoring;
mod output;
mod permits;
mod process;
mod readme;
mod recover;
mod serve;
mod status;
mod tls;
mod txn;
mod txn_service;
mod upgrade;
mod watch;
mod zones;
