//! Test cases: a cluster and an event.

use std::time::Duration;

/// Cluster, and the event it has to recover from.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Command-line name.
    pub name: &'static str,
    /// Description for users.
    pub description: &'static str,
    /// Number of initial stores. Every third one is in the same zone.
    pub stores: u64,
    /// Number of regions, with three replicas each.
    pub regions: u64,
    /// Size of a region in MiB.
    pub region_mib: u64,
    /// Bandwidth for receiving data, in MiB/s per store.
    pub bandwidth_mib: u64,
    /// Isolates the replicas of a region by zone.
    pub spreads_by_zone: bool,
    /// Event that hits the balanced cluster.
    pub event: CaseEvent,
}

/// Event that hits a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CaseEvent {
    /// Empty stores join.
    StoresJoin(u64),
    /// Stores of one zone fail for good.
    StoreFailure(u64),
    /// Every region led by the first store gets this many key reads per second.
    ReadHotspot(u64),
    /// The first store has a slow disk for this many seconds.
    SlowDisk(u64),
    /// A [`Self::ReadHotspot`]; twenty seconds later, the second store is slow for a minute.
    SlowDiskAfterHotspot(u64),
}

impl Case {
    /// Time after which a silent store counts as down.
    pub const STORE_DOWN: Duration = Duration::from_secs(60);

    /// First case, from which the others take their defaults.
    const JOIN: Self = Self {
        name: "join",
        description: "an empty store joins three others",
        stores: 3,
        regions: 300,
        region_mib: 96,
        bandwidth_mib: 100,
        spreads_by_zone: false,
        event: CaseEvent::StoresJoin(1),
    };

    /// All test cases.
    pub const ALL: [Self; 6] = [
        Self::JOIN,
        Self {
            name: "death",
            description: "one of six stores fails",
            stores: 6,
            event: CaseEvent::StoreFailure(1),
            ..Self::JOIN
        },
        Self {
            name: "zone",
            description: "one of three zones fails, with two stores",
            stores: 6,
            spreads_by_zone: true,
            event: CaseEvent::StoreFailure(2),
            ..Self::JOIN
        },
        Self {
            name: "hot",
            description: "one of four stores leads all regions that are read",
            stores: 4,
            regions: 40,
            event: CaseEvent::ReadHotspot(10_000),
            ..Self::JOIN
        },
        Self {
            name: "sick",
            description: "the disk of one of four stores is slow for a minute",
            stores: 4,
            event: CaseEvent::SlowDisk(60),
            ..Self::JOIN
        },
        Self {
            name: "large",
            description: "one of 100 stores with 1,000,000 regions fails",
            stores: 100,
            regions: 1_000_000,
            region_mib: 64,
            bandwidth_mib: 1_000,
            spreads_by_zone: false,
            event: CaseEvent::StoreFailure(1),
        },
    ];

    /// Returns the case with this command-line name or alias.
    pub fn from_name(name: &str) -> Option<Self> {
        let name = match name {
            "new-store" => "join",
            "store-failure" => "death",
            "zone-failure" => "zone",
            "hotspot" => "hot",
            "slow-disk" => "sick",
            name => name,
        };
        Self::ALL.into_iter().find(|case| case.name == name)
    }
}
