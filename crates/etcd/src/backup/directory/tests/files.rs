//! Writer of etcd's files.

use std::io::Cursor;

use prost::Message;
use serde_json::{Map, Value, json};

use super::super::members::{SnapConfState, SnapContent, SnapFile, SnapMetadata};
use super::super::request::{ADD_VOTER, V2Request, V3Kind, V3Request, WalConfChange};
use super::super::wal::*;
use super::super::{DirectoryResult, StoredCluster};
use crate::backup::bolt::BoltWriter;
use crate::backup::revision_key;
use crate::pb::{KeyValue, LeaseRecord};

pub(super) const CLUSTER: u64 = 77;
/// Member that each snapshot lists as removed.
pub(super) const REMOVED: u64 = 0xAB;
/// Lease in the database.
pub(super) const LEASE: i64 = 1;

/// Directory whose database has the lease, `kept=new`, and the deleted key `gone`.
pub(super) struct Directory {
    pub(super) log: Vec<u8>,
    pub(super) snapshot: Vec<u8>,
    pub(super) applied_index: u64,
    last_index: u64,
    checksum: u32,
}

pub(super) fn url(host: u64) -> String {
    format!("http://host{host}:2380")
}

impl Directory {
    pub(super) fn new(member: u64) -> Self {
        let (log, snapshot) = Default::default();
        let mut directory = Self { log, snapshot, applied_index: 0, last_index: 0, checksum: 5 };
        directory.record(CHECKSUM_RECORD, &());
        directory.record(IDS_RECORD, &WalIds { member, cluster: CLUSTER });
        directory.record(SNAPSHOT_RECORD, &WalSnapshot::default());
        directory
    }

    pub(super) fn read(&self) -> DirectoryResult<StoredCluster> {
        let mut log = EtcdLog::new(self.applied_index);
        log.add_file(&self.log[..])?;
        log.check_database(database())?;
        log.cluster(|_| Ok(self.snapshot.clone()))
    }

    pub(super) fn change(&mut self, kind: i64, id: u64, host: u64) -> &mut Self {
        self.conf_change(kind, id, &json!({"id": id, "peerURLs": [url(host)]}))
    }

    pub(super) fn promote(&mut self, id: u64) -> &mut Self {
        self.conf_change(ADD_VOTER, id, &json!({"id": id, "peerURLs": null, "isPromote": true}))
    }

    pub(super) fn publish(&mut self, id: u64, name: &str) -> &mut Self {
        let path = format!("/0/members/{id:x}/attributes").into();
        let value = json!({"name": name}).to_string().into();
        self.entry(&V2Request { method: "PUT".into(), path, value }.encode_to_vec())
    }

    pub(super) fn v2(&mut self, method: &'static str, path: &'static str) -> &mut Self {
        let request = V2Request { method: method.into(), path: path.into(), value: "".into() };
        self.entry(&request.encode_to_vec())
    }

    pub(super) fn request(&mut self, kind: V3Kind) -> &mut Self {
        self.entry(&V3Request { kind: Some(kind) }.encode_to_vec())
    }

    /// Adds a put that is larger than a sector.
    pub(super) fn put(&mut self) -> &mut Self {
        // Its field has the number of this one.
        self.entry(&V2Request { value: vec![7; 600].into(), ..Default::default() }.encode_to_vec())
    }

    pub(super) fn entry(&mut self, data: &[u8]) -> &mut Self {
        self.append(NORMAL_ENTRY, data)
    }

    /// Continues after an index.
    pub(super) fn go_to(&mut self, index: u64) -> &mut Self {
        self.last_index = index;
        self
    }

    pub(super) fn commit(&mut self) -> &mut Self {
        self.record(STATE_RECORD, &WalState { commit: self.last_index })
    }

    pub(super) fn apply(&mut self) -> &mut Self {
        self.applied_index = self.last_index;
        self
    }

    /// Adds a Raft snapshot. `names` are those of the members from 1 on.
    pub(super) fn snapshot(
        &mut self,
        voters: &[u64],
        learners: &[u64],
        names: &[&str],
    ) -> &mut Self {
        let folder = |children: Value| json!({"Children": children});
        let file = |record: Value| json!({"Value": record.to_string(), "Children": null});
        let mut members = Map::new();
        for (id, name) in (1..).zip(names) {
            let urls = file(json!({"peerURLs": [url(id)]}));
            let parts = json!({"raftAttributes": urls, "attributes": file(json!({"name": name}))});
            members.insert(format!("{id:x}"), folder(parts));
        }
        let removed = folder(json!({format!("{REMOVED:x}"): {}}));
        let cluster = json!({"members": folder(members.into()), "removed_members": removed});
        let store = json!({"Root": folder(json!({"0": folder(cluster)}))}).to_string().into();
        let ids = SnapConfState { voters: voters.into(), learners: learners.into() };
        let data = SnapContent { store, metadata: SnapMetadata { ids } }.encode_to_vec();
        let file = SnapFile { checksum: extend_checksum(0, &data), data: data.into() };
        self.snapshot = file.encode_to_vec();
        self.record(SNAPSHOT_RECORD, &WalSnapshot { index: self.last_index, term: 2 }).apply()
    }

    fn conf_change(&mut self, kind: i64, id: u64, record: &Value) -> &mut Self {
        let change = WalConfChange { kind, id, record: record.to_string().into() };
        self.append(CONF_CHANGE_ENTRY, &change.encode_to_vec())
    }

    fn append(&mut self, kind: i64, data: &[u8]) -> &mut Self {
        self.last_index += 1;
        let entry = WalEntry { kind, index: self.last_index, data: data.to_vec().into() };
        self.record(ENTRY_RECORD, &entry)
    }

    fn record(&mut self, kind: i64, content: &impl Message) -> &mut Self {
        let data = content.encode_to_vec();
        self.checksum = extend_checksum(self.checksum, &data);
        let record = WalRecord { kind, checksum: self.checksum, data: data.into() }.encode_to_vec();
        let padding = record.len().wrapping_neg() % 8;
        let header = (0x80 | padding as u64) << 56 | record.len() as u64;
        self.log.extend([&header.to_le_bytes()[..], &record, &vec![0; padding]].concat());
        self
    }
}

fn database() -> Cursor<Vec<u8>> {
    let mut file = Cursor::new(Vec::new());
    let mut bolt = BoltWriter::new(&mut file).unwrap();
    let changes = [("kept", "old"), ("gone", "old"), ("kept", "new"), ("gone", "")];
    for (revision, (key, value)) in (2..).zip(changes) {
        let mut position = revision_key(revision, 0);
        position.extend(value.is_empty().then_some(b't'));
        let version = KeyValue { key: key.into(), value: value.into(), ..Default::default() };
        bolt.put(&position, &version.encode_to_vec()).unwrap();
    }
    bolt.end_bucket("key").unwrap();
    bolt.put(&LEASE.to_be_bytes(), &LeaseRecord { id: LEASE, ttl: 60 }.encode_to_vec()).unwrap();
    bolt.end_bucket("lease").unwrap();
    bolt.finish().unwrap();
    file
}
