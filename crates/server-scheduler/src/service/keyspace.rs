//! `keyspacepb.Keyspace`: lookup and state of keyspaces. They are created through `kivapb.Cluster`
//! and over HTTP.

use kiva_proto::keyspacepb::keyspace_server::Keyspace;
use kiva_proto::keyspacepb::{
    GetAllKeyspacesRequest, GetAllKeyspacesResponse, LoadKeyspaceRequest, LoadKeyspaceResponse,
    UpdateKeyspaceStateRequest, UpdateKeyspaceStateResponse,
};
use kiva_scheduler::{RequestError, wire};
use kiva_server_rpc::grpc::Served;
use tonic::{Request, Response};

use super::scheduler::SchedulerService;

#[tonic::async_trait]
impl Keyspace for SchedulerService {
    async fn load_keyspace(
        &self,
        request: Request<LoadKeyspaceRequest>,
    ) -> Served<LoadKeyspaceResponse> {
        let LoadKeyspaceRequest { header, name } = request.into_inner();
        self.check(&header)?;
        let (header, found) = self.respond(self.scheduler.keyspace(&name))?;
        let keyspace = found.as_ref().map(wire::keyspace_to_wire);
        Ok(Response::new(LoadKeyspaceResponse { header, keyspace }))
    }

    async fn get_all_keyspaces(
        &self,
        request: Request<GetAllKeyspacesRequest>,
    ) -> Served<GetAllKeyspacesResponse> {
        let GetAllKeyspacesRequest { header, start_id, limit } = request.into_inner();
        self.check(&header)?;
        let limit = if limit == 0 { usize::MAX } else { limit as usize };
        let all = self.scheduler.keyspaces();
        let page = all.iter().filter(|keyspace| keyspace.id >= start_id).take(limit);
        let keyspaces = page.map(wire::keyspace_to_wire).collect();
        Ok(Response::new(GetAllKeyspacesResponse { header: self.header(), keyspaces }))
    }

    async fn update_keyspace_state(
        &self,
        request: Request<UpdateKeyspaceStateRequest>,
    ) -> Served<UpdateKeyspaceStateResponse> {
        let UpdateKeyspaceStateRequest { header, id, state } = request.into_inner();
        self.check(&header)?;
        let changed = match wire::keyspace_state_from_wire(state) {
            Ok(state) => self.scheduler.change_keyspace_state(id, state).await,
            Err(malformed) => Err(RequestError::from(malformed).into()),
        };
        let (header, changed) = self.respond(changed)?;
        let keyspace = changed.as_ref().map(wire::keyspace_to_wire);
        Ok(Response::new(UpdateKeyspaceStateResponse { header, keyspace }))
    }
}
