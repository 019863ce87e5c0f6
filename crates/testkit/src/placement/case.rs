//! Test cases: a cluster and an event.

use std::time::Duration;

use super::Topology;

/// Cluster, and the event it has to recover from.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Command-line name.
    pub name: &'static str,
    /// Description for users.
    pub description: &'static str,
    /// Number of initial stores.
    pub stores: u64,
    /// Number of regions, with three replicas each.
    pub regions: u64,
    /// Size of a region in MiB.
    pub region_mib: u64,
    /// Bandwidth for receiving data, in MiB/s per store.
    pub bandwidth_mib: u64,
    /// Arrangement of the stores.
    pub topology: Topology,
    /// Seed of the initial placement and of the requests. Without one, regions are spread evenly.
    pub seed: Option<u64>,
    /// Makes small regions due for merging after a few seconds.
    pub merges: bool,
    /// Number of random requests that an administrator sends after the event.
    pub requests: u64,
    /// Event that hits the balanced cluster.
    pub event: CaseEvent,
}

/// Event that hits a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CaseEvent {
    /// Nothing happens to the stores.
    Nothing,
    /// Empty stores join.
    StoresJoin(u64),
    /// Stores of one zone fail for good.
    StoreFailure(u64),
    /// Stores of one zone are taken out of service.
    StoreRemoval(u64),
    /// The number of replicas is set to each of these in turn, whenever the cluster has settled.
    Replicas(&'static [u64]),
    /// Every region led by the first store gets this many key writes per second.
    WriteHotspot(u64),
    /// Every region led by the first store gets this many key reads per second.
    ReadHotspot(u64),
    /// The first store has a slow disk for this many seconds.
    SlowDisk(u64),
    /// A [`Self::ReadHotspot`]; twenty seconds later, the second store is slow for a minute.
    SlowDiskAfterHotspot(u64),
    /// Every region led by the first store gets a few writes with this many MiB per second.
    LargeWrites(u64),
    /// The same with reads.
    LargeReads(u64),
    /// All regions grow by this many percent, one every ten seconds.
    Growth(u64),
    /// Another program fills this many percent of the first store's disk, one every ten seconds.
    DiskFills(u64),
    /// This many empty stores join, and all regions are scattered while data balancing is paused.
    Scatter(u64),
    /// Two empty stores join, and the first fails while it receives peers. Then an old one is
    /// drained, long before the failed one counts as down.
    TargetFailure,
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
        topology: Topology::FLAT,
        seed: None,
        merges: false,
        requests: 0,
        event: CaseEvent::StoresJoin(1),
    };

    /// All test cases.
    pub const ALL: [Self; 9] = [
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
            topology: Topology::ZONES,
            event: CaseEvent::StoreFailure(2),
            ..Self::JOIN
        },
        Self {
            name: "merge",
            description: "small regions on six stores in three zones become due for merging",
            stores: 6,
            regions: 200,
            region_mib: 1,
            topology: Topology::ZONES,
            seed: Some(1),
            merges: true,
            event: CaseEvent::Nothing,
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
            name: "small",
            description: "the data doubles on five stores, of which one has a tenth of the disk",
            stores: 5,
            regions: 39,
            region_mib: 256,
            topology: Topology { disks: &[1_500, 1_500, 1_500, 1_500, 150], ..Topology::FLAT },
            event: CaseEvent::Growth(100),
            ..Self::JOIN
        },
        Self {
            name: "spread",
            description: "the regions of three stores are scattered over twelve",
            regions: 240,
            event: CaseEvent::Scatter(9),
            ..Self::JOIN
        },
        Self {
            name: "large",
            description: "one of 100 stores with 1,000,000 regions fails",
            stores: 100,
            regions: 1_000_000,
            region_mib: 64,
            bandwidth_mib: 1_000,
            event: CaseEvent::StoreFailure(1),
            ..Self::JOIN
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
