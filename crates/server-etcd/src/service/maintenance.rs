//! `etcdserverpb.Maintenance`.

use std::fs::File;
use std::io::{Read, Seek};

use futures_util::{TryStreamExt, stream};
use kiva_base::PeerRole;
use kiva_etcd::backup::{self, CHECKSUM_SIZE, EtcdBackupError, STORAGE_VERSION};
use kiva_etcd::limits::{REQUEST_TIMEOUT, RETRY_INTERVAL};
use kiva_etcd::pb::*;
use kiva_etcd::{EtcdError, EtcdResult, MvccView, REGION};
use kiva_raftstore::message::AdminCommand;
use kiva_server_rpc::runtime::blocking;
use tokio::time::{sleep, timeout};
use tonic::codegen::BoxStream;
use tonic::{Request, Status};

use super::{EtcdService, Served, respond, status};
use crate::host::ETCD_VERSION;

/// Bytes of a backup in one message.
const BLOB_SIZE: u64 = 256 * 1024;
/// Size that an empty database reports: clients take zero for a failure.
const EMPTY_SIZE: i64 = 4096;

#[tonic::async_trait]
impl maintenance_server::Maintenance for EtcdService {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Served<AlarmResponse> {
        let (header, Some(Outcome::Alarms(alarms))) = self.execute(request, Op::Alarm).await?
        else {
            return respond(Err(EtcdError::NOT_CAPABLE));
        };
        respond(Ok(AlarmResponse { header, ..alarms }))
    }

    async fn status(&self, request: Request<StatusRequest>) -> Served<StatusResponse> {
        let view = self.as_user(request.metadata()).await?;
        let peer = self.member.router().inspect(REGION).await;
        let leader = self.member.leader();
        let alarm = |it: &AlarmMember| {
            format!("memberID:{} alarm:{} ", it.member_id, it.alarm().as_str_name())
        };
        let failures = [leader.is_none().then_some(EtcdError::NO_LEADER), view.follow_failure()];
        let failures = failures.iter().flatten().map(EtcdError::to_string);
        let size = EMPTY_SIZE + view.state.size;
        respond(Ok(StatusResponse {
            header: self.header(&view),
            version: ETCD_VERSION.into(),
            db_size: size,
            leader: leader.map_or(0, |id| id.get()),
            raft_index: peer.as_ref().map_or(0, |it| it.raft.hard_state.commit.0),
            raft_term: peer.as_ref().map_or(0, |it| it.raft.hard_state.term.0),
            raft_applied_index: peer.as_ref().map_or(0, |it| it.state.applied.index.0),
            errors: failures.chain(view.state.alarms.iter().map(alarm)).collect(),
            db_size_in_use: size,
            is_learner: self.host.groups().stays_learner(self.member.id().get()),
            storage_version: STORAGE_VERSION.into(),
            db_size_quota: self.group.quota(size),
            downgrade_info: Some(DowngradeInfo::default()),
        }))
    }

    /// Frees space early. Requests are served meanwhile. As in etcd, the response has no header.
    async fn defragment(&self, request: Request<DefragmentRequest>) -> Served<DefragmentResponse> {
        self.as_root(request.metadata()).await?;
        let reclaimed = self.group.defragment().await.map_err(EtcdError::other);
        respond(reclaimed.map(|()| DefragmentResponse::default()))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Served<HashResponse> {
        let HashKvResponse { header, hash, .. } =
            self.hash_kv(request.map(|_| HashKvRequest::default())).await?.into_inner();
        respond(Ok(HashResponse { header, hash }))
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Served<HashKvResponse> {
        let view = self.as_root(request.metadata()).await?;
        let header = self.header(&view);
        let compact_revision = view.state.compacted;
        let revision = request.get_ref().revision;
        let hashed = self.member.blocking(move || view.hash(revision)).await;
        respond(hashed.map(|(hash, hash_revision)| HashKvResponse {
            header,
            hash,
            compact_revision,
            hash_revision,
        }))
    }

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Served<BoxStream<SnapshotResponse>> {
        let view = tokio::select! {
            biased;
            view = self.member.serializable_view() => view,
            view = self.view_without_quorum() => view,
        };
        let view = self.authorize(request.metadata(), view, |it| it.check_root_or(|_| false));
        let view = view.await.map_err(status)?;
        let header = self.header(&view);
        let path = self.group.place.path.clone();
        // A file, because the first pages of a backup are known last.
        let saved = blocking(move || -> Result<_, EtcdBackupError> {
            let mut file = tempfile::tempfile_in(path)?;
            backup::save(&view, &mut file)?;
            let size = file.stream_position()?;
            file.rewind()?;
            Ok((file, size))
        });
        let saved = saved
            .await
            .map_err(|error| Status::internal(format!("cannot write the snapshot: {error}")))?;
        let blobs =
            stream::try_unfold(saved, |(file, left)| blocking(move || next_blob(file, left)));
        self.stream(
            request.metadata(),
            blobs.map_ok(move |blob| SnapshotResponse { header, ..blob }),
        )
    }

    /// Transfers the leadership. As in etcd, the response has no header.
    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Served<MoveLeaderResponse> {
        self.as_root(request.metadata()).await?;
        let me = self
            .member
            .peer()
            .filter(|it| it.is_leader())
            .ok_or_else(|| status(EtcdError::NOT_LEADER))?;
        let target =
            me.region.peers.iter().find(|it| {
                it.store.get() == request.get_ref().target_id && it.role == PeerRole::Voter
            });
        let target = *target.ok_or_else(|| status(EtcdError::BAD_TRANSFEREE))?;
        let moved = async {
            while self.member.leader() != Some(target.store) {
                // Refused while the target catches up, and once the transfer runs.
                let _ = self
                    .member
                    .router()
                    .admin(REGION, me.region.epoch, AdminCommand::TransferLeader(target))
                    .await;
                sleep(RETRY_INTERVAL).await;
            }
        };
        timeout(REQUEST_TIMEOUT, moved).await.map_err(|_| status(EtcdError::TIMEOUT))?;
        respond(Ok(MoveLeaderResponse::default()))
    }

    /// Refuses every version: no etcd can start on these files.
    async fn downgrade(&self, request: Request<DowngradeRequest>) -> Served<DowngradeResponse> {
        self.as_root(request.metadata()).await?;
        respond(Err(match request.get_ref().action() {
            downgrade_request::DowngradeAction::Cancel => EtcdError::NO_DOWNGRADE,
            _ => EtcdError::INVALID_DOWNGRADE,
        }))
    }
}

impl EtcdService {
    /// Waits until elections have failed and the log is replayed, and returns the local data.
    async fn view_without_quorum(&self) -> EtcdResult<MvccView> {
        loop {
            let is_leaderless = self.host.phase.borrow().is_leaderless;
            if is_leaderless
                && let Some(peer) = self.member.router().inspect(REGION).await
                && peer.record.is_some()
                && !(peer.is_installing || peer.is_destroying)
                && peer.state.applied.index >= peer.raft.hard_state.commit
            {
                let unconfirmed_entries =
                    peer.raft.last.0.saturating_sub(peer.state.applied.index.0);
                tracing::warn!(unconfirmed_entries, "a snapshot without a quorum may lack writes");
                return self.member.local_view();
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// File of a backup, with the bytes that are left to send.
type BackupRest = (File, u64);

/// Reads the next part of a backup. The checksum has a message of its own.
fn next_blob(mut file: File, left: u64) -> Result<Option<(SnapshotResponse, BackupRest)>, Status> {
    let size = match left {
        0 => return Ok(None),
        1..=CHECKSUM_SIZE => left,
        _ => BLOB_SIZE.min(left - CHECKSUM_SIZE),
    };
    let mut blob = vec![0; size as usize];
    file.read_exact(&mut blob)?;
    let response = SnapshotResponse {
        header: None,
        remaining_bytes: (left - size).saturating_sub(CHECKSUM_SIZE),
        blob: blob.into(),
        version: STORAGE_VERSION.into(),
    };
    Ok(Some((response, (file, left - size))))
}
