//! Table of the administrative calls that are one request to Kiva's service `kivapb.Cluster`.
//!
//! The methods of `SchedulerPort`, of its gRPC implementation and of `SchedulerClient` are
//! generated from it. Calls to other services, and those that inspect an error, are written by
//! hand.

/// Calls a macro with one row for each call:
///
/// ```text
/// /// Documentation of the port's method.
/// fn port_method(parameters) -> Answer {
///     call grpc_method(Request { fields but the header }) or REASON => decoder of the response;
///     /// Documentation of the client's method.
///     pub fn client_method;
/// }
/// ```
///
/// `call_in_bulk` replaces `call` if a message may be large. `or REASON` explains the refusal by a
/// scheduler that lacks the method. The client's method is left out if it has other parameters than
/// the port's. Names are resolved where the table is expanded.
macro_rules! admin_calls {
    ($generate:ident) => {
        $generate! {
            /// Makes all later timestamps larger than this one.
            fn advance_timestamp(past: Timestamp) -> () {
                call advance_timestamp(AdvanceTimestampRequest { past: past.0 }) => |_| Ok(());
                /// Makes all later timestamps larger than `past`, which may be up to a day ahead.
                /// Locks of running transactions expire early if the timestamps jump.
                pub fn advance_timestamp;
            }

            /// Returns the details of a region.
            fn describe_region(id: RegionId) -> Option<RegionDetail> {
                call describe_region(DescribeRegionRequest { region_id: id.get() })
                    => RegionDetail::decode;
                /// Returns the details of a region. Supported by Kiva's schedulers only.
                pub fn describe_region;
            }

            /// Starts to decommission a store, or cancels that.
            fn remove_store(id: StoreId, is_cancelled: bool) -> StoreDetail {
                call remove_store(RemoveStoreRequest { store_id: id.get(), is_cancelled })
                    => StoreDetail::decode;
                /// Starts to decommission a store, and returns immediately. The store is removed
                /// once its peers have moved to others. Refused if too few stores would remain.
                /// `is_cancelled` reverts the request.
                pub fn remove_store;
            }

            /// Returns the members of the scheduler as seen by their leader.
            fn list_members() -> Vec<MemberDetail> {
                call list_members(ListMembersRequest {})
                    => |answer| Ok(answer.members.into_iter().map(MemberDetail::decode).collect());
                /// Returns the members as seen by their leader.
                pub fn list_members;
            }

            /// Registers a new member with its peer address. Returns its id.
            fn add_member(name: String, peer_address: String) -> u64 {
                call enrol(EnrolRequest { name, peer_address, ..Default::default() })
                    => |answer| Ok(answer.member_id);
            }

            /// Removes a member permanently.
            fn remove_member(id: u64) -> () {
                call remove_member(RemoveMemberRequest { member_id: id }) => |_| Ok(());
                /// Removes a member permanently. Refused if the remaining members would have no
                /// quorum.
                pub fn remove_member;
            }

            /// Returns the versions of the cluster and its nodes.
            fn upgrade_status() -> UpgradeStatus {
                call get_upgrade(GetUpgradeRequest {}) or NO_CLUSTER_VERSIONS
                    => UpgradeStatus::decode;
                /// Returns the versions of the cluster and its nodes. Refused by a scheduler from
                /// before cluster versions.
                pub fn upgrade_status;
            }

            /// Finishes, holds or resumes an upgrade.
            fn change_upgrade(action: UpgradeAction) -> UpgradeStatus {
                call change_upgrade(ChangeUpgradeRequest { change: action.encode() })
                    or NO_CLUSTER_VERSIONS => UpgradeStatus::decode;
                /// Finishes, holds or resumes an upgrade. Nodes learn of a new version within
                /// seconds.
                pub fn change_upgrade;
            }

            /// Moves all leaders away from a store for this time; zero ends the drain.
            fn drain_store(id: StoreId, time: Duration) -> () {
                call drain_store(DrainStoreRequest {
                    store_id: id.get(),
                    duration_ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
                }) or NO_CLUSTER_VERSIONS => |_| Ok(());
                /// Takes a permit for one store, like [`change_permits`](Self::change_permits). An
                /// obstacle is a refusal.
                pub fn drain_store;
            }

            /// Asks for permits to stop that last for this time; zero returns them.
            fn change_permits(target: StopTarget, time: Duration, requester: u64) -> PermitAnswer {
                call change_permits(ChangePermitsRequest { ..target.encode(time, requester) })
                    or NO_PERMITS => PermitAnswer::decode;
                /// Asks for permits to stop some nodes, which then lose their leaders. A permit
                /// ends after `time`, or when its holder is back and caught up; zero returns it.
                ///
                /// `requester` is a random number of the caller's procedure, which then returns
                /// only the permits that no other has got too. With 0 it returns any.
                pub fn change_permits;
            }

            /// Starts an operator for a region and a store.
            fn add_operator(kind: OperatorKind, region: RegionId, store: StoreId) -> OperatorInfo {
                call add_operator(AddOperatorRequest {
                    kind: kind.encode() as i32,
                    region_id: region.get(),
                    store_id: store.get(),
                    ..Default::default()
                }) => |answer| decode_operator(answer.operator);
                /// Starts an operator, and returns immediately. Refused if it is not possible, or
                /// while another manual operator runs on the region.
                pub fn add_operator;
            }

            /// Starts to merge a region into its neighbour.
            fn merge(region: RegionId, target: RegionId) -> OperatorInfo {
                call add_operator(AddOperatorRequest {
                    kind: kivapb::OperatorKind::Merge as i32,
                    region_id: region.get(),
                    target_region_id: target.get(),
                    ..Default::default()
                }) => |answer| decode_operator(answer.operator);
                /// Starts to merge a region into its neighbour, and returns immediately. The peers
                /// of both must be on the same stores.
                pub fn merge;
            }

            /// Returns the running operators, and recently finished ones if `with_ended`.
            fn operators(with_ended: bool) -> Vec<OperatorInfo> {
                call_in_bulk list_operators(ListOperatorsRequest { with_finished: with_ended })
                    => |answer| answer.operators.into_iter().map(OperatorInfo::decode).collect();
                /// Returns the running operators by region. `with_ended` adds those that ended in
                /// the last minutes.
                pub fn operators;
            }

            /// Cancels the operator of a region.
            fn cancel_operator(region: RegionId) -> OperatorInfo {
                call cancel_operator(CancelOperatorRequest { region_id: region.get() })
                    => |answer| decode_operator(answer.operator);
                /// Cancels and returns the operator of a region. Refused if there is none.
                pub fn cancel_operator;
            }

            /// Returns the last finished operators, most recent first.
            fn outcomes(limit: u32) -> Vec<FinishedOperator> {
                call_in_bulk list_outcomes(ListOutcomesRequest { limit })
                    => |answer| answer.outcomes.into_iter().map(FinishedOperator::decode).collect();
            }

            /// Explains the placement of a region, in sentences.
            fn explain_region(region: RegionId) -> Vec<String> {
                call explain_region(DescribeRegionRequest { region_id: region.get() })
                    => |answer| Ok(answer.lines);
                /// Explains the placement of a region, in sentences.
                pub fn explain_region;
            }

            /// Returns the dynamic configuration of the scheduler, after an optional change.
            fn ways(change: Option<ConfigChange>) -> DynamicConfig {
                // Without a change the answer is the current configuration.
                call change_ways(ChangeWaysRequest { change: change.map(ConfigChange::encode) })
                    => DynamicConfig::decode;
            }

            /// Replaces the settings of a store.
            fn treat_store(id: StoreId, settings: StoreSettings) -> StoreDetail {
                call change_store(ChangeStoreRequest {
                    store_id: id.get(),
                    ways: Some(settings.encode()),
                }) => StoreDetail::decode;
                /// Replaces the settings of a store.
                pub fn set_store_settings;
            }

            /// Returns the API version of the cluster.
            fn api_version() -> ApiVersion {
                call get_settings(GetSettingsRequest {})
                    => |answer| decode_api_version(answer.settings);
                /// Returns the API version of the cluster, whichever one this client uses.
                pub fn api_version;
            }
        }
    };
}

pub(crate) use admin_calls;
