//! `etcdserverpb.Lease`.

use futures_util::TryStreamExt;
use kiva_etcd::EtcdError;
use kiva_etcd::pb::*;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Streaming};

use super::{EtcdService, Served, respond};

/// Renewals of one stream that share a batch.
const RENEWALS_MAX: usize = 256;

#[tonic::async_trait]
impl lease_server::Lease for EtcdService {
    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Served<LeaseGrantResponse> {
        let (header, Some(Outcome::Lease(lease))) = self.execute(request, Op::LeaseGrant).await?
        else {
            return respond(Err(EtcdError::NOT_CAPABLE));
        };
        respond(Ok(LeaseGrantResponse {
            header,
            id: lease.id,
            ttl: lease.ttl,
            error: String::new(),
        }))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Served<LeaseRevokeResponse> {
        let (header, _) = self.execute(request, |it| Op::LeaseRevoke(it.id)).await?;
        respond(Ok(LeaseRevokeResponse { header }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Served<BoxStream<LeaseKeepAliveResponse>> {
        let (metadata, _, requests) = request.into_parts();
        let service = self.clone();
        let each = metadata.clone();
        let renewals = requests.map_ok(move |it| {
            service.clone().renew(Request::from_parts(each.clone(), Default::default(), it.id))
        });
        self.stream(&metadata, renewals.try_buffered(RENEWALS_MAX).map_ok(Response::into_inner))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Served<LeaseTimeToLiveResponse> {
        let (header, Some(Outcome::Lease(lease))) =
            self.execute(request, Op::LeaseTimeToLive).await?
        else {
            return respond(Err(EtcdError::NOT_CAPABLE));
        };
        respond(Ok(LeaseTimeToLiveResponse { header, ..lease }))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Served<LeaseLeasesResponse> {
        let (header, Some(Outcome::Leases(all))) = self.execute(request, Op::LeaseLeases).await?
        else {
            return respond(Err(EtcdError::NOT_CAPABLE));
        };
        respond(Ok(LeaseLeasesResponse { header, ..all }))
    }
}

impl EtcdService {
    async fn renew(self, lease: Request<i64>) -> Served<LeaseKeepAliveResponse> {
        let (header, Some(Outcome::Lease(lease))) = self.execute(lease, Op::LeaseKeepAlive).await?
        else {
            return respond(Err(EtcdError::NOT_CAPABLE));
        };
        respond(Ok(LeaseKeepAliveResponse { header, id: lease.id, ttl: lease.ttl }))
    }
}
