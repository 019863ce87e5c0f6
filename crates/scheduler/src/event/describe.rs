//! Events that a change of the state stands for.

use kiva_base::StoreId;

use super::ClusterEvent;
use crate::config::{ScheduleConfig, Setting, Task};
use crate::members::Member;
use crate::operator::OperatorStatus;
use crate::permit::{Permit, PermitEnd};
use crate::state::{State, StateCommand};
use crate::store::{Store, StoreState};
use crate::upgrade::{ClusterNode, VersionRecord};

/// Returns the events of a command that is about to be applied to `state`.
pub(crate) fn describe(command: &StateCommand, state: &State) -> Vec<ClusterEvent> {
    let one = |kind, subject: &str, text| vec![ClusterEvent::new(kind, subject, text)];
    let store_name = |id: &StoreId| format!("store {id}");
    match command {
        StateCommand::PutVersion(record) => vec![of_upgrade(*record, state)],
        StateCommand::Bootstrap { store, .. } | StateCommand::PutStore(store) => {
            Vec::from_iter(of_store(store, state))
        }
        StateCommand::PutMember(member) => Vec::from_iter(of_member(member, state)),
        StateCommand::PutMembers(all) => all.iter().filter_map(|it| of_member(it, state)).collect(),
        StateCommand::PutStoreLog(id, log) if log.lost_peers != state.store_log(*id).lost_peers => {
            one("log_changed", &store_name(id), "has started with another log than its last one")
        }
        StateCommand::PutStoreSettings(id, _) => {
            one("setting_changed", &store_name(id), "has other labels, weights or limits")
        }
        StateCommand::PutConfig(config) => of_config(config, state.config()),
        StateCommand::PutRule(rule) => {
            one("setting_changed", &format!("rule {}", rule.name), "was set")
        }
        StateCommand::RemoveRule(name) => {
            one("setting_changed", &format!("rule {name}"), "was removed")
        }
        StateCommand::PutRuleGroups(_) => one("setting_changed", "rule groups", "were changed"),
        StateCommand::PutKeyspace(keyspace) => {
            one("setting_changed", &format!("keyspace {}", keyspace.name), "was added or changed")
        }
        StateCommand::PutAuthPolicy(_) => one("setting_changed", "users and roles", "were changed"),
        StateCommand::PutOperatorOutcomes(ended) => {
            let repairs = ended.iter().filter(|it| {
                it.task == Task::Replicas.name() && it.status == OperatorStatus::Success
            });
            let text = "got the replicas that it should have";
            repairs.flat_map(|_| one("replicas_repaired", "a region", text)).collect()
        }
        StateCommand::PutToolRecord(key, value) => {
            Vec::from_iter(of_tool_record(key, value.as_deref(), state))
        }
        StateCommand::PatchPermits(patch) => {
            patch.iter().filter_map(|(node, change)| of_permit(*node, *change, state)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the name of a node in events and messages.
pub(crate) fn name_of(node: ClusterNode, state: &State) -> String {
    match (node, state.members().get(node.id())) {
        (ClusterNode::Member(_), Some(member)) => member_name(member),
        _ => node.to_string(),
    }
}

fn member_name(member: &Member) -> String {
    if member.name.is_empty() {
        ClusterNode::Member(member.id).to_string()
    } else {
        format!("member {}", member.name)
    }
}

fn of_upgrade(record: VersionRecord, state: &State) -> ClusterEvent {
    let text = match record {
        VersionRecord { version, .. } if version != state.upgrade().record().version => {
            format!("has finished: the cluster has version {version}")
        }
        VersionRecord { is_held: true, .. } => "is held".into(),
        VersionRecord { is_held: false, .. } => "may finish by itself".into(),
    };
    ClusterEvent::new("upgrade", "the upgrade", &text)
}

fn of_store(store: &Store, state: &State) -> Option<ClusterEvent> {
    let known = state.stores().get(&store.id).map(|view| &view.store);
    let (kind, text) = match known {
        None => ("node_added", format!("has joined at {}", store.address)),
        Some(known) if known == store => return None,
        Some(known) if known.state == store.state => {
            ("node_started", format!("has started at {}", store.address))
        }
        Some(_) => match store.state {
            StoreState::Up => ("node_kept", "stays in the cluster".into()),
            StoreState::Offline => ("node_leaving", "is being removed".into()),
            StoreState::Replaced => ("node_leaving", "is replaced by one at its address".into()),
            StoreState::Tombstone => ("node_removed", "was removed".into()),
        },
    };
    Some(ClusterEvent::new(kind, &format!("store {}", store.id), &text))
}

fn of_member(member: &Member, state: &State) -> Option<ClusterEvent> {
    let is_known = state.members().present().any(|it| it.id == member.id);
    let (kind, text) = match (is_known, member.is_removed) {
        (false, false) => ("node_added", "was added"),
        (true, true) => ("node_removed", "was removed"),
        _ => return None,
    };
    Some(ClusterEvent::new(kind, &member_name(member), text))
}

fn of_config(new: &ScheduleConfig, old: &ScheduleConfig) -> Vec<ClusterEvent> {
    let settings = Setting::ALL.iter().filter(|it| it.value(new) != it.value(old)).map(|it| {
        (it.name.to_owned(), format!("was changed from `{}` to `{}`", it.value(old), it.value(new)))
    });
    let tasks = new.paused.symmetric_difference(&old.paused).map(|task| {
        let text = if new.is_enabled(*task) { "was resumed" } else { "was paused" };
        (format!("task {}", task.name()), text.to_owned())
    });
    let event =
        |(subject, text): (String, String)| ClusterEvent::new("setting_changed", &subject, &text);
    settings.chain(tasks).map(event).collect()
}

/// Describes the records that `kiva ctl backup` and `restore` write.
fn of_tool_record(key: &[u8], value: Option<&[u8]>, state: &State) -> Option<ClusterEvent> {
    let old = state.tool_records().get(key);
    let location = || {
        let record = value.or(old.map(|it| &it[..]))?;
        let record: serde_json::Value = serde_json::from_slice(record).ok()?;
        record["location"].as_str().map(str::to_owned)
    };
    let (kind, subject, text) = match (key.strip_prefix(b"/kiva/")?, old, value) {
        (name, _, Some(_)) if name.starts_with(b"backups/") => {
            ("backup", format!("a backup to {}", location()?), "has finished")
        }
        (name, _, _) if name.starts_with(b"backup-logs/") => {
            let text = if value.is_some() { "has started" } else { "was released" };
            ("backup", format!("the log backup to {}", location()?), text)
        }
        // An empty record says that none is running.
        (b"restore/state", _, _) => {
            let was_running = old.is_some_and(|it| !it.is_empty());
            let is_running = value.is_some_and(|it| !it.is_empty());
            let text = if is_running { "has begun" } else { "has ended" };
            ("restore", "a restore".into(), (is_running != was_running).then_some(text)?)
        }
        _ => return None,
    };
    Some(ClusterEvent::new(kind, &subject, text))
}

fn of_permit(
    node: ClusterNode,
    change: Result<Permit, PermitEnd>,
    state: &State,
) -> Option<ClusterEvent> {
    let (kind, text) = match change {
        Ok(_) if state.permits.is_draining(node) => return None,
        Ok(_) => ("permit_granted", "has got a permit to stop"),
        Err(PermitEnd::CaughtUp) => ("permit_ended", "has restarted and caught up"),
        Err(PermitEnd::Expired) => ("permit_ended", "has let its permit to stop expire"),
        Err(PermitEnd::Returned) => ("permit_ended", "has returned its permit to stop"),
        Err(PermitEnd::Removed) => ("permit_ended", "has left with its permit to stop"),
    };
    Some(ClusterEvent::new(kind, &name_of(node, state), text))
}
