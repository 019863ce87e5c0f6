//! Subset of etcd's API that clients of TiKV use on the scheduler's address: the list of members,
//! and reads of shared pairs ([`meta_storage`](super::meta_storage)). The only writable key is the
//! saved safe point, for readers that do not ask the scheduler. Other methods of etcd return
//! `UNIMPLEMENTED`.

use bytes::Bytes;
use kiva_base::Timestamp;
use kiva_proto::etcdserverpb::cluster_server::Cluster;
use kiva_proto::etcdserverpb::kv_server::Kv;
use kiva_proto::etcdserverpb::*;
use kiva_proto::mvccpb::KeyValue;
use kiva_scheduler::meta_storage::MetaEntry;
use kiva_scheduler::{Error, MetaPage};
use tonic::{Request, Response, Status};

use super::{SchedulerService, meta_storage};
use crate::http;

/// Key of the saved transaction safe point.
const SAFE_POINT: &[u8] = b"/tidb/store/gcworker/saved_safe_point";

/// Pair with the scheduler's safe point.
fn saved(safe_point: Timestamp) -> MetaEntry {
    MetaEntry {
        key: Bytes::from_static(SAFE_POINT),
        value: safe_point.0.to_string().into(),
        created: 1,
        modified: 1,
        version: 1,
    }
}

/// Later of the safe points written by a client and known to the scheduler.
fn latest(written: &[u8], known: Timestamp) -> Bytes {
    let written = std::str::from_utf8(written).ok().and_then(|text| text.parse::<u64>().ok());
    written.unwrap_or(0).max(known.0).to_string().into()
}

impl SchedulerService {
    fn etcd_header(&self, revision: u64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.scheduler.cluster_id().get(),
            member_id: self.leader_id.get(),
            revision: meta_storage::revision(revision),
            // Clients check for a leader and ignore the term.
            raft_term: 1,
        })
    }
}

#[tonic::async_trait]
impl Cluster for SchedulerService {
    async fn member_list(
        &self,
        _: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let member = |member: &kiva_scheduler::Member| Member {
            id: member.id.get(),
            name: member.name.clone(),
            peer_ur_ls: vec![http::url(&member.peer_address)],
            client_ur_ls: vec![http::url(&member.client_address)],
            is_learner: false,
        };
        let members = self.members().iter().map(member).collect();
        let header = self.etcd_header(self.scheduler.meta_revision());
        Ok(Response::new(MemberListResponse { header, members }))
    }
}

#[tonic::async_trait]
impl Kv for SchedulerService {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let request = request.into_inner();
        let range = meta_storage::range(request.key, request.range_end);
        let MetaPage { mut entries, mut total, revision } = self.page(&range, usize::MAX).await?;
        if range.contains(SAFE_POINT) {
            let points = self.scheduler.safe_points().await;
            let points = points.map_err(|lost| Status::unavailable(lost.to_string()))?;
            let place = entries.partition_point(|pair| &pair.key[..] < SAFE_POINT);
            match entries.get_mut(place).filter(|pair| pair.key == SAFE_POINT) {
                Some(written) => written.value = latest(&written.value, points.txn_safe_point()),
                None => {
                    entries.insert(place, saved(points.txn_safe_point()));
                    total += 1;
                }
            }
        }
        entries.truncate(if request.count_only { 0 } else { meta_storage::limit(request.limit) });
        match u64::try_from(request.revision).unwrap_or(0) {
            0 => {}
            // Clients recognise these texts.
            requested if requested < revision => {
                let text = "etcdserver: mvcc: required revision has been compacted";
                return Err(Status::out_of_range(text));
            }
            requested if requested > revision => {
                let text = "etcdserver: mvcc: required revision is a future revision";
                return Err(Status::out_of_range(text));
            }
            _ => {}
        }
        let pair = |pair: MetaEntry| KeyValue {
            key: pair.key,
            create_revision: meta_storage::revision(pair.created),
            mod_revision: meta_storage::revision(pair.modified),
            version: meta_storage::revision(pair.version),
            value: if request.keys_only { Bytes::new() } else { pair.value },
            lease: 0,
        };
        Ok(Response::new(RangeResponse {
            header: self.etcd_header(revision),
            more: !request.count_only && entries.len() < total,
            count: total as i64,
            kvs: entries.into_iter().map(pair).collect(),
        }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let PutRequest { key, value } = request.into_inner();
        if key != SAFE_POINT {
            let key = SAFE_POINT.escape_ascii();
            return Err(Status::unimplemented(format!("only {key} can be written")));
        }
        let written = self.scheduler.put_meta_entry(&key, &value).await;
        let (revision, _) = written.map_err(|error| match error {
            Error::Rejected(refusal) => Status::invalid_argument(refusal.to_string()),
            Error::LeadershipLost(lost) => Status::unavailable(lost.to_string()),
        })?;
        Ok(Response::new(PutResponse { header: self.etcd_header(revision) }))
    }
}
