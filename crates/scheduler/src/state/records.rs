//! Records that each command writes.

use kiva_auth::AuthPolicy;
use kiva_engine::{Cf, WriteBatch};
use prost::Message;

use super::{
    AUTH, AUTH_VERSION, BOOTSTRAPPED, CLUSTER_META, CLUSTER_VERSION, CONFIG, EVENT, EXTERNAL,
    FAMILY, GC_BARRIER, IDS, KEYSPACE, LABEL_RULE, LOG, MEMBER, META_ENTRY, OUTCOME, PERMIT,
    RANGE_CHANGE, REGION, REVISION, RULE, RULE_GROUP, SAFE_POINT, STORE, STORE_SETTINGS,
    StateCommand, TOOL, VERSION, WINDOW, version,
};
use crate::limits::{EVENTS_MAX, OPERATOR_HISTORY_MAX};
use crate::permit::Permit;
use crate::upgrade::{ClusterNode, VersionRecord};
use crate::wire;

impl StateCommand {
    /// Returns the records of the command as one atomic batch.
    pub fn records(&self) -> WriteBatch {
        let mut batch = WriteBatch::new();
        let mut put = |key: &[u8], body: &[u8]| {
            let mut record = vec![VERSION];
            record.extend_from_slice(body);
            batch.put(FAMILY, key, &record);
        };
        match self {
            Self::CreateCluster(meta) => {
                put(CLUSTER_META, &wire::encode_cluster_meta(meta));
                put(CLUSTER_VERSION, &version::encode(VersionRecord::NEW));
            }
            Self::PutVersion(record) => put(CLUSTER_VERSION, &version::encode(*record)),
            Self::Bootstrap { store, region } => {
                put(BOOTSTRAPPED, &[]);
                put(&key_with_id(STORE, store.id.get()), &wire::encode_store(store));
                put(&key_with_id(REGION, region.region.id.get()), &wire::encode_region(region));
            }
            Self::SetTimestampWindow { end_ms } => put(WINDOW, &end_ms.to_be_bytes()),
            Self::ReserveIds { end } => put(IDS, &end.to_be_bytes()),
            Self::PutMembers(all) => {
                for member in all {
                    batch.append(&Self::PutMember(member.clone()).records());
                }
            }
            Self::PutMember(member) => {
                put(&key_with_id(MEMBER, member.id.get()), &wire::encode_member(member));
            }
            Self::PutStore(store) => {
                put(&key_with_id(STORE, store.id.get()), &wire::encode_store(store))
            }
            Self::PutStoreLog(store, log) => {
                put(&key_with_id(LOG, store.get()), &wire::encode_log(log))
            }
            Self::PutStoreSettings(store, settings) => put(
                &key_with_id(STORE_SETTINGS, store.get()),
                &wire::encode_store_settings(settings),
            ),
            Self::PutConfig(config) => put(CONFIG, &wire::encode_config(config)),
            Self::PutRule(rule) => {
                put(&[RULE, rule.name.as_bytes()].concat(), &wire::encode_rule(rule));
            }
            Self::RemoveRule(name) => batch.delete(FAMILY, &[RULE, name.as_bytes()].concat()),
            Self::PutRuleGroups(groups) => {
                for (name, group) in groups.iter().filter(|(_, group)| !group.is_default()) {
                    put(&[RULE_GROUP, name.as_bytes()].concat(), &wire::encode_rule_group(group));
                }
                for (name, _) in groups.iter().filter(|(_, group)| group.is_default()) {
                    batch.delete(FAMILY, &[RULE_GROUP, name.as_bytes()].concat());
                }
            }
            Self::PatchRegionLabels(patch) => {
                for rule in &patch.put {
                    let key = [LABEL_RULE, rule.name.as_bytes()].concat();
                    put(&key, &wire::encode_label_rule(rule));
                }
                for name in &patch.removed {
                    batch.delete(FAMILY, &[LABEL_RULE, name.as_bytes()].concat());
                }
            }
            Self::PutKeyspace(keyspace) => {
                let key = key_with_id(KEYSPACE, keyspace.id.into());
                put(&key, &wire::encode_keyspace(keyspace));
            }
            Self::PutAuthPolicy(policy) => {
                put(AUTH, &encode_policy(policy));
                // Members of earlier releases notice a change by this record.
                put(AUTH_VERSION, &policy.version.to_be_bytes());
            }
            Self::PutOperatorOutcomes(ended) => {
                for outcome in ended {
                    let place = outcome.number % OPERATOR_HISTORY_MAX;
                    put(&key_with_id(OUTCOME, place), &wire::encode_outcome(outcome));
                }
            }
            Self::PatchPermits(patch) => {
                for (node, permit) in patch.iter().filter_map(|(node, it)| Some((node, it.ok()?))) {
                    let Permit { granted_ms, expires_ms, started_ms, requester, is_shared } =
                        permit;
                    let body = [granted_ms, expires_ms, started_ms, requester, is_shared.into()]
                        .map(u64::to_be_bytes);
                    put(&permit_key(*node), body.as_flattened());
                }
                for (node, _) in patch.iter().filter(|(_, change)| change.is_err()) {
                    batch.delete(FAMILY, &permit_key(*node));
                }
            }
            Self::PutEvents(events) => {
                for event in events {
                    put(&key_with_id(EVENT, event.number % EVENTS_MAX), &wire::encode_event(event));
                }
            }
            Self::RemoveMetaStorage(keys) => {
                batch.delete(FAMILY, REVISION);
                for key in keys {
                    batch.delete(FAMILY, &[META_ENTRY, &key[..]].concat());
                }
            }
            Self::AdvanceSafePoint(safe_point) => put(SAFE_POINT, &safe_point.0.to_be_bytes()),
            Self::SetExternalTimestamp(ts) => put(EXTERNAL, &ts.0.to_be_bytes()),
            Self::PutGcBarrier(barrier) => {
                let body =
                    [barrier.safe_point.0.to_be_bytes(), barrier.expires_at.to_be_bytes()].concat();
                put(&[GC_BARRIER, &barrier.service[..]].concat(), &body);
            }
            Self::RemoveGcBarrier(service) => {
                batch.delete(FAMILY, &[GC_BARRIER, &service[..]].concat())
            }
            Self::PatchRangeJournal(patch) => {
                for change in patch.values().flatten() {
                    put(
                        &key_with_id(RANGE_CHANGE, change.begin_ts.0),
                        &change.encode().encode_to_vec(),
                    );
                }
                for (begin_ts, _) in patch.iter().filter(|(_, change)| change.is_none()) {
                    batch.delete(FAMILY, &key_with_id(RANGE_CHANGE, begin_ts.0));
                }
            }
            Self::PutToolRecord(key, Some(value)) => put(&[TOOL, key].concat(), value),
            Self::PutToolRecord(key, None) => batch.delete(FAMILY, &[TOOL, key].concat()),
            Self::SaveRegions { saved, removed: gone } => {
                for report in saved {
                    put(&key_with_id(REGION, report.region.id.get()), &wire::encode_region(report));
                }
                for id in gone {
                    batch.delete(FAMILY, &key_with_id(REGION, id.get()));
                }
            }
        }
        batch
    }
}

fn permit_key(node: ClusterNode) -> Vec<u8> {
    let is_member = matches!(node, ClusterNode::Member(_));
    key_with_id(&[PERMIT, &[is_member.into()]].concat(), node.id().get())
}

fn key_with_id(prefix: &[u8], id: u64) -> Vec<u8> {
    [prefix, &id.to_be_bytes()[..]].concat()
}

/// Returns a member's own copy of the users and roles, which is not replicated.
pub fn policy_copy_record(policy: &AuthPolicy) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Local, AUTH, &[&[VERSION][..], &encode_policy(policy)].concat());
    batch
}

pub(crate) fn encode_policy(policy: &AuthPolicy) -> Vec<u8> {
    serde_json::to_vec(policy).expect("all keys of maps are strings")
}
