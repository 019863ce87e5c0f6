//! Export and import of what a backup has besides the keys of the stores.
//!
//! Records are `etcd/KEY`, `users-of-etcd`, and the settings of the scheduler. The first two need
//! the role `root` while etcd's authentication is enabled.

use bytes::{Buf, Bytes};
use kiva_api::placement::MetadataChange;
use kiva_base::{KeyRange, successor};
use kiva_etcd::auth::{INTERNAL, ROOT, Rights};
use kiva_etcd::pb::auth_change::Change;
use kiva_etcd::pb::{AuthChange, AuthState, Import, KeyValue, Op};
use kiva_etcd::{EtcdError, EtcdMember, MvccView};
use kiva_net::{Identity, IdentityKind};
use kiva_proto::kivapb::{ExportMetadataResponse, MetadataRecord, PlannedMetadata};
use kiva_scheduler::{ImportError, ImportSender, RequestError};
use kiva_server_etcd::{status, token_key};
use prost::Message;
use tonic::Status;

use super::SchedulerService;
use super::stream::ends_stream;
use crate::limits::METADATA_PAGE_BYTES;

const ETCD_KEY: &[u8] = b"etcd/";
const ETCD_USERS: &[u8] = b"users-of-etcd";
/// The same record, which a restore sends ahead of etcd's keys.
const EARLY_ETCD_USERS: &[u8] = b"early-users-of-etcd";
/// Keys of etcd's API that count as settings.
const RESOURCE_GROUPS: &str = "resource_group/";
/// Those keys, and the state of running processes.
const NOT_EXPORTED: [&str; 4] = [RESOURCE_GROUPS, "/kiva/", "/tidb/", "/topology/"];
const NEEDS_ROOT: &str = "etcd's keys and users, and resource groups, are left out: with etcd's \
    authentication they need the certificate of a user with its role `root`";

fn etcd_record(version: &KeyValue) -> MetadataRecord {
    let value = KeyValue { key: Bytes::new(), ..version.clone() }.encode_to_vec().into();
    MetadataRecord { key: [ETCD_KEY, &version.key].concat().into(), value }
}

fn has_users(auth: &AuthState) -> bool {
    !auth.users.is_empty() || !auth.roles.is_empty()
}

fn as_importer(sender: &Identity) -> ImportSender<'_> {
    ImportSender { name: &sender.name, is_node: sender.kind == IdentityKind::Node }
}

impl SchedulerService {
    /// Refuses an import that would leave the cluster open. Without TLS it is open by choice.
    pub(crate) fn check_records(
        &self,
        sender: Option<&Identity>,
        records: &[MetadataRecord],
    ) -> Result<(), RequestError> {
        let Some(sender) = sender.map(as_importer) else { return Ok(()) };
        records.iter().try_for_each(|it| self.scheduler.check_import(&it.key, &it.value, sender))
    }

    /// Returns etcd's data, unless the sender lacks the right to all of it.
    async fn etcd_as_root(
        &self,
        sender: Option<&Identity>,
    ) -> Result<Option<(&EtcdMember, MvccView)>, Status> {
        let member = self.pairs().await?;
        let view = member.linearizable_view().await.map_err(status)?;
        let caller = match sender {
            Some(sender) => member.identify_by_name(&sender.name).await.unwrap_or_default(),
            None => Default::default(),
        };
        let auth = member.auth(&view).map_err(status)?;
        let is_root = Rights::of(&auth, &caller).is_ok_and(|rights| rights.is_root());
        Ok(is_root.then_some((member, view)))
    }

    /// Returns the settings from the key `cursor` on.
    pub(crate) async fn export_settings(
        &self,
        sender: Option<&Identity>,
        cursor: Bytes,
    ) -> Result<ExportMetadataResponse, Status> {
        let mut page = ExportMetadataResponse::default();
        let mut all = Vec::new();
        if let Some((member, view)) = self.etcd_as_root(sender).await? {
            let groups = view.range(&kiva_etcd::keys::prefix(RESOURCE_GROUPS)).map_err(status)?;
            all.extend(groups.kvs.iter().map(etcd_record));
            let auth = (*member.auth(&view).map_err(status)?).clone();
            let has_users = has_users(&auth);
            if has_users && sender.is_some_and(|it| it.kind < IdentityKind::Admin) {
                page.warnings.push("etcd's users are left out: they need `admin-cert-cn`".into());
            } else if has_users {
                let value = AuthState { token_key: Bytes::new(), ..auth }.encode_to_vec().into();
                all.push(MetadataRecord { key: ETCD_USERS.into(), value });
            }
        } else {
            page.warnings.push(NEEDS_ROOT.into());
        }
        let own = self.scheduler.export_settings().into_iter();
        all.extend(own.map(|(key, value)| MetadataRecord { key: key.into(), value: value.into() }));
        all.sort_by(|one, other| one.key.cmp(&other.key));
        let mut size = 0;
        for record in all.into_iter().filter(|record| record.key >= cursor) {
            if size >= METADATA_PAGE_BYTES {
                page.next = record.key;
                break;
            }
            size += record.encoded_len();
            page.records.push(record);
        }
        Ok(page)
    }

    /// Returns etcd's keys without a lease. The cursor is a revision and a key.
    pub(crate) async fn export_etcd(
        &self,
        sender: Option<&Identity>,
        mut cursor: Bytes,
    ) -> Result<ExportMetadataResponse, Status> {
        let mut page = ExportMetadataResponse::default();
        let Some((member, view)) = self.etcd_as_root(sender).await? else {
            return if cursor.is_empty() { Ok(page) } else { Err(status(EtcdError::DENIED)) };
        };
        let revision = cursor.try_get_i64().unwrap_or(view.state.revision);
        if revision < view.state.compacted {
            return Err(Status::failed_precondition(
                "etcd's keys were compacted meanwhile: try again",
            ));
        }
        let keys = KeyRange::new(cursor, Bytes::new()).expect("it has no end");
        let read = member.blocking(move || view.page(&keys, revision, METADATA_PAGE_BYTES));
        let versions = read.await.map_err(status)?;
        if let Some(last) = versions.last() {
            page.next = [&revision.to_be_bytes()[..], &successor(&last.key)].concat().into();
        }
        let is_exported = |it: &&KeyValue| {
            it.lease == 0
                && !NOT_EXPORTED.iter().any(|prefix| it.key.starts_with(prefix.as_bytes()))
        };
        page.records = versions.iter().filter(is_exported).map(etcd_record).collect();
        Ok(page)
    }

    /// Returns the changes of settings, rules and users that an import of the records would make.
    pub(crate) async fn plan_records(
        &self,
        sender: Option<&Identity>,
        records: Vec<MetadataRecord>,
    ) -> Result<Vec<PlannedMetadata>, Status> {
        let records = Vec::from_iter(records.into_iter().map(|it| (it.key, it.value)));
        let mut changes = self.scheduler.plan_import(&records, sender.map(as_importer));
        if let Some((key, value)) = records.into_iter().find(|(key, _)| key == ETCD_USERS)
            && let Ok(saved) = AuthState::decode(value)
            && let Some((member, view)) = self.etcd_as_root(sender).await?
            && !has_users(&*member.auth(&view).map_err(status)?)
        {
            let state = if saved.is_enabled { "enabled" } else { "disabled" };
            let description =
                format!("etcd's users: adds {}, with authentication {state}", saved.users.len());
            changes.push(MetadataChange { key, description, risk: None });
        }
        let encode =
            |MetadataChange { key, description, risk }| PlannedMetadata { key, description, risk };
        Ok(changes.into_iter().map(encode).collect())
    }

    /// Adds the records that the cluster lacks, and returns warnings.
    pub(crate) async fn import_records(
        &self,
        sender: Option<&Identity>,
        records: Vec<MetadataRecord>,
    ) -> Result<Vec<String>, Status> {
        let malformed = |_| Status::invalid_argument("malformed record of etcd");
        let mut import = Import::default();
        let mut users = None;
        let mut settings = Vec::new();
        for MetadataRecord { key, value } in records {
            if key.starts_with(ETCD_KEY) {
                let version = KeyValue::decode(value).map_err(malformed)?;
                import.revision = import.revision.max(version.mod_revision);
                import.kvs.push(KeyValue { key: key.slice(ETCD_KEY.len()..), lease: 0, ..version });
            } else if key == ETCD_USERS {
                users = Some(AuthState::decode(value).map_err(malformed)?);
            } else if key == EARLY_ETCD_USERS {
                // Otherwise they would keep the sender from importing the keys, and follow those.
                let saved = AuthState::decode(value).map_err(malformed)?;
                let user = sender.and_then(|sender| saved.users.get(&*sender.name));
                let is_root = user.is_some_and(|user| user.roles.iter().any(|role| role == ROOT));
                users = is_root.then_some(saved);
            } else {
                settings.push((key, value));
            }
        }
        let imported = self.scheduler.import_settings(&settings, sender.map(as_importer)).await;
        let mut warnings = imported.map_err(|error| match error {
            ImportError::LeadershipLost(lost) => ends_stream(lost.into()),
            ImportError::NotInForce(_) => Status::unavailable(error.to_string()),
        })?;
        if import.kvs.is_empty() && users.is_none() {
            return Ok(warnings);
        }
        let Some((member, view)) = self.etcd_as_root(sender).await? else {
            warnings.push(NEEDS_ROOT.into());
            return Ok(warnings);
        };
        if !import.kvs.is_empty() {
            member.execute(&INTERNAL, Op::Import(import)).await.map_err(status)?;
        }
        if let Some(users) = users {
            let own = member.auth(&view).map_err(status)?;
            if !has_users(&own) {
                let token_key = token_key().map_err(status)?;
                let name = sender.map(|it| &*it.name);
                let change = format!(
                    "Restore {{ users: {}, is_enabled: {} }}",
                    users.users.len(),
                    users.is_enabled
                );
                tracing::info!(target: "audit", name, change, "changing etcd's users and roles");
                let change = Some(Change::Replace(AuthState { token_key, ..users }));
                member.execute(&INTERNAL, Op::Auth(AuthChange { change })).await.map_err(status)?;
            } else if own.users != users.users || own.roles != users.roles {
                warnings.push("etcd's users: the cluster keeps its own".into());
            }
        }
        Ok(warnings)
    }
}
