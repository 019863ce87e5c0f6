//! Directories of a stopped etcd, by their positions in its log.

use std::collections::BTreeMap;

use kiva_etcd::backup::directory::DataOrigin;

use crate::sim::{Host, Probability, SimRng};

/// Data of etcd on the machines.
pub(super) struct EtcdData {
    rng: SimRng,
    /// Revision and origin of each directory.
    directories: BTreeMap<Host, (i64, DataOrigin)>,
    /// Highest applied index that any directory has had.
    newest: u64,
    is_founded: bool,
}

impl EtcdData {
    pub(super) fn new(rng: SimRng) -> Self {
        Self { rng, directories: BTreeMap::new(), newest: 0, is_founded: false }
    }

    /// Gives the initial members the directories of voters that have stopped one by one, in half of
    /// the runs. One of three may have lost its own.
    pub(super) fn place(&mut self, hosts: &[Host]) {
        if self.rng.happens(Probability::percent(50)) {
            return;
        }
        let lost = (hosts.len() > 2).then(|| self.rng.index(2 * hosts.len()));
        for (at, host) in hosts.iter().enumerate().filter(|(at, _)| Some(*at) != lost) {
            let applied_index = self.rng.number(4..10);
            let origin = DataOrigin {
                applied_index,
                cluster: 1,
                member: at as u64 + 1,
                removed: Vec::new(),
                others_min: hosts.len() / 2,
                has_peers: hosts.len() > 1,
            };
            // Most entries change users or leases, and take no revision.
            self.directories.insert(*host, (applied_index as i64 / 4, origin));
            self.newest = self.newest.max(applied_index);
        }
    }

    /// Returns the revision and the origin of a machine's data.
    pub(super) fn of(&self, host: Host) -> (i64, DataOrigin) {
        self.directories.get(&host).cloned().unwrap_or_default()
    }

    pub(super) fn erase(&mut self, host: Host) {
        self.directories.remove(&host);
    }

    /// Checks that the member whose data the cluster gets has all entries that any other has.
    pub(super) fn check_founder(&mut self, host: Host) {
        if !std::mem::replace(&mut self.is_founded, true) {
            assert_eq!(self.of(host).1.applied_index, self.newest, "{host} founds with old data");
        }
    }
}
