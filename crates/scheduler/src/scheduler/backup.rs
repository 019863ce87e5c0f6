//! The scheduler's part in backups: its settings, rules and users, and the records of the tool.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::sync::Arc;

use bytes::Bytes;
use kiva_api::placement::{ClusterNode, MetadataChange};
use kiva_auth::{ADMIN, AuthChange, AuthPolicy};

use super::Scheduler;
use crate::cluster::ClusterView;
use crate::config::{ScheduleConfig, Setting};
use crate::error::{Error, RequestError};
use crate::flaw::SchedulerFlaw;
use crate::import_plan::ImportTarget;
use crate::limits::{CHANGE_SIZE_MAX, POLICY_WAIT_SHORT};
use crate::region_labels::LabelPatch;
use crate::rules::GroupChange;
use crate::state::{StateCommand, encode_policy};
use crate::storage::LeadershipLost;
use crate::wire;

/// Outcome of an import: the reason if the record was left out, or an [`Error`].
type Imported = Result<(), Box<dyn StdError + Send + Sync>>;

const OWN_KEPT: &str = "the cluster keeps its own";

/// Caller of an import, as its certificate shows it.
#[derive(Clone, Copy)]
pub struct ImportSender<'a> {
    /// Name in the certificate.
    pub name: &'a str,
    /// True for the certificate of a node, to which users do not apply.
    pub is_node: bool,
}

/// Reasons why an import has to be repeated. A restore writes no data meanwhile.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// Some records may be missing.
    #[error(transparent)]
    LeadershipLost(#[from] LeadershipLost),
    /// These nodes have not confirmed the users.
    #[error(
        "the users are not in force on {}: start, upgrade or remove these nodes",
        Vec::from_iter(.0.iter().map(ToString::to_string)).join(", ")
    )]
    NotInForce(Vec<ClusterNode>),
}

impl ImportSender<'_> {
    fn may_administer(self, policy: &AuthPolicy) -> bool {
        self.is_node || policy.rights_of(self.name).is_some_and(|rights| rights.is_admin())
    }
}

fn has_same_users(one: &AuthPolicy, other: &AuthPolicy) -> bool {
    one.users == other.users && one.roles == other.roles
}

/// Returns true if a cluster with the policy `own` takes the saved users.
fn takes_users(own: &AuthPolicy, saved: &AuthPolicy) -> bool {
    has_same_users(own, saved) || has_same_users(own, &AuthPolicy::default())
}

impl Scheduler {
    /// Returns the records of `kiva ctl`. They may be outdated without a lease.
    pub fn tool_records(&self) -> BTreeMap<Bytes, Bytes> {
        self.shared.state().tool_records().clone()
    }

    /// Returns true if one of them exists.
    pub fn has_tool_record(&self, key: &[u8]) -> bool {
        self.shared.state().tool_records().contains_key(key)
    }

    /// Replaces a record of `kiva ctl` by the result of `update`, and returns that. Saves.
    pub async fn update_tool_record(
        &self,
        key: Bytes,
        update: impl FnOnce(Option<Bytes>) -> Option<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        let mut writer = self.writer().await?;
        let mut all = self.tool_records();
        let old = all.remove(&key);
        let new = update(old.clone());
        all.extend(new.clone().map(|value| (key.clone(), value)));
        let size = all.iter().map(|(key, value)| key.len() + value.len()).sum();
        if size > CHANGE_SIZE_MAX {
            return Err(RequestError::ChangeTooLarge { size }.into());
        }
        if new != old {
            self.save(&mut writer, StateCommand::PutToolRecord(key, new.clone())).await?;
        }
        Ok(new)
    }

    /// Returns what administrators have set, as `KIND/NAME` with a value.
    pub fn export_settings(&self) -> BTreeMap<String, Vec<u8>> {
        let mut all = BTreeMap::new();
        let config = self.saved_config();
        let rules = self.rules();
        let mut add = |kind: &str, name: &str, value| all.insert(format!("{kind}/{name}"), value);
        for setting in Setting::ALL.iter().filter(|setting| setting.is_portable()) {
            if setting.value(&config) != setting.value(&ScheduleConfig::default()) {
                add("setting", setting.name, setting.value(&config).into_bytes());
            }
        }
        for rule in rules.iter() {
            add("rule", &rule.name, wire::encode_rule(rule));
        }
        for (name, group) in rules.groups().iter().filter(|(_, group)| !group.is_default()) {
            add("rule-group", name, wire::encode_rule_group(group));
        }
        // Labels with a TTL belong to a running job.
        for rule in self.region_labels().iter() {
            if rule.labels.iter().any(|label| label.ttl.is_none()) {
                add("label-rule", &rule.name, wire::encode_label_rule(rule));
            }
        }
        let policy = AuthPolicy { version: 0, ..(*self.auth_policy()).clone() };
        if policy != AuthPolicy::default() {
            add("users", "all", encode_policy(&policy));
        }
        all
    }

    /// Returns what the import of exported records would change.
    pub fn plan_import(
        &self,
        records: &[(Bytes, Bytes)],
        sender: Option<ImportSender<'_>>,
    ) -> Vec<MetadataChange> {
        // Temporary overrides do not keep a setting from being imported.
        let cluster = ClusterView { config: Arc::new(self.saved_config()), ..self.cluster_view() };
        ImportTarget { cluster, users: self.auth_policy(), has_tls: sender.is_some() }.plan(records)
    }

    /// Refuses the record of enforced users if the cluster would enforce none after its import.
    pub fn check_import(
        &self,
        key: &[u8],
        value: &[u8],
        sender: ImportSender<'_>,
    ) -> Result<(), RequestError> {
        let own = self.auth_policy();
        let saved = key.starts_with(b"users/").then(|| serde_json::from_slice(value).ok());
        let is_at_stake = |saved: &AuthPolicy| saved.is_enabled && !own.is_enabled;
        let reason = match saved.flatten().filter(is_at_stake) {
            Some(saved) if !takes_users(&own, &saved) => {
                "the cluster has others, which it does not enforce. Enforce or remove them"
            }
            Some(saved) if !sender.may_administer(&saved) => {
                "they would lock this connection out. Connect as one of their administrators"
            }
            _ => return Ok(()),
        };
        Err(RequestError::UsersNotEnforced { reason })
    }

    /// Adds the exported records that the cluster lacks, and waits until all nodes enforce their
    /// users. Saves. Returns a warning for each record that is not fully in effect.
    pub async fn import_settings(
        &self,
        records: &[(Bytes, Bytes)],
        sender: Option<ImportSender<'_>>,
    ) -> Result<Vec<String>, ImportError> {
        let mut warnings = Vec::new();
        let mut has_users = false;
        for (key, value) in records {
            let key = String::from_utf8_lossy(key);
            let warning = self.import_setting(&key, value, sender).await?;
            has_users |= key.starts_with("users/") && warning.is_none();
            warnings.extend(warning);
        }
        let policy = self.auth_policy();
        // Nodes without TLS have no users, and never confirm.
        let is_awaited =
            sender.is_some() && !self.shared.flaws.has(SchedulerFlaw::ImportUnconfirmed);
        if has_users && policy.is_enabled && is_awaited {
            let behind = self.await_policy(policy.version, POLICY_WAIT_SHORT).await;
            if !behind.is_empty() {
                return Err(ImportError::NotInForce(behind));
            }
        }
        Ok(warnings)
    }

    async fn import_setting(
        &self,
        key: &str,
        value: &[u8],
        sender: Option<ImportSender<'_>>,
    ) -> Result<Option<String>, LeadershipLost> {
        let Err(error) = self.import(key, value, sender).await else { return Ok(None) };
        match error.downcast_ref::<Error>() {
            None | Some(Error::Rejected(_)) => Ok(Some(format!("{}: {error}", key.escape_debug()))),
            Some(_) => Err(LeadershipLost),
        }
    }

    async fn import(&self, key: &str, value: &[u8], sender: Option<ImportSender<'_>>) -> Imported {
        let keep = |is_same: bool| if is_same { Ok(()) } else { Err(OWN_KEPT.into()) };
        match key.split_once('/') {
            Some(("setting", name)) => {
                let setting = Setting::named(name)?;
                let value = str::from_utf8(value)?;
                let own = setting.value(&self.saved_config());
                if own != setting.value(&ScheduleConfig::default()) {
                    return keep(own == value);
                }
                self.set_setting(name, value).await?;
            }
            Some(("rule", _)) => {
                let rule = wire::decode_rule(value)?;
                if let Some(own) = self.rules().iter().find(|own| own.name == rule.name) {
                    return keep(*own == rule);
                }
                self.put_rule(rule).await?;
            }
            Some(("rule-group", name)) => {
                let group = wire::decode_rule_group(value)?;
                let own = self.rules().groups().get(name);
                if !own.is_default() {
                    return keep(*own == group);
                }
                let order =
                    GroupChange::Configure { index: group.index, overrides: group.overrides };
                let mut changes = vec![(name.to_owned(), order)];
                for rule in group.rules.values() {
                    changes.push((name.to_owned(), GroupChange::PutRule((**rule).clone())));
                }
                self.change_rule_groups(changes).await?;
            }
            Some(("label-rule", _)) => {
                let rule = wire::decode_label_rule(value)?;
                if let Some(own) = self.region_labels().get(&rule.name) {
                    return keep(own.labels == rule.labels && own.ranges == rule.ranges);
                }
                self.patch_region_labels(LabelPatch { put: vec![rule], ..Default::default() })
                    .await?;
            }
            Some(("users", _)) => self.import_users(serde_json::from_slice(value)?, sender).await?,
            _ => return Err("this version of Kiva does not know it".into()),
        }
        Ok(())
    }

    /// Enforces the users only if that does not lock the sender out.
    async fn import_users(&self, saved: AuthPolicy, sender: Option<ImportSender<'_>>) -> Imported {
        let mut writer = self.writer().await.map_err(Error::from)?;
        let own = self.auth_policy();
        if !takes_users(&own, &saved) {
            return Err(
                format!("{OWN_KEPT}: `kiva ctl auth status` tells if they are enforced").into()
            );
        }
        let is_admin = sender.is_some_and(|sender| sender.may_administer(&saved));
        let is_enabled = own.is_enabled || saved.is_enabled && is_admin;
        let administrators = saved.users.iter().filter(|(_, roles)| roles.contains(ADMIN));
        let administrators = Vec::from_iter(administrators.map(|(name, _)| name));
        let users = saved.users.len();
        let change = format!(
            "Restore {{ users: {users}, is_enabled: {is_enabled}, administrators: {:.1000} }}",
            format!("{administrators:?}")
        );
        let is_same = has_same_users(&own, &saved) && is_enabled == own.is_enabled;
        let version = own.version + u64::from(!is_same);
        let state = if is_enabled { AuthChange::Enable } else { AuthChange::Disable };
        let policy = saved.changed(state).map(|policy| AuthPolicy { version, ..policy });
        let name = sender.map(|sender| sender.name);
        self.put_policy(&mut writer, policy.map_err(RequestError::from), name, &change).await?;
        if saved.is_enabled && !is_enabled {
            return Err(
                "restored, but NOT ENFORCED, because this connection has no certificate of \
                        one of their administrators: set up TLS, and run `kiva ctl auth enable`"
                    .into(),
            );
        }
        Ok(())
    }
}
