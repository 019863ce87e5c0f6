//! Types shared by all crates: ids, keys, timestamps, regions, errors, encodings, clocks.
//!
//! This crate does no I/O, never blocks, and depends on no other layer. A type belongs here when at
//! least two crates need it that may not import each other.
//!
//! | module | contents |
//! |---|---|
//! | [`id`] | ids of clusters, stores, regions and peers; Raft terms |
//! | [`key`] | user keys, stored keys, half-open ranges of stored keys |
//! | [`timestamp`] | transaction timestamps |
//! | [`address`] | parser for network addresses |
//! | [`api_version`] | API versions of a cluster and the stored form of its keys |
//! | [`version`] | cluster versions and feature gates |
//! | [`region`] | regions, their peers and epochs |
//! | [`error`] | region errors and key errors, which clients act on |
//! | [`deadlock`] | detection of deadlocks |
//! | [`codec`] | order-preserving encodings of numbers and byte strings |
//! | [`clock`] | the only source of time and of timers |
//! | [`byte_queue`] | budgets of memory, and the wait for them |
//! | [`map`] | hash maps with a deterministic order |
//! | [`split_mix`] | seeded random numbers |
//! | [`fixtures`] | peers and regions for tests |
//! | [`flaw`] | seeded bugs for tests |
//! | [`knob`] | limits that a simulation shrinks |

pub mod address;
pub mod api_version;
pub mod byte_queue;
pub mod clock;
pub mod codec;
pub mod deadlock;
mod disk_full;
mod disk_health;
pub mod error;
pub mod fixtures;
pub mod flaw;
pub mod id;
pub mod key;
pub mod knob;
pub mod map;
mod poison;
mod range_set;
pub mod region;
pub mod split_mix;
pub mod timestamp;
pub mod version;

pub use clock::{Clock, ManualClock, Moment};
pub use disk_full::is_out_of_space;
pub use disk_health::DiskHealth;
pub use error::{KeyError, LockInfo, RegionError};
pub use id::{ClusterId, PeerId, RaftTerm, RegionId, StoreId};
pub use key::{EncodedKey, Key, KeyRange, Order, successor};
pub use poison::IgnorePoison;
pub use range_set::RangeSet;
pub use region::{Epoch, Peer, PeerRole, Region, RegionLoad};
pub use timestamp::Timestamp;
pub use version::{ClusterVersion, Feature, FeatureDisabled};

/// Name of the store label whose value is the zone, such as a data centre.
pub const ZONE_LABEL: &str = "zone";
