//! `schedulerpb.Scheduler`: TinyKV's names for a subset of PD's methods, which TinySQL calls.

use kiva_proto::pdpb;
use kiva_proto::pdpb::pd_server::Pd;
use kiva_proto::schedulerpb::scheduler_server::{Scheduler, SchedulerServer};
use kiva_server_rpc::delegate_methods;
use kiva_server_rpc::limits::RESPONSE_SIZE_MAX;
use tonic::Streaming;
use tonic::codegen::BoxStream;

use super::scheduler::SchedulerService;

/// Service of the scheduler under the names of TinyKV.
pub(crate) struct TinyKvScheduler(SchedulerService);

/// Service for the routes of the scheduler's port.
pub(crate) fn scheduler_server(service: SchedulerService) -> SchedulerServer<TinyKvScheduler> {
    SchedulerServer::new(TinyKvScheduler(service)).max_encoding_message_size(RESPONSE_SIZE_MAX)
}

impl Scheduler for TinyKvScheduler {
    delegate_methods! {
        get_members(pdpb::GetMembersRequest) -> pdpb::GetMembersResponse;
        tso(Streaming<pdpb::TsoRequest>) -> BoxStream<pdpb::TsoResponse>;
        get_store(pdpb::GetStoreRequest) -> pdpb::GetStoreResponse;
        get_all_stores(pdpb::GetAllStoresRequest) -> pdpb::GetAllStoresResponse;
        get_region(pdpb::GetRegionRequest) -> pdpb::GetRegionResponse;
        get_prev_region(pdpb::GetRegionRequest) -> pdpb::GetRegionResponse;
        get_region_by_id(pdpb::GetRegionByIdRequest) -> pdpb::GetRegionResponse;
        scan_regions(pdpb::ScanRegionsRequest) -> pdpb::ScanRegionsResponse;
        scatter_region(pdpb::ScatterRegionRequest) -> pdpb::ScatterRegionResponse;
        get_operator(pdpb::GetOperatorRequest) -> pdpb::GetOperatorResponse;
        update_gc_safe_point(pdpb::UpdateGcSafePointRequest) -> pdpb::UpdateGcSafePointResponse;
    }
}
