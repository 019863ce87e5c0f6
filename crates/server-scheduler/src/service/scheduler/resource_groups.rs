//! `resource_manager.ResourceManager`: resource groups and their quotas.
//!
//! A group is a key of etcd's API, with the encoded message as its value: clients watch these keys
//! through [`meta_storage`](super::meta_storage). The group `default` exists without a key, and has
//! no limit until it is changed.
//!
//! Clients enforce the quotas themselves. They request tokens every few seconds
//! ([`kiva_scheduler::quota`]).

use std::time::Duration;

use bytes::Bytes;
use kiva_etcd::keys::{branch, equals, prefix};
use kiva_etcd::pb::compare::TargetUnion;
use kiva_etcd::pb::{self as etcd, Caller, Operation};
use kiva_proto::resource_manager::resource_manager_server::ResourceManager;
use kiva_proto::resource_manager::*;
use kiva_scheduler::quota::{self, TokenRequest};
use kiva_server_etcd::status;
use kiva_server_rpc::grpc::Served;
use prost::Message;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::gc::NO_KEYSPACE;
use super::{SchedulerService, stream};
use crate::limits::RESOURCE_GROUP_NAME_MAX;

/// Key of the settings that all clients with resource control share, such as the costs of requests.
pub(super) const CONTROLLER_KEY: &[u8] = b"resource_group/controller";
/// Value of [`CONTROLLER_KEY`]: the defaults of PD. Every cost must be there, because the clients
/// of TiDB 7.5.0 to 7.5.2 take a missing one for zero, and then enforce no quota.
const CONTROLLER_SETTINGS: &str = r#"{
  "degraded-mode-wait-duration": "0s",
  "ltb-max-wait-duration": "30s",
  "ltb-token-rpc-max-delay": "1s",
  "request-unit": {
    "read-base-cost": 0.125,
    "read-per-batch-base-cost": 0.5,
    "read-cost-per-byte": 0.0000152587890625,
    "write-base-cost": 1,
    "write-per-batch-base-cost": 1,
    "write-cost-per-byte": 0.0009765625,
    "read-cpu-ms-cost": 0.3333333333333333
  }
}"#;
/// Name of the group that always exists.
const DEFAULT: &str = "default";
/// Medium priority, on a scale up to [`PRIORITY_MAX`].
const PRIORITY_MEDIUM: u32 = 8;
const PRIORITY_MAX: u32 = 16;
/// The largest rate that clients accept, and no accounting in their buckets.
const UNLIMITED: TokenLimitSettings =
    TokenLimitSettings { fill_rate: i32::MAX as u64, burst_limit: -1, max_tokens: 0.0 };

/// Returns the key of a group; with an empty name, the prefix of all groups of the keyspace.
fn key(keyspace_id: Option<KeyspaceIdValue>, name: &str) -> String {
    match keyspace_id.and_then(|id| id.keyspace) {
        None | Some(keyspace_id_value::Keyspace::Value(NO_KEYSPACE)) => {
            format!("resource_group/settings/{name}")
        }
        Some(keyspace_id_value::Keyspace::Value(id)) => {
            format!("resource_group/keyspace/settings/{id}/{name}")
        }
    }
}

fn default_group(keyspace_id: Option<KeyspaceIdValue>) -> ResourceGroup {
    let bucket = TokenBucket { settings: Some(UNLIMITED), tokens: 0.0 };
    ResourceGroup {
        name: DEFAULT.to_owned(),
        mode: GroupMode::RuMode as i32,
        r_u_settings: Some(GroupRequestUnitSettings { r_u: Some(bucket) }),
        priority: PRIORITY_MEDIUM,
        keyspace_id,
        ..ResourceGroup::default()
    }
}

fn limit(group: &ResourceGroup) -> Option<TokenLimitSettings> {
    group.r_u_settings?.r_u?.settings
}

/// Returns the error for a missing group. Clients match its first words.
fn not_found(name: &str) -> Error {
    Error { message: format!("resource group does not exist: `{name}`") }
}

fn check(group: &ResourceGroup) -> Result<(), Error> {
    let requirement = if !(1..=RESOURCE_GROUP_NAME_MAX).contains(&group.name.len()) {
        format!("a name of 1 to {RESOURCE_GROUP_NAME_MAX} bytes")
    } else if group.mode() != GroupMode::RuMode || limit(group).is_none() {
        "a limit in request units".to_owned()
    } else if group.priority > PRIORITY_MAX {
        format!("a priority of at most {PRIORITY_MAX}")
    } else {
        return Ok(());
    };
    Err(Error { message: format!("a resource group needs {requirement}") })
}

impl SchedulerService {
    /// Prepares for a database that starts: it reads [`CONTROLLER_KEY`] before it writes any data.
    ///
    /// Garbage collection is left to it from here on, not from its first round, which may be
    /// switched off. The key gets the default settings unless it has others.
    pub(super) async fn on_database_start(&self) -> Result<(), Status> {
        self.scheduler.leave_gc_to_client().await.map_err(stream::ends_stream)?;
        let key = Bytes::from_static(CONTROLLER_KEY);
        let is_absent = TargetUnion::CreateRevision(0);
        let is_empty = TargetUnion::Value(Bytes::from_static(b"{}"));
        for condition in [is_absent, is_empty] {
            let value = Bytes::from_static(CONTROLLER_SETTINGS.as_bytes());
            let put = etcd::PutRequest { key: key.clone(), value, ..Default::default() };
            let request = etcd::TxnRequest {
                compare: vec![equals(key.clone(), condition)],
                success: branch([Operation::RequestPut(put)]),
                failure: Vec::new(),
            };
            // The client starts without the key as well, for example when the disk is full.
            let _ = self.pairs().await?.txn(&Caller::default(), request).await;
        }
        Ok(())
    }

    /// Reads the groups of a range. Other values there are skipped, as by clients.
    async fn read_groups(&self, range: etcd::RangeRequest) -> Result<Vec<ResourceGroup>, Status> {
        let found = self.pairs().await?.range(&Caller::default(), range).await.map_err(status)?;
        let groups = found.kvs.into_iter().filter_map(|it| ResourceGroup::decode(it.value).ok());
        Ok(groups.filter(|group| check(group).is_ok()).collect())
    }

    async fn find_group(
        &self,
        keyspace_id: Option<KeyspaceIdValue>,
        name: &str,
    ) -> Result<Option<ResourceGroup>, Status> {
        let range = etcd::RangeRequest { key: key(keyspace_id, name).into(), ..Default::default() };
        let found = self.read_groups(range).await?.pop();
        Ok(found.or_else(|| (name == DEFAULT).then(|| default_group(keyspace_id))))
    }

    /// Creates or replaces a group, so that a client can repeat the request.
    async fn put_group(&self, group: ResourceGroup) -> Result<PutResourceGroupResponse, Status> {
        let error = check(&group).err();
        if error.is_none() {
            let key = key(group.keyspace_id, &group.name).into();
            let value = ResourceGroup { ru_stats: None, ..group }.encode_to_vec().into();
            let put = etcd::PutRequest { key, value, ..Default::default() };
            self.pairs().await?.put(&Caller::default(), put).await.map_err(status)?;
        }
        Ok(PutResourceGroupResponse { error, body: String::new() })
    }

    fn add_stats(&self, group: &mut ResourceGroup) {
        let consumed = self.scheduler.consumption(&key(group.keyspace_id, &group.name));
        group.ru_stats = Some(Consumption { r_r_u: consumed.read, w_r_u: consumed.written });
    }

    /// Records the consumption of existing groups, and grants tokens to them.
    async fn grant(self, all: TokenBucketsRequest) -> Result<TokenBucketsResponse, Status> {
        let client = all.client_unique_id;
        let mut responses = Vec::new();
        let period = Duration::from_millis(all.target_request_period_ms);
        for request in all.requests {
            let TokenBucketRequest { resource_group_name: name, keyspace_id, .. } = request;
            let group = self.find_group(keyspace_id, &name).await?;
            let Some(limit) = group.as_ref().and_then(limit) else { continue };
            let Consumption { r_r_u: read, w_r_u: written } =
                request.consumption_since_last_request.unwrap_or_default();
            let key = key(keyspace_id, &name);
            let consumed = quota::Consumption { read, written };
            self.scheduler.on_consumption(&key, consumed);
            if request.is_background {
                continue;
            }
            let items = request.ru_items.unwrap_or_default().request_r_u;
            let tokens = items.iter().map(|item| item.value).sum();
            let wanted = TokenRequest { client, tokens, period, consumed };
            responses.push(TokenBucketResponse {
                resource_group_name: name,
                granted_r_u_tokens: vec![self.grant_tokens(&key, limit, wanted)],
                keyspace_id,
            });
        }
        Ok(TokenBucketsResponse { error: None, responses })
    }

    fn grant_tokens(
        &self,
        key: &str,
        limit: TokenLimitSettings,
        wanted: TokenRequest,
    ) -> GrantedRuTokenBucket {
        let (settings, tokens, period) = if limit.burst_limit < 0 {
            (limit, wanted.tokens, Duration::ZERO)
        } else {
            let grant = self.scheduler.grant_tokens(key, limit.fill_rate as f64, wanted);
            let burst_limit = (limit.burst_limit as f64 * grant.share).ceil() as i64;
            // The client would add a rate here to that of the granted tokens.
            (TokenLimitSettings { fill_rate: 0, burst_limit, ..limit }, grant.tokens, grant.period)
        };
        GrantedRuTokenBucket {
            r#type: RequestUnitType::Ru as i32,
            granted_tokens: Some(TokenBucket { settings: Some(settings), tokens }),
            trickle_time_ms: i64::try_from(period.as_millis()).unwrap_or(i64::MAX),
        }
    }
}

#[tonic::async_trait]
impl ResourceManager for SchedulerService {
    async fn list_resource_groups(
        &self,
        request: Request<ListResourceGroupsRequest>,
    ) -> Served<ListResourceGroupsResponse> {
        let ListResourceGroupsRequest { keyspace_id, with_ru_stats } = request.into_inner();
        let mut groups = self.read_groups(prefix(key(keyspace_id, ""))).await?;
        if let Err(place) = groups.binary_search_by(|group| group.name.as_str().cmp(DEFAULT)) {
            groups.insert(place, default_group(keyspace_id));
        }
        if with_ru_stats {
            for group in groups.iter_mut() {
                self.add_stats(group);
            }
        }
        Ok(Response::new(ListResourceGroupsResponse { error: None, groups }))
    }

    async fn get_resource_group(
        &self,
        request: Request<GetResourceGroupRequest>,
    ) -> Served<GetResourceGroupResponse> {
        let GetResourceGroupRequest { resource_group_name: name, keyspace_id, with_ru_stats } =
            request.into_inner();
        let mut group = self.find_group(keyspace_id, &name).await?;
        if with_ru_stats && let Some(group) = &mut group {
            self.add_stats(group);
        }
        let error = group.is_none().then(|| not_found(&name));
        Ok(Response::new(GetResourceGroupResponse { error, group }))
    }

    async fn add_resource_group(
        &self,
        request: Request<PutResourceGroupRequest>,
    ) -> Served<PutResourceGroupResponse> {
        self.put_group(request.into_inner().group.unwrap_or_default()).await.map(Response::new)
    }

    async fn modify_resource_group(
        &self,
        request: Request<PutResourceGroupRequest>,
    ) -> Served<PutResourceGroupResponse> {
        let group = request.into_inner().group.unwrap_or_default();
        if self.find_group(group.keyspace_id, &group.name).await?.is_none() {
            let error = Some(not_found(&group.name));
            return Ok(Response::new(PutResourceGroupResponse { error, body: String::new() }));
        }
        self.put_group(group).await.map(Response::new)
    }

    /// Deletes a group if it exists, so that a client can repeat the request.
    async fn delete_resource_group(
        &self,
        request: Request<DeleteResourceGroupRequest>,
    ) -> Served<DeleteResourceGroupResponse> {
        let DeleteResourceGroupRequest { resource_group_name: name, keyspace_id } =
            request.into_inner();
        let mut response = DeleteResourceGroupResponse::default();
        if name == DEFAULT {
            let message = format!("the resource group `{DEFAULT}` cannot be deleted");
            response.error = Some(Error { message });
        } else {
            let key = key(keyspace_id, &name);
            let delete = etcd::DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
            self.pairs().await?.delete_range(&Caller::default(), delete).await.map_err(status)?;
            self.scheduler.remove_quota(&key);
        }
        Ok(Response::new(response))
    }

    async fn acquire_token_buckets(
        &self,
        request: Request<Streaming<TokenBucketsRequest>>,
    ) -> Served<BoxStream<TokenBucketsResponse>> {
        Ok(Response::new(stream::answers(self.clone(), request.into_inner(), Self::grant)))
    }
}
