//! Contents of the entries of etcd's log.

use bytes::Bytes;
use prost::{Message, Oneof};

use crate::pb::{DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, Operation, TxnRequest};

/// Kinds of Raft's configuration changes.
pub(super) const ADD_VOTER: i64 = 0;
pub(super) const REMOVE_MEMBER: i64 = 1;
pub(super) const UPDATE_MEMBER: i64 = 2;
pub(super) const ADD_LEARNER: i64 = 3;

/// Request in the log, by its meaning for an import.
pub(super) enum LoggedRequest {
    Member(EtcdPeerChange),
    Data(DataRequest),
    /// Write of a key of the v2 API, which is not in the database.
    V2Write,
    /// Request without an effect on keys, leases and users.
    Harmless,
}

/// Change of the member with an id. etcd may have rejected it when it applied the entry.
pub(super) enum EtcdPeerChange {
    Add {
        id: u64,
        record: MemberRecord,
        is_learner: bool,
    },
    Promote(u64),
    Remove(u64),
    Move(u64, Vec<String>),
    /// Name, which a member publishes at each start.
    Publish(u64, String),
}

/// Request that may change keys, leases or users.
pub(super) enum DataRequest {
    /// Delete or transaction, whose effect depends on the keys.
    Conditional(Operation),
    Grant(i64),
    Revoke(i64),
    EnableAuth,
    /// Any other write, and any unknown request.
    Write,
}

/// Member or a part of it, in etcd's JSON.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct MemberRecord {
    pub(super) name: String,
    #[serde(rename = "peerURLs")]
    pub(super) peer_urls: Option<Vec<String>>,
    #[serde(rename = "isPromote")]
    is_promotion: bool,
}

#[derive(Message)]
pub(super) struct WalConfChange {
    #[prost(int64, tag = "2")]
    pub(super) kind: i64,
    #[prost(uint64, tag = "3")]
    pub(super) id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) record: Bytes,
}

/// Request of the v2 API. Up to 3.5 members publish their names with it.
#[derive(Message)]
pub(super) struct V2Request {
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) method: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) value: Bytes,
}

/// etcd's `InternalRaftRequest`, without the kinds that always write.
#[derive(Message)]
pub(super) struct V3Request {
    #[prost(
        oneof = "V3Kind",
        tags = "3,5,6,7,8,9,10,11,1000,1012,1013,1102,1106,1107,1202,1300,1301,1302"
    )]
    pub(super) kind: Option<V3Kind>,
}

#[derive(Oneof)]
pub(super) enum V3Kind {
    #[prost(message, tag = "5")]
    Delete(DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(TxnRequest),
    #[prost(message, tag = "8")]
    Grant(LeaseGrantRequest),
    #[prost(message, tag = "9")]
    Revoke(LeaseRevokeRequest),
    #[prost(message, tag = "1000")]
    EnableAuth(()),
    #[prost(message, tag = "1301")]
    Publish(V3Publication),
    // All others are harmless. Without a compaction there is only more history.
    #[prost(message, tag = "3")]
    Range(()),
    #[prost(message, tag = "7")]
    Compact(()),
    #[prost(message, tag = "10")]
    Alarm(()),
    #[prost(message, tag = "11")]
    LeaseCheckpoint(()),
    #[prost(message, tag = "1012")]
    Authenticate(()),
    #[prost(message, tag = "1013")]
    AuthStatus(()),
    #[prost(message, tag = "1102")]
    GetUser(()),
    #[prost(message, tag = "1106")]
    ListUsers(()),
    #[prost(message, tag = "1107")]
    ListRoles(()),
    #[prost(message, tag = "1202")]
    GetRole(()),
    #[prost(message, tag = "1300")]
    SetVersion(()),
    #[prost(message, tag = "1302")]
    SetDowngrade(()),
}

#[derive(Message)]
pub(super) struct V3Publication {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, required, tag = "2")]
    attributes: V3Attributes,
}

#[derive(Message)]
struct V3Attributes {
    #[prost(string, tag = "1")]
    name: String,
}

impl LoggedRequest {
    /// Decodes the data of a normal entry; `None` if it is malformed.
    pub(super) fn decode(data: Bytes) -> Option<Self> {
        // Nothing marks the API, but no request of v3 has the field of the method.
        let v2 = V2Request::decode(data.clone()).ok()?;
        if !v2.method.is_empty() {
            return Self::from_v2(&v2);
        }
        let conditional = |operation| Self::Data(DataRequest::Conditional(operation));
        // etcd accepts transactions that are nested more deeply than they are decoded here.
        Some(match V3Request::decode(data).unwrap_or_default().kind {
            Some(V3Kind::Delete(delete)) => conditional(Operation::RequestDeleteRange(delete)),
            Some(V3Kind::Txn(txn)) => conditional(Operation::RequestTxn(txn)),
            Some(V3Kind::Grant(grant)) => Self::Data(DataRequest::Grant(grant.id)),
            Some(V3Kind::Revoke(revoke)) => Self::Data(DataRequest::Revoke(revoke.id)),
            Some(V3Kind::EnableAuth(())) => Self::Data(DataRequest::EnableAuth),
            Some(V3Kind::Publish(V3Publication { id, attributes })) => {
                Self::Member(EtcdPeerChange::Publish(id, attributes.name))
            }
            Some(_) => Self::Harmless,
            None => Self::Data(DataRequest::Write),
        })
    }

    fn from_v2(request: &V2Request) -> Option<Self> {
        let path = String::from_utf8_lossy(&request.path);
        let is_put = matches!(&request.method[..], b"PUT" | b"POST");
        let member = path.strip_prefix("/0/members/").and_then(|it| it.strip_suffix("/attributes"));
        Some(match member {
            Some(id) if is_put => {
                let record: MemberRecord = serde_json::from_slice(&request.value).ok()?;
                Self::Member(EtcdPeerChange::Publish(
                    u64::from_str_radix(id, 16).ok()?,
                    record.name,
                ))
            }
            _ if is_put && path.starts_with("/1/") => Self::V2Write,
            _ => Self::Harmless,
        })
    }
}

impl EtcdPeerChange {
    /// Decodes the data of a configuration change; `None` if it is malformed.
    pub(super) fn decode(data: Bytes) -> Option<Self> {
        let WalConfChange { kind, id, record } = WalConfChange::decode(data).ok()?;
        if kind == REMOVE_MEMBER {
            return Some(Self::Remove(id));
        }
        let record: MemberRecord = serde_json::from_slice(&record).ok()?;
        match kind {
            ADD_VOTER if record.is_promotion => Some(Self::Promote(id)),
            ADD_VOTER | ADD_LEARNER => {
                Some(Self::Add { id, record, is_learner: kind == ADD_LEARNER })
            }
            UPDATE_MEMBER => Some(Self::Move(id, record.peer_urls?)),
            _ => None,
        }
    }
}
