//! Calls of `kivapb.Cluster` for permits to stop.

use std::time::Duration;

use kiva_api::placement::{ClusterNode, PermitAnswer, StopTarget};
use kiva_net::Identity;
use kiva_proto::kivapb::{
    ChangePermitsRequest, ChangePermitsResponse, DescribeStoreResponse, DrainStoreRequest,
};
use kiva_scheduler::{Error, RequestError, wire};
use kiva_server_rpc::access::audit;
use tonic::{Request, Status};

use super::scheduler::SchedulerService;
use super::upgrade::malformed;
use crate::runtime_pool::RuntimePool;

impl SchedulerService {
    pub(super) async fn on_permit_change(
        &self,
        request: Request<ChangePermitsRequest>,
    ) -> Result<ChangePermitsResponse, Status> {
        let (_, extensions, request) = request.into_parts();
        self.check(&request.header)?;
        let ChangePermitsRequest { duration_ms, requester, .. } = request;
        let target = StopTarget::decode(request).map_err(malformed)?;
        let (header, answer) =
            self.respond(self.permits(&target, duration_ms, requester, extensions.get()).await)?;
        Ok(ChangePermitsResponse { header, ..answer.unwrap_or_default().encode() })
    }

    pub(super) async fn on_drain(
        &self,
        request: Request<DrainStoreRequest>,
    ) -> Result<DescribeStoreResponse, Status> {
        let (_, extensions, DrainStoreRequest { header, store_id, duration_ms }) =
            request.into_parts();
        self.check(&header)?;
        let drain = async {
            let node = ClusterNode::Store(self.scheduler.store(store_id)?.store.id);
            let target = StopTarget::Nodes(vec![node]);
            match self.permits(&target, duration_ms, 0, extensions.get()).await?.obstacle {
                Some(obstacle) => Err(RequestError::CannotStop { node, obstacle }.into()),
                None => Ok::<_, Error>(self.scheduler.describe_store(store_id)?),
            }
        };
        let (header, found) = self.respond(drain.await)?;
        let found = found.as_ref().map(wire::describe_store_to_wire).unwrap_or_default();
        Ok(DescribeStoreResponse { header, ..found })
    }

    async fn permits(
        &self,
        target: &StopTarget,
        duration_ms: u64,
        requester: u64,
        sender: Option<&Identity>,
    ) -> Result<PermitAnswer, Error> {
        let time = Duration::from_millis(duration_ms);
        let answer =
            self.status.leader.change_permits(target, time, requester, &RuntimePool).await?;
        audit::permit_change(sender, &answer.changed, !time.is_zero());
        Ok(answer)
    }
}
