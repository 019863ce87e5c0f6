//! Shared settings of databases such as TiDB, stored as pairs under a path of their own
//! ([`meta_storage`](super::meta_storage)). Those of `kiva ctl` are in the scheduler's records
//! instead, out of reach of etcd's clients.

use bytes::Bytes;
use futures_util::StreamExt;
use kiva_base::Feature;
use kiva_etcd::auth::INTERNAL;
use kiva_etcd::keys::prefix;
use kiva_etcd::pb::{self as etcd, Caller};
use kiva_proto::pdpb::*;
use kiva_server_etcd::status;
use tokio::time::timeout;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::SchedulerService;
use super::meta_storage::{or_refusal, revision};
use super::stream::ends_stream;
use crate::limits::RESTORE_STATE_WAIT;

/// Default path.
const PATH: &str = "/global/config/";

/// Beginning of the paths of `kiva ctl`.
const TOOL_PATH: &str = "/kiva/";

/// Setting in which `kiva ctl restore` keeps its progress until it has finished.
const RESTORE_STATE: &[u8] = b"/kiva/restore/state";

impl SchedulerService {
    /// Returns true if a restore is unfinished; false also if etcd's group does not tell in time.
    pub(crate) async fn is_restoring(&self) -> bool {
        let state = timeout(RESTORE_STATE_WAIT, self.tool_record(RESTORE_STATE.into())).await;
        matches!(state, Ok(Ok(Some(_))))
    }

    fn has_tool_records(&self) -> bool {
        self.scheduler.cluster_version().allows(Feature::ToolRecords)
    }

    /// Reads a record of `kiva ctl`. The first read of the state of a restore takes over that of
    /// an earlier cluster version, and an empty record marks this as done.
    async fn tool_record(&self, key: Bytes) -> Result<Option<Bytes>, Status> {
        let mut value = None;
        if key == RESTORE_STATE && !self.scheduler.has_tool_record(&key) {
            let request = etcd::RangeRequest { key: key.clone(), ..Default::default() };
            let mut found = self.pairs().await?.range(&INTERNAL, request).await.map_err(status)?;
            value = Some(found.kvs.pop().unwrap_or_default().value);
        }
        if self.has_tool_records() {
            let read = self.scheduler.update_tool_record(key, |own| own.or(value));
            value = read.await.map_err(ends_stream)?;
        }
        Ok(value.filter(|value| !value.is_empty()))
    }
}

fn path_or_default(path: String) -> String {
    if path.is_empty() { PATH.to_owned() } else { path }
}

fn key(path: &str, name: &str) -> Bytes {
    format!("{}/{}", path.trim_end_matches('/'), name.trim_start_matches('/')).into()
}

fn item(name: String, value: Bytes) -> GlobalConfigItem {
    GlobalConfigItem {
        name,
        // Older clients read this field.
        value: String::from_utf8(value.to_vec()).unwrap_or_default(),
        payload: value,
        kind: EventType::Put as i32,
        error: None,
    }
}

fn named_item(name: String, value: Option<Bytes>) -> GlobalConfigItem {
    let Some(value) = value else {
        let message = format!("there is no setting `{name}`");
        let error = Error { r#type: ErrorType::GlobalConfigNotFound as i32, message };
        return GlobalConfigItem { name, error: Some(error), ..Default::default() };
    };
    item(name, value)
}

fn text(key: &Bytes) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// Writes and deletes settings in the given order.
pub(super) async fn store(
    service: &SchedulerService,
    request: StoreGlobalConfigRequest,
) -> Result<StoreGlobalConfigResponse, Status> {
    let member = service.pairs().await?;
    let path = path_or_default(request.config_path);
    for change in request.changes {
        let key = key(&path, &change.name);
        if path.starts_with(TOOL_PATH) && service.has_tool_records() {
            let value = match change.kind() {
                EventType::Put => Some(change.payload),
                EventType::Delete => (key == RESTORE_STATE).then(Bytes::new),
            };
            service.scheduler.update_tool_record(key, |_| value).await.map_err(ends_stream)?;
            continue;
        }
        let done = match change.kind() {
            EventType::Put => {
                let old = Bytes::from(change.value);
                let value = if old.is_empty() { change.payload } else { old };
                let put = etcd::PutRequest { key, value, ..Default::default() };
                member.put(&Caller::default(), put).await.map(drop)
            }
            EventType::Delete => {
                let delete = etcd::DeleteRangeRequest { key, ..Default::default() };
                member.delete_range(&Caller::default(), delete).await.map(drop)
            }
        };
        if let Err(refusal) = or_refusal(done)? {
            let error =
                Error { r#type: ErrorType::InvalidValue as i32, message: refusal.to_string() };
            return Ok(StoreGlobalConfigResponse { error: Some(error) });
        }
    }
    Ok(StoreGlobalConfigResponse { error: None })
}

/// Loads the named settings, or all of a path.
pub(super) async fn load(
    service: &SchedulerService,
    request: LoadGlobalConfigRequest,
) -> Result<LoadGlobalConfigResponse, Status> {
    let member = service.pairs().await?;
    let path = path_or_default(request.config_path);
    if path.starts_with(TOOL_PATH) && service.has_tool_records() {
        let mut items = Vec::new();
        for name in request.names {
            let value = service.tool_record(key(&path, &name)).await?;
            items.push(named_item(name, value));
        }
        return Ok(LoadGlobalConfigResponse { items, revision: 0 });
    }
    let found = member.range(&Caller::default(), prefix(path.clone())).await.map_err(status)?;
    let pairs = found.kvs;
    let revision = revision(found.header);
    if request.names.is_empty() {
        let items = pairs.into_iter().map(|pair| item(text(&pair.key), pair.value)).collect();
        return Ok(LoadGlobalConfigResponse { items, revision });
    }
    let find = |name: String| {
        let key = key(&path, &name);
        let found = pairs.binary_search_by(|pair| pair.key.cmp(&key));
        named_item(name, found.ok().map(|at| pairs[at].value.clone()))
    };
    Ok(LoadGlobalConfigResponse { items: request.names.into_iter().map(find).collect(), revision })
}

/// Streams changes of the settings under a path.
pub(super) async fn watch(
    service: &SchedulerService,
    request: WatchGlobalConfigRequest,
) -> Result<BoxStream<WatchGlobalConfigResponse>, Status> {
    let etcd::RangeRequest { key, range_end, .. } = prefix(path_or_default(request.config_path));
    let start_revision = request.revision.max(0);
    let watch = etcd::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let header = service.header();
    Ok(Box::pin(service.watch_pairs(watch).await?.map(move |response| {
        let response = response?;
        match (response.canceled, response.compact_revision) {
            (false, _) => Ok(WatchGlobalConfigResponse {
                header: header.clone(),
                revision: revision(response.header),
                changes: response.events.into_iter().map(event).collect(),
            }),
            (true, 0) => Err(Status::failed_precondition(response.cancel_reason)),
            (true, first) => Err(Status::out_of_range(format!(
                "changes before revision {first} have been compacted"
            ))),
        }
    })))
}

fn event(event: etcd::Event) -> GlobalConfigItem {
    let kind = event.r#type();
    let pair = event.kv.unwrap_or_default();
    let name = text(&pair.key);
    match kind {
        etcd::EventType::Put => item(name, pair.value),
        etcd::EventType::Delete => {
            GlobalConfigItem { name, kind: EventType::Delete as i32, ..Default::default() }
        }
    }
}
