//! Saving, loading and changing records by commands.

use std::time::Duration;

use kiva_base::{Epoch, RegionId, fixtures};
use kiva_engine::Engine;
use kiva_engine::memory::MemoryEngine;

use super::*;
use crate::config::Task;
use crate::limits::OPERATOR_HISTORY_MAX;
use crate::log_loss::LogReport;
use crate::members::Member;
use crate::operator::OperatorStatus;
use crate::operator_history::OperatorOutcome;
use crate::region_labels::{LabelRule, RegionLabel};
use crate::regions::RegionHeartbeat;
use crate::rules::{GroupRule, Rule, RuleRole};
use crate::store::StoreState;

fn meta() -> ClusterMeta {
    ClusterMeta {
        cluster: ClusterId::new(77).unwrap(),
        settings: ClusterSettings::default(),
        created_ms: 5,
    }
}

fn store(id: u64) -> Store {
    Store {
        status_address: "s:2".to_owned(),
        labels: vec![("zone".to_owned(), "north".to_owned())],
        version: "8.5.0".to_owned(),
        start_timestamp: 9,
        ..Store::new(StoreId::new(id).unwrap(), format!("store-{id}:1"))
    }
}

fn member(is_gone: bool) -> Member {
    let address = |port: u64| format!("127.0.0.1:{port}");
    let first = Member::founder("one".to_owned(), address(2), address(1));
    let id = StoreId::new(1 + u64::from(is_gone)).unwrap();
    Member { id, is_removed: is_gone, ..first }
}

fn region(id: u64, start: &'static str, end: &'static str, version: u64) -> RegionHeartbeat {
    let epoch = Epoch { conf_ver: 1, version };
    let peers = vec![fixtures::voter(id + 1, 1)];
    RegionHeartbeat::new(fixtures::region(id, start, end, epoch, peers))
}

/// Applies commands in memory and on an engine, and loads the state from the engine.
fn both(commands: impl IntoIterator<Item = StateCommand>) -> (State, State) {
    let engine = MemoryEngine::new();
    let mut state = State::new(meta());
    for command in commands {
        engine.write(&command.records()).unwrap();
        state.apply(command);
    }
    let loaded = load(&*engine.snapshot()).unwrap().expect("there is a cluster");
    (state, loaded)
}

/// Covers 3C-info-load and 3C-storage.
#[test]
fn saved_state_is_loaded() {
    let hold = |service, safe_point| {
        StateCommand::PutGcBarrier(GcBarrier {
            service: Bytes::from_static(service),
            safe_point: Timestamp(safe_point),
            expires_at: 100,
        })
    };
    let settings = StoreSettings {
        leader_weight: 0,
        data_weight: 250,
        arriving_max: 3,
        labels: vec![("disk".to_owned(), "slow".to_owned())],
    };
    let rule = |name: &str| Rule {
        name: name.to_owned(),
        level: 2,
        range: KeyRange::new("a", "b").unwrap(),
        role: RuleRole::Follower,
        count: 2,
        constraints: vec!["zone!=a|b".parse().unwrap(), "disk".parse().unwrap()],
    };
    let group = |name: &str| {
        let location_labels = ["zone".to_owned()].into();
        let rule =
            GroupRule { rule: rule(name), is_leader: true, overrides: true, location_labels };
        let rules = [(name.to_owned(), Arc::new(rule))].into();
        (name.to_owned(), RuleGroup { index: 40, overrides: true, rules })
    };
    let label_rule = |name: &str| LabelRule {
        name: name.to_owned(),
        index: 2,
        labels: [None, Some(Duration::ZERO)]
            .map(|ttl| RegionLabel { key: "schedule".to_owned(), value: "deny".to_owned(), ttl })
            .into(),
        ranges: vec![KeyRange::new("a", "").unwrap()],
        start_ms: 5,
    };
    let patch = |removed, put| StateCommand::PatchRegionLabels(LabelPatch { removed, put });
    let outcome = |number| OperatorOutcome {
        number,
        region: RegionId::new(7).unwrap(),
        description: "add-peer".to_owned(),
        task: "replicas".to_owned(),
        status: OperatorStatus::Timeout,
        steps: vec!["add".to_owned(), "promote".to_owned()],
        done: 1,
        took: Duration::from_millis(20),
        ended_ms: 77,
    };
    let (state, loaded) = both([
        StateCommand::CreateCluster(meta()),
        StateCommand::Bootstrap { store: store(1), region: Box::new(region(2, "", "", 1)) },
        StateCommand::SetTimestampWindow { end_ms: 42 },
        StateCommand::ReserveIds { end: 1_001 },
        StateCommand::PutMember(member(false)),
        StateCommand::PutMember(member(true)),
        StateCommand::PutStore(store(3)),
        StateCommand::PutStore(Store { state: StoreState::Replaced, ..store(4) }),
        StateCommand::PutStoreLog(store(3).id, displaced_log()),
        StateCommand::PutConfig(ScheduleConfig {
            store_down: Duration::from_millis(1_500),
            location_labels: ["zone".to_owned(), "rack".to_owned()].into(),
            replicas: Some(5),
            paused: [Task::Data, Task::Load].into(),
            ..ScheduleConfig::default()
        }),
        StateCommand::PutStoreSettings(store(3).id, settings),
        StateCommand::PutRule(rule("near")),
        StateCommand::PutRule(rule("far")),
        StateCommand::RemoveRule("near".to_owned()),
        StateCommand::PutRuleGroups([group("one"), group("two")].into()),
        StateCommand::PutRuleGroups([("one".to_owned(), RuleGroup::default())].into()),
        patch([].into(), vec![label_rule("one"), label_rule("two")]),
        patch(["one".to_owned()].into(), Vec::new()),
        StateCommand::PutKeyspace(Keyspaces::default().create("orders", 8).unwrap()),
        StateCommand::PutOperatorOutcomes([0, 1, OPERATOR_HISTORY_MAX].map(outcome).into()),
        StateCommand::AdvanceSafePoint(Timestamp(8)),
        StateCommand::SetExternalTimestamp(Timestamp(7)),
        hold(b"one", 10),
        hold(b"two", 9),
        StateCommand::RemoveGcBarrier(Bytes::from_static(b"two")),
    ]);
    assert_eq!(loaded.cluster_meta(), meta());
    assert!(loaded.is_bootstrapped());
    assert_eq!(loaded.window_end_ms(), 42);
    assert_eq!(loaded.ids_end(), 1_001);
    assert_eq!(loaded.members(), state.members());
    assert_eq!(loaded.members().present().count(), 1);
    assert_eq!(loaded.stores(), state.stores());
    assert_eq!(loaded.store_log(store(3).id), displaced_log());
    assert_eq!(loaded.config(), state.config());
    assert_eq!(loaded.rules(), state.rules());
    assert_eq!(loaded.rules().groups().iter().collect::<Vec<_>>(), [("two", &group("two").1)]);
    assert_eq!(loaded.region_labels().iter().collect::<Vec<_>>(), [&label_rule("two")]);
    assert_eq!(loaded.keyspaces(), state.keyspaces());
    assert_eq!(loaded.keyspaces().named("orders").unwrap().id, 1);
    // The last entry has overwritten the record of the first.
    let numbers = loaded.operator_history().iter().map(|outcome| outcome.number);
    assert_eq!(numbers.collect::<Vec<_>>(), [OPERATOR_HISTORY_MAX, 1]);
    assert_eq!(loaded.operator_history().next_number(), OPERATOR_HISTORY_MAX + 1);
    assert_eq!(loaded.locations, state.locations);
    assert_eq!(loaded.safe_points(), state.safe_points());
    assert_eq!(loaded.external_ts(), Timestamp(7));
    assert!(loaded.regions().iter().eq(state.regions().iter()));
}

#[test]
fn a_region_that_was_replaced_is_not_loaded() {
    // The regions of a split were saved in two batches, and the second one never arrived.
    let (_, mut loaded) = both([
        StateCommand::CreateCluster(meta()),
        StateCommand::SaveRegions { saved: vec![region(2, "", "", 1)], removed: vec![] },
        StateCommand::SaveRegions { saved: vec![region(4, "m", "", 2)], removed: vec![] },
    ]);
    let found: Vec<_> = loaded.regions().iter().map(|r| r.region.id.get()).collect();
    assert_eq!(found, [4]);
    let old = RegionId::new(2).unwrap();
    assert_eq!(loaded.regions_mut().take_unsaved(9), [old], "its record is to be removed");
}

#[test]
fn records_from_before_replication_are_migrated() {
    let engine = MemoryEngine::new();
    let old = |key, record: &[u8]| {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Local, key, record);
        engine.write(&batch).unwrap();
    };
    old(CLUSTER_META, &[&[VERSION], &wire::encode_cluster_meta(&meta())[..]].concat());
    old(WINDOW, &[&[VERSION], &42_u64.to_be_bytes()[..]].concat());
    old(b"s", b"another record");
    for moved in [Some(meta()), None] {
        let mut batch = WriteBatch::new();
        assert_eq!(migrate_records(&*engine.snapshot(), &mut batch).unwrap(), moved);
        engine.write(&batch).unwrap();
    }
    let loaded = load(&*engine.snapshot()).unwrap().expect("it is where it should be");
    assert_eq!((loaded.cluster_meta(), loaded.window_end_ms()), (meta(), 42));
    assert!(engine.snapshot().get(Cf::Local, b"s").unwrap().is_some());
}

#[test]
fn an_empty_directory_holds_no_cluster() {
    assert!(load(&*MemoryEngine::new().snapshot()).unwrap().is_none());
}

#[test]
fn a_damaged_record_is_named() {
    for record in [&b""[..], b"\x02", b"\x01\0\0"] {
        let engine = MemoryEngine::new();
        engine.write(&StateCommand::CreateCluster(meta()).records()).unwrap();
        let mut batch = WriteBatch::new();
        batch.put(FAMILY, WINDOW, record);
        engine.write(&batch).unwrap();
        let error = load(&*engine.snapshot()).unwrap_err().to_string();
        assert!(error.contains("`s/window` is damaged"), "{error}");
    }
}

/// Returns the state of a log with all fields in use.
fn displaced_log() -> StoreLog {
    let start = |position| LogReport { position, is_start: true, log_id: Some(0) };
    let log = StoreLog::default().advanced_by(start(70)).displaced_by(start(50), 9);
    StoreLog { complete_ts: Timestamp(8), ..log }
}
