//! `kivapb.Cluster`: requests of Kiva's own processes to the scheduler. Stores fetch settings
//! before they join, and report their log and their lock waits; administrators inspect and change
//! the cluster.

use kiva_api::placement::{ConfigChange, MemberDetail, OperatorInfo};
use kiva_api::store::RangeChange;
use kiva_auth::UserRights;
use kiva_base::api_version::KeyMode;
use kiva_base::{ClusterVersion, KeyRange, StoreId, Timestamp};
use kiva_proto::keyspacepb::{LoadKeyspaceRequest, LoadKeyspaceResponse};
use kiva_proto::kivapb::cluster_server::Cluster;
use kiva_proto::kivapb::{self, IsRangeServedRequest, IsRangeServedResponse, *};
use kiva_scheduler::coordinator::OperatorView;
use kiva_scheduler::log_loss::LogReport;
use kiva_scheduler::operator::OperatorStatus as Progress;
use kiva_scheduler::{Error, JoinRequest, RegionOrder, RequestError, wire};
use kiva_server_rpc::access::Caller;
use kiva_server_rpc::grpc::Served;
use tonic::{Request, Response, Status};

use super::scheduler::SchedulerService;
use crate::limits::{OUTCOMES_LISTED_MAX, REGIONS_LISTED_MAX};

#[tonic::async_trait]
impl Cluster for SchedulerService {
    async fn get_settings(
        &self,
        request: Request<GetSettingsRequest>,
    ) -> Served<GetSettingsResponse> {
        // A caller without a header does not know the cluster's id yet.
        if let header @ Some(_) = &request.get_ref().header {
            self.check(header)?;
        }
        Ok(Response::new(GetSettingsResponse {
            header: self.header(),
            settings: Some(wire::settings_to_wire(self.scheduler().settings())),
        }))
    }

    async fn report_log(&self, request: Request<ReportLogRequest>) -> Served<ReportLogResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let ReportLogRequest { store_id, position, is_start, log_id, .. } = request;
        let report = LogReport { position, is_start, log_id };
        let binary = ClusterVersion::new(request.binary_version);
        let (header, log) =
            self.respond(self.answers.report_log(store_id, binary, report).await)?;
        let log = wire::log_to_wire(&log.unwrap_or_default());
        Ok(Response::new(ReportLogResponse {
            header,
            position: log.position,
            lost_below: log.lost_below,
            cluster_version: self.scheduler.cluster_version().0,
            intact: log.intact,
            log_id: log.log_id,
        }))
    }

    async fn report_version(
        &self,
        request: Request<ReportVersionRequest>,
    ) -> Served<ReportVersionResponse> {
        self.on_version_report(request.into_inner()).map(Response::new)
    }

    async fn get_upgrade(&self, request: Request<GetUpgradeRequest>) -> Served<UpgradeResponse> {
        self.check(&request.get_ref().header)?;
        Ok(Response::new(self.upgrade_response()))
    }

    async fn change_upgrade(
        &self,
        request: Request<ChangeUpgradeRequest>,
    ) -> Served<UpgradeResponse> {
        self.on_upgrade_change(request.into_inner()).await.map(Response::new)
    }

    async fn drain_store(
        &self,
        request: Request<DrainStoreRequest>,
    ) -> Served<DescribeStoreResponse> {
        self.on_drain(request).await.map(Response::new)
    }

    async fn change_permits(
        &self,
        request: Request<ChangePermitsRequest>,
    ) -> Served<ChangePermitsResponse> {
        self.on_permit_change(request).await.map(Response::new)
    }

    async fn report_activity(
        &self,
        request: Request<ReportActivityRequest>,
    ) -> Served<ReportActivityResponse> {
        let report = request.into_inner();
        self.check(&report.header)?;
        let (header, store) = self.respond(self.scheduler.store(report.store_id))?;
        if let Some(view) = store {
            let (activity, slow) = super::activity::from_wire(&report, self.scheduler.time_ms());
            self.status.record(view.store.id, activity, slow).await;
        }
        Ok(Response::new(ReportActivityResponse { header }))
    }

    async fn report_waits(
        &self,
        request: Request<ReportWaitsRequest>,
    ) -> Served<ReportWaitsResponse> {
        let ReportWaitsRequest { header, store_id, waits } = request.into_inner();
        self.check(&header)?;
        let store =
            StoreId::new(store_id).ok_or_else(|| Status::invalid_argument("`store_id` is zero"))?;
        let waits = waits.into_iter().map(wire::wait_from_wire).collect();
        let circles = self.scheduler.report_waits(store, waits).into_iter();
        let circles = circles.map(|waits| waits.into_iter().map(wire::wait_to_wire).collect());
        Ok(Response::new(ReportWaitsResponse {
            header: self.header(),
            circles: circles.map(|waits| WaitCircle { waits }).collect(),
        }))
    }

    async fn enrol(&self, request: Request<EnrolRequest>) -> Served<EnrolResponse> {
        let EnrolRequest {
            header,
            member_id,
            name,
            peer_address,
            client_address,
            binary_version,
            attributes,
            cluster_token,
            generation,
        } = request.into_inner();
        // A caller without a header does not know the cluster's id yet.
        if header.is_some() {
            self.check(&header)?;
        }
        let id = StoreId::new(member_id);
        let attributes = attributes.map(Into::into);
        let newcomer = JoinRequest {
            id,
            name,
            peer_address,
            client_address,
            attributes,
            cluster_token,
            generation,
        };
        let binary = ClusterVersion::new(binary_version);
        let joining = self.etcd.groups().enrol(&self.scheduler, newcomer, binary);
        let (header, member) = self.respond(joining.await)?;
        Ok(Response::new(EnrolResponse {
            header,
            member_id: member.map_or(0, |member| member.id.get()),
            members: self.scheduler.members().iter().map(wire::member_to_wire).collect(),
            settings: Some(wire::settings_to_wire(self.scheduler.settings())),
        }))
    }

    async fn list_members(
        &self,
        request: Request<ListMembersRequest>,
    ) -> Served<ListMembersResponse> {
        self.check(&request.get_ref().header)?;
        let detail = |member: &kiva_scheduler::Member| {
            let is_leader = member.id == self.leader_id();
            MemberDetail {
                id: member.id.get(),
                name: member.name.clone(),
                peer_address: member.peer_address.clone(),
                client_address: member.client_address.clone(),
                is_leader,
                is_heard: is_leader || self.scheduler.is_active_member(member.id),
                is_voter: is_leader || self.scheduler.is_voting_member(member.id),
            }
        };
        let members =
            self.scheduler.members().iter().map(detail).map(MemberDetail::encode).collect();
        Ok(Response::new(ListMembersResponse { header: self.header(), members }))
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Served<RemoveMemberResponse> {
        let RemoveMemberRequest { header, member_id } = request.into_inner();
        self.check(&header)?;
        let removed = self.etcd.groups().remove(&self.scheduler, member_id).await;
        let (header, _) = self.respond(removed)?;
        Ok(Response::new(RemoveMemberResponse { header }))
    }

    async fn describe_region(
        &self,
        request: Request<DescribeRegionRequest>,
    ) -> Served<DescribeRegionResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let (header, found) = self.respond(self.scheduler.region_by_id(request.region_id))?;
        let Some(report) = found.flatten() else {
            return Ok(Response::new(DescribeRegionResponse { header, ..Default::default() }));
        };
        let operator = self.blocking(move |it| it.operator_of(request.region_id)).await;
        let operator = operator.map(|view| self.operator(&view));
        let found = wire::describe_region_to_wire(&report, operator);
        Ok(Response::new(DescribeRegionResponse { header, ..found }))
    }

    async fn list_regions(
        &self,
        request: Request<ListRegionsRequest>,
    ) -> Served<ListRegionsResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let order = match request.order() {
            kivapb::RegionOrder::Key => RegionOrder::Key,
            kivapb::RegionOrder::Load => RegionOrder::Load,
        };
        let limit = (request.limit as usize).min(REGIONS_LISTED_MAX);
        let store = StoreId::new(request.store_id);
        let found = self.blocking(move |it| it.list_regions(order, store, limit)).await;
        let regions =
            found.iter().map(|report| wire::describe_region_to_wire(report, None)).collect();
        Ok(Response::new(ListRegionsResponse { header: self.header(), regions }))
    }

    async fn describe_store(
        &self,
        request: Request<DescribeStoreRequest>,
    ) -> Served<DescribeStoreResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let (header, found) = self.respond(self.scheduler.describe_store(request.store_id))?;
        let found = found.as_ref().map(wire::describe_store_to_wire).unwrap_or_default();
        Ok(Response::new(DescribeStoreResponse { header, ..found }))
    }

    async fn remove_store(
        &self,
        request: Request<RemoveStoreRequest>,
    ) -> Served<DescribeStoreResponse> {
        let RemoveStoreRequest { header, store_id, is_cancelled } = request.into_inner();
        self.check(&header)?;
        let removed = self.scheduler.remove_store(store_id, is_cancelled).await;
        let described = removed.and_then(|()| Ok(self.scheduler.describe_store(store_id)?));
        let (header, found) = self.respond(described)?;
        let found = found.as_ref().map(wire::describe_store_to_wire).unwrap_or_default();
        Ok(Response::new(DescribeStoreResponse { header, ..found }))
    }

    async fn fence_store(
        &self,
        request: Request<DescribeStoreRequest>,
    ) -> Served<DescribeStoreResponse> {
        let DescribeStoreRequest { header, store_id } = request.into_inner();
        self.check(&header)?;
        let (header, _) = self.respond(self.scheduler.fence_store(store_id).await)?;
        Ok(Response::new(DescribeStoreResponse { header, ..Default::default() }))
    }

    async fn fence_log(
        &self,
        request: Request<DescribeStoreRequest>,
    ) -> Served<DescribeStoreResponse> {
        let DescribeStoreRequest { header, store_id } = request.into_inner();
        self.check(&header)?;
        let (header, _) = self.respond(self.scheduler.fence_log(store_id).await)?;
        Ok(Response::new(DescribeStoreResponse { header, ..Default::default() }))
    }

    async fn is_range_served(
        &self,
        request: Request<IsRangeServedRequest>,
    ) -> Served<IsRangeServedResponse> {
        let IsRangeServedRequest { header, start_key, end_key } = request.into_inner();
        self.check(&header)?;
        let range = KeyRange::new(start_key, end_key);
        let is_served = range.is_some_and(|range| self.scheduler.is_range_served(&range));
        Ok(Response::new(IsRangeServedResponse { is_served }))
    }

    async fn add_operator(
        &self,
        request: Request<AddOperatorRequest>,
    ) -> Served<AddOperatorResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let wanted = wire::manual_operator_from_wire(&request).map_err(RequestError::from);
        let started = self.blocking(|it| it.add_operator(wanted?)).await;
        let (header, started) = self.respond(started)?;
        let operator = started.map(|(view, instruction)| {
            if let Some(instruction) = instruction {
                self.send_instruction(instruction);
            }
            self.operator(&view).encode()
        });
        Ok(Response::new(AddOperatorResponse { header, operator }))
    }

    async fn list_operators(
        &self,
        request: Request<ListOperatorsRequest>,
    ) -> Served<ListOperatorsResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let mut all = self.blocking(|it| it.operators()).await;
        if !request.with_finished {
            all.retain(|view| view.status == Progress::Running);
        }
        let operators = all.iter().map(|view| self.operator(view).encode()).collect();
        Ok(Response::new(ListOperatorsResponse { header: self.header(), operators }))
    }

    async fn cancel_operator(
        &self,
        request: Request<CancelOperatorRequest>,
    ) -> Served<AddOperatorResponse> {
        let CancelOperatorRequest { header, region_id } = request.into_inner();
        self.check(&header)?;
        let ended = self.blocking(move |it| it.cancel_operator(region_id)).await;
        let (header, ended) = self.respond(ended)?;
        let operator = ended.map(|view| self.operator(&view).encode());
        Ok(Response::new(AddOperatorResponse { header, operator }))
    }

    async fn list_outcomes(
        &self,
        request: Request<ListOutcomesRequest>,
    ) -> Served<ListOutcomesResponse> {
        let ListOutcomesRequest { header, limit } = request.into_inner();
        self.check(&header)?;
        let found = self.scheduler.operator_history((limit as usize).min(OUTCOMES_LISTED_MAX));
        let outcomes = found.iter().map(wire::outcome_to_wire).collect();
        Ok(Response::new(ListOutcomesResponse { header: self.header(), outcomes }))
    }

    async fn explain_region(
        &self,
        request: Request<DescribeRegionRequest>,
    ) -> Served<ExplainRegionResponse> {
        let DescribeRegionRequest { header, region_id } = request.into_inner();
        self.check(&header)?;
        let lines = self.blocking(move |it| it.explain_region(region_id)).await;
        let (header, lines) = self.respond(lines)?;
        Ok(Response::new(ExplainRegionResponse { header, lines: lines.unwrap_or_default() }))
    }

    async fn change_ways(&self, request: Request<ChangeWaysRequest>) -> Served<Ways> {
        let ChangeWaysRequest { header, change } = request.into_inner();
        self.check(&header)?;
        let changed = match change {
            Some(change) => self.change_config(change).await,
            None => Ok(()),
        };
        self.respond_with_config(changed).await
    }

    async fn advance_timestamp(
        &self,
        request: Request<AdvanceTimestampRequest>,
    ) -> Served<AdvanceTimestampResponse> {
        let AdvanceTimestampRequest { header, past } = request.into_inner();
        self.check(&header)?;
        let advanced = self.scheduler.advance_timestamp(Timestamp(past)).await;
        let (header, _) = self.respond(advanced)?;
        Ok(Response::new(AdvanceTimestampResponse { header }))
    }

    async fn record_range_change(
        &self,
        request: Request<RecordRangeChangeRequest>,
    ) -> Served<RecordRangeChangeResponse> {
        let RecordRangeChangeRequest { header, change, is_finished } = request.into_inner();
        self.check(&header)?;
        let change = change.and_then(|change| RangeChange::decode(change).ok());
        let change = change.ok_or_else(|| Status::invalid_argument("no valid range change"))?;
        let recorded = self.answers.record_range_change(change, is_finished).await;
        let (header, begin_ts) = self.respond(recorded.map(|ts| ts.0))?;
        Ok(Response::new(RecordRangeChangeResponse { header, begin_ts: begin_ts.unwrap_or(0) }))
    }

    async fn record_journal_gap(
        &self,
        request: Request<RecordJournalGapRequest>,
    ) -> Served<RecordJournalGapResponse> {
        self.check(&request.into_inner().header)?;
        let (header, _) = self.respond(self.answers.record_journal_gap().await)?;
        Ok(Response::new(RecordJournalGapResponse { header }))
    }

    async fn list_range_changes(
        &self,
        request: Request<ListRangeChangesRequest>,
    ) -> Served<ListRangeChangesResponse> {
        let (_, sender, ListRangeChangesRequest { header, since_ts }) = request.into_parts();
        self.check(&header)?;
        let (header, found) =
            self.respond(self.scheduler.range_changes(Timestamp(since_ts)).await)?;
        let mut found = found.flatten();
        if let Some((found, caller)) = found.as_mut().zip(sender.get::<Caller>()) {
            let clip = |user: &UserRights| {
                // The bounds of a change are keys, and may be those of another user.
                found.changes.retain_mut(|change| {
                    let own = user.granted_part(KeyMode::Txn, &change.range);
                    change.is_gap() || own.map(|own| change.range = own).is_some()
                });
                Ok(())
            };
            let clipped = caller.authorize("ListRangeChanges", clip);
            clipped.map_err(|denied| Status::permission_denied(denied.to_string()))?;
        }
        Ok(Response::new(ListRangeChangesResponse {
            header,
            is_enabled: found.is_some(),
            changes: found.iter().flat_map(|it| &it.changes).map(RangeChange::encode).collect(),
            safe_point: found.map_or(0, |it| it.safe_point.0),
        }))
    }

    async fn export_metadata(
        &self,
        request: Request<ExportMetadataRequest>,
    ) -> Served<ExportMetadataResponse> {
        let (_, extensions, ExportMetadataRequest { header, is_etcd, cursor }) =
            request.into_parts();
        self.check(&header)?;
        let page = if is_etcd {
            self.export_etcd(extensions.get(), cursor).await?
        } else {
            self.export_settings(extensions.get(), cursor).await?
        };
        Ok(Response::new(ExportMetadataResponse { header: self.header(), ..page }))
    }

    async fn import_metadata(
        &self,
        request: Request<ImportMetadataRequest>,
    ) -> Served<ImportMetadataResponse> {
        let (_, extensions, ImportMetadataRequest { header, records }) = request.into_parts();
        self.check(&header)?;
        let warnings = self.import_records(extensions.get(), records).await?;
        Ok(Response::new(ImportMetadataResponse { header: self.header(), warnings }))
    }

    async fn plan_metadata(
        &self,
        request: Request<ImportMetadataRequest>,
    ) -> Served<PlanMetadataResponse> {
        let (_, extensions, ImportMetadataRequest { header, records }) = request.into_parts();
        self.check(&header)?;
        let (header, checked) = self.respond(self.check_records(extensions.get(), &records))?;
        if checked.is_none() {
            return Ok(Response::new(PlanMetadataResponse { header, changes: Vec::new() }));
        }
        let changes = self.plan_records(extensions.get(), records).await?;
        Ok(Response::new(PlanMetadataResponse { header: self.header(), changes }))
    }

    async fn add_keyspace(
        &self,
        request: Request<LoadKeyspaceRequest>,
    ) -> Served<LoadKeyspaceResponse> {
        let LoadKeyspaceRequest { header, name } = request.into_inner();
        self.check(&header)?;
        let (header, made) = self.respond(self.scheduler.create_keyspace(&name).await)?;
        let keyspace = made.as_ref().map(wire::keyspace_to_wire);
        Ok(Response::new(LoadKeyspaceResponse { header, keyspace }))
    }

    async fn change_store(
        &self,
        request: Request<ChangeStoreRequest>,
    ) -> Served<DescribeStoreResponse> {
        let ChangeStoreRequest { header, store_id, ways } = request.into_inner();
        self.check(&header)?;
        let changed = match wire::store_settings_from_wire(&ways.unwrap_or_default()) {
            Ok(ways) => self.scheduler.put_store_settings(store_id, ways).await,
            Err(malformed) => Err(RequestError::from(malformed).into()),
        };
        let described = changed.and_then(|()| Ok(self.scheduler.describe_store(store_id)?));
        let (header, found) = self.respond(described)?;
        let found = found.as_ref().map(wire::describe_store_to_wire).unwrap_or_default();
        Ok(Response::new(DescribeStoreResponse { header, ..found }))
    }
}

impl SchedulerService {
    async fn change_config(&self, change: change_ways_request::Change) -> Result<(), Error> {
        let scheduler = &self.scheduler;
        match ConfigChange::decode(change).map_err(RequestError::from)? {
            ConfigChange::Set { name, value } => scheduler.set_setting(&name, &value).await,
            ConfigChange::Pause { task, is_paused } => scheduler.pause_task(&task, is_paused).await,
            ConfigChange::PutRule(rule) => {
                scheduler.put_rule(wire::parse_rule(rule).map_err(RequestError::from)?).await
            }
            ConfigChange::RemoveRule(name) => scheduler.remove_rule(&name).await,
        }
    }

    /// Response with the current settings, unless the change was refused.
    async fn respond_with_config(&self, changed: Result<(), Error>) -> Served<Ways> {
        let (header, changed) = self.respond(changed)?;
        let config = self.blocking(move |it| {
            let running = |task| it.running_operators(task);
            changed.map(|()| wire::config_to_wire(&it.config(), &it.rules(), running))
        });
        Ok(Response::new(Ways { header, ..config.await.unwrap_or_default() }))
    }

    fn operator(&self, view: &OperatorView) -> OperatorInfo {
        wire::operator_info(view, self.scheduler().operator_age(view))
    }
}
