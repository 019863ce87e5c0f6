//! `v3lockpb.Lock` and `v3electionpb.Election`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use kiva_etcd::pb::{Caller, DeleteRangeRequest, Operation, PutRequest, TxnResponse};
use kiva_etcd::{EtcdMember, EtcdResult};
use kiva_proto::v3electionpb::election_server::Election;
use kiva_proto::v3electionpb::*;
use kiva_proto::v3lockpb::*;
use kiva_server_rpc::runtime::spawn;
use tonic::codegen::BoxStream;
use tonic::{Request, Status};

use super::{EtcdService, Served, respond, status};

#[tonic::async_trait]
impl lock_server::Lock for EtcdService {
    async fn lock(&self, request: Request<LockRequest>) -> Served<LockResponse> {
        let request = request.map(|LockRequest { name, lease }| CampaignRequest {
            name,
            lease,
            value: Bytes::new(),
        });
        let CampaignResponse { header, leader } = self.campaign(request).await?.into_inner();
        respond(Ok(LockResponse { header, key: leader.unwrap_or_default().key }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Served<UnlockResponse> {
        let (caller, request) = self.open(request).await?;
        let delete = DeleteRangeRequest { key: request.key, ..Default::default() };
        respond(
            self.member
                .delete_range(&caller, delete)
                .await
                .map(|it| UnlockResponse { header: it.header }),
        )
    }
}

#[tonic::async_trait]
impl Election for EtcdService {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Served<CampaignResponse> {
        let interruption = self.interruption(request.metadata());
        let (caller, CampaignRequest { name, lease, value }) = self.open(request).await?;
        let own = self.member.enqueue(&caller, &name, lease, value).await.map_err(status)?;
        let key = LeaderKey {
            name: name.clone(),
            key: own.key.clone(),
            rev: own.create_revision,
            lease: own.lease,
        };
        let mut candidacy =
            Candidacy { member: self.member.clone(), caller: caller.clone(), key: Some(key) };
        let header = tokio::select! {
            header = self.member.wait_for_turn(&caller, &name, &own) => header.map_err(status)?,
            interrupted = interruption => return Err(interrupted),
        };
        respond(Ok(CampaignResponse { header, leader: candidacy.key.take() }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Served<ProclaimResponse> {
        let (caller, request) = self.open(request).await?;
        let LeaderKey { key, rev, lease, .. } = request.leader.ok_or_else(missing_leader)?;
        let put =
            PutRequest { key: key.clone(), value: request.value, lease, ..Default::default() };
        match self
            .member
            .as_candidate(&caller, key, rev, Operation::RequestPut(put))
            .await
            .map_err(status)?
        {
            TxnResponse { succeeded: true, header, .. } => respond(Ok(ProclaimResponse { header })),
            _ => Err(Status::unknown("election: not leader")),
        }
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Served<LeaderResponse> {
        let (caller, request) = self.open(request).await?;
        let mut found =
            self.member.first_candidate(&caller, &request.name).await.map_err(status)?;
        let first = found.kvs.pop().ok_or_else(|| Status::unknown("election: no leader"))?;
        respond(Ok(LeaderResponse { header: found.header, kv: Some(first) }))
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> Served<BoxStream<LeaderResponse>> {
        let metadata = request.metadata().clone();
        let (caller, request) = self.open(request).await?;
        let start = (self.member.clone(), caller, request.name, None);
        let values = stream::try_unfold(start, async |(member, caller, name, known)| {
            let next =
                member.next_proclamation(&caller, &name, known.as_ref()).await.map_err(status)?;
            let response =
                LeaderResponse { header: member.header(next.mod_revision), kv: Some(next.clone()) };
            Ok(Some((response, (member, caller, name, Some(next)))))
        });
        self.stream(&metadata, values)
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Served<ResignResponse> {
        let (caller, request) = self.open(request).await?;
        let resigned =
            resign(&self.member, &caller, request.leader.ok_or_else(missing_leader)?).await;
        respond(resigned.map(|it| ResignResponse { header: it.header }))
    }
}

fn missing_leader() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

async fn resign(
    member: &EtcdMember,
    caller: &Caller,
    leader: LeaderKey,
) -> EtcdResult<TxnResponse> {
    let delete = DeleteRangeRequest { key: leader.key.clone(), ..Default::default() };
    member.as_candidate(caller, leader.key, leader.rev, Operation::RequestDeleteRange(delete)).await
}

/// Place in the queue, given up if the caller leaves before its turn.
struct Candidacy {
    member: Arc<EtcdMember>,
    caller: Caller,
    key: Option<LeaderKey>,
}

impl Drop for Candidacy {
    fn drop(&mut self) {
        let Some(key) = self.key.take() else { return };
        let member = self.member.clone();
        let caller = self.caller.clone();
        // After a failure the key goes with its lease.
        spawn(async move { drop(resign(&member, &caller, key).await) });
    }
}
