//! Members of etcd's cluster, as etcd recovers them: from its last Raft snapshot and its log.
//!
//! A snapshot has the ids of voters and learners, and the v2 store in JSON, which etcd 3.6 and 3.7
//! still write:
//!
//! ```text
//! /0/members/ID/raftAttributes    peer URLs
//! /0/members/ID/attributes        name, once the member has started
//! /0/removed_members/ID
//! /1/…                            keys of the v2 API
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use prost::Message;
use serde_json::Value;

use super::request::{EtcdPeerChange, MemberRecord};
use super::wal::extend_checksum;
use super::{DataOrigin, DirectoryResult, EtcdDirectoryError, EtcdLog};

const NO_SNAPSHOT: EtcdDirectoryError =
    EtcdDirectoryError::Damaged("last file member/snap/*.snap is missing or damaged");

/// Cluster of etcd, as one of its voters knows it.
#[derive(PartialEq, Debug)]
pub struct StoredCluster {
    /// Name of the member whose directory this is.
    pub name: String,
    /// Voters that form the new cluster, including that member. Each has a name and a URL.
    pub voters: Vec<EtcdPeer>,
    /// Learners, and voters that have never started.
    pub left_out: Vec<EtcdPeer>,
    /// Identity and position of the directory.
    pub origin: DataOrigin,
    /// True if clients have written keys through the v2 API.
    pub has_v2_keys: bool,
}

/// Member of etcd.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct EtcdPeer {
    /// Name; empty if it was added and has never started.
    pub name: String,
    /// URLs for other members.
    pub peer_urls: Vec<String>,
    is_learner: bool,
}

#[derive(Message)]
pub(super) struct SnapFile {
    #[prost(uint32, tag = "1")]
    pub(super) checksum: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) data: Bytes,
}

#[derive(Message)]
pub(super) struct SnapContent {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) store: Bytes,
    #[prost(message, required, tag = "2")]
    pub(super) metadata: SnapMetadata,
}

#[derive(Message)]
pub(super) struct SnapMetadata {
    #[prost(message, required, tag = "1")]
    pub(super) ids: SnapConfState,
}

#[derive(Message)]
pub(super) struct SnapConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub(super) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(super) learners: Vec<u64>,
}

/// Members at some index of the log.
#[derive(Clone, Default, PartialEq)]
struct EtcdPeers {
    present: BTreeMap<u64, EtcdPeer>,
    removed: BTreeSet<u64>,
}

impl EtcdLog {
    /// Returns the cluster, if the directory is that of a voter and leaves no doubt.
    /// `read_snapshot` reads a file of `member/snap`. Call [`Self::check_database`] first.
    pub fn cluster(
        &self,
        read_snapshot: impl FnOnce(&str) -> io::Result<Vec<u8>>,
    ) -> DirectoryResult<StoredCluster> {
        let (mut peers, has_v2_keys) = match self.snapshot() {
            Some(snapshot) => {
                let name = format!("{:016x}-{:016x}.snap", snapshot.term, snapshot.index);
                match read_snapshot(&name) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                    bytes => decode_snapshot(bytes?.into()),
                }
                .ok_or(NO_SNAPSHOT)?
            }
            None => Default::default(),
        };
        let start = self.snapshot().map_or(0, |it| it.index);
        if start < self.complete_after {
            return Err(EtcdDirectoryError::Damaged("log lacks its first files"));
        }
        let after = |index| self.changes.partition_point(|it| it.0 <= index);
        let (known, pending) = self.changes.split_at(after(self.committed()));
        let (earlier, later) = known.split_at(after(start));
        for (_, change) in earlier.iter().rev() {
            peers.fill_in_name(change);
        }
        for (_, change) in later {
            peers.apply(change);
        }
        // Other members may know that these entries are committed, and so have other voters.
        let mut possible = peers.clone();
        for (_, change) in pending {
            possible.apply(change);
        }
        if possible != peers {
            return Err(EtcdDirectoryError::ChangePending);
        }
        let cluster = self.choose_voters(peers)?;
        Ok(StoredCluster { has_v2_keys: has_v2_keys || self.last_v2_write > start, ..cluster })
    }

    fn choose_voters(&self, peers: EtcdPeers) -> DirectoryResult<StoredCluster> {
        let member = self.ids.member;
        if peers.removed.contains(&member) {
            return Err(EtcdDirectoryError::Removed(member));
        }
        let own = peers.present.get(&member).filter(|it| it.is_started_voter());
        let name = own.ok_or(EtcdDirectoryError::NoVoter(member))?.name.clone();
        let (voters, left_out): (Vec<_>, Vec<_>) =
            peers.present.values().cloned().partition(EtcdPeer::is_started_voter);
        let mut names = BTreeSet::new();
        for voter in &voters {
            if voter.peer_urls.is_empty() {
                return Err(NO_SNAPSHOT);
            }
            if !names.insert(&voter.name) {
                return Err(EtcdDirectoryError::SameName(voter.name.clone()));
            }
        }
        let mut nameless = BTreeMap::new();
        for (id, peer) in &peers.present {
            if peer.is_learner || !peer.name.is_empty() {
                continue;
            }
            // Only the log proves that it has never started: a snapshot may have lost the name.
            if !self.has_addition(*id) {
                return Err(EtcdDirectoryError::Nameless(*id));
            }
            // etcd has rejected all but one member for each URL.
            if !peers.is_taken(&peer.peer_urls, *id) {
                nameless.insert(&peer.peer_urls, *id);
            }
        }
        // Each majority that has acknowledged a write includes one of any so many voters.
        let needed = (voters.len() + nameless.len()).div_ceil(2);
        if let Some(id) = nameless.values().next().filter(|_| voters.len() < needed) {
            return Err(EtcdDirectoryError::Nameless(*id));
        }
        let origin = DataOrigin {
            applied_index: self.committed(),
            cluster: self.ids.cluster,
            member,
            removed: peers.removed.into_iter().collect(),
            others_min: if self.is_newly_restored() { 0 } else { needed - 1 },
            has_peers: voters.len() > 1,
        };
        Ok(StoredCluster { name, voters, left_out, origin, has_v2_keys: false })
    }

    /// Returns true if the log has the addition of a member, and all entries since.
    fn has_addition(&self, member: u64) -> bool {
        let mut complete = self.changes.iter().filter(|it| it.0 > self.complete_after);
        // A snapshot from the leader may be the last that has arrived.
        self.last_index >= self.committed()
            && complete.any(|it| matches!(it.1, EtcdPeerChange::Add { id, .. } if id == member))
    }
}

impl EtcdPeer {
    fn is_started_voter(&self) -> bool {
        !self.is_learner && !self.name.is_empty()
    }
}

impl EtcdPeers {
    /// Applies a change, unless etcd has surely rejected it.
    ///
    /// NB: etcd also rejects an addition for a URL that is taken, or beyond `--max-learners`, which
    /// the log does not show. Such a member is added here, and counts as never started.
    fn apply(&mut self, change: &EtcdPeerChange) {
        match change {
            EtcdPeerChange::Add { id, record, is_learner } if !self.removed.contains(id) => {
                self.present.entry(*id).or_insert_with(|| EtcdPeer {
                    name: record.name.clone(),
                    peer_urls: record.peer_urls.clone().unwrap_or_default(),
                    is_learner: *is_learner,
                });
            }
            EtcdPeerChange::Promote(id) => self.update(*id, |peer| peer.is_learner = false),
            EtcdPeerChange::Remove(id) => self.removed.extend(self.present.remove(id).map(|_| *id)),
            EtcdPeerChange::Move(id, urls) if !self.is_taken(urls, *id) => {
                self.update(*id, |peer| peer.peer_urls.clone_from(urls));
            }
            EtcdPeerChange::Publish(id, name) => {
                self.update(*id, |peer| peer.name.clone_from(name))
            }
            EtcdPeerChange::Add { .. } | EtcdPeerChange::Move(..) => {}
        }
    }

    /// Takes a missing name from a change before the snapshot. That of a restore has no names.
    fn fill_in_name(&mut self, change: &EtcdPeerChange) {
        if let EtcdPeerChange::Add { id, record: MemberRecord { name, .. }, .. }
        | EtcdPeerChange::Publish(id, name) = change
            && let Some(peer) = self.present.get_mut(id).filter(|it| it.name.is_empty())
        {
            peer.name.clone_from(name);
        }
    }

    fn update(&mut self, id: u64, change: impl FnOnce(&mut EtcdPeer)) {
        if let Some(peer) = self.present.get_mut(&id) {
            change(peer);
        }
    }

    /// Returns true if another member, which has started, has one of these URLs.
    fn is_taken(&self, urls: &[String], except: u64) -> bool {
        let others = self.present.iter().filter(|(id, it)| **id != except && !it.name.is_empty());
        others.flat_map(|(_, it)| &it.peer_urls).any(|url| urls.contains(url))
    }
}

/// Returns the members in a Raft snapshot, and true if it has v2 keys; `None` if it is damaged.
fn decode_snapshot(bytes: Bytes) -> Option<(EtcdPeers, bool)> {
    let file =
        SnapFile::decode(bytes).ok().filter(|it| extend_checksum(0, &it.data) == it.checksum);
    let SnapContent { store, metadata } = SnapContent::decode(file?.data).ok()?;
    let store: Value = serde_json::from_slice(&store).ok()?;
    let node =
        |path: &[&str]| path.iter().fold(&store["Root"], |node, name| &node["Children"][name]);
    let children = |path| node(path)["Children"].as_object().into_iter().flat_map(|it| it.keys());
    let record = |id: u64, part| -> Option<MemberRecord> {
        match node(&["0", "members", &format!("{id:x}"), part])["Value"].as_str() {
            Some(json) => serde_json::from_str(json).ok(),
            None => Some(MemberRecord::default()),
        }
    };
    let mut peers = EtcdPeers::default();
    // Raft's ids decide who votes: the store may have members that Raft does not know.
    let SnapConfState { voters, learners } = metadata.ids;
    for id in voters.iter().chain(&learners) {
        let peer = EtcdPeer {
            name: record(*id, "attributes")?.name,
            peer_urls: record(*id, "raftAttributes")?.peer_urls.unwrap_or_default(),
            is_learner: learners.contains(id),
        };
        peers.present.insert(*id, peer);
    }
    for id in children(&["0", "removed_members"]) {
        peers.removed.insert(u64::from_str_radix(id, 16).ok()?);
    }
    let has_v2_keys = children(&["1"]).next().is_some();
    Some((peers, has_v2_keys))
}
