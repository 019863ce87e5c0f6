//! Files of a member in a debug bundle. They come from the records that it has applied, so they
//! need no leader.

use std::sync::{Arc, Weak};

use kiva_control::status::event_summary;
use kiva_engine::tree::TreeEngine;
use kiva_engine::{Engine, EngineSnapshot};
use kiva_scheduler::config::Setting;
use kiva_scheduler::{SchedulerOpenError, StoreState, state};
use kiva_server_rpc::monitor::Monitor;
use kiva_status::EventSummary;
use serde_json::{Value, json};

use crate::config::SchedulerConfig;

type Loaded<T> = Result<T, SchedulerOpenError>;

/// Adds the files.
pub(super) fn add(monitor: &Monitor, config: &SchedulerConfig, engine: Arc<TreeEngine>) {
    let mut config = config.clone();
    // It admits members to the cluster.
    config.etcd.cluster_token.clear();
    monitor.add_debug_file("settings.txt", move || format!("{config:#?}\n"));
    let add = |name, load: fn(&dyn EngineSnapshot) -> Loaded<Value>| {
        let engine: Weak<TreeEngine> = Arc::downgrade(&engine);
        monitor.add_debug_file(name, move || {
            let loaded = engine.upgrade().map_or(Ok(Value::Null), |it| load(&*it.snapshot()));
            format!("{:#}\n", loaded.unwrap_or_else(|error| json!({ "error": error.to_string() })))
        });
    };
    add("cluster-settings.json", settings);
    add("events.json", |records| Ok(json!(events(records)?)));
    add("nodes.json", nodes);
}

/// Returns the applied events, the last first.
pub(super) fn events(records: &dyn EngineSnapshot) -> Loaded<Vec<EventSummary>> {
    Ok(state::load_events(records)?.iter().rev().cloned().map(event_summary).collect())
}

fn settings(records: &dyn EngineSnapshot) -> Loaded<Value> {
    let config = state::load_config(records)?.unwrap_or_default();
    let settings = Setting::ALL.iter().map(|it| (it.name, json!(it.value(&config))));
    let paused = Vec::from_iter(config.paused.iter().map(|task| task.name()));
    Ok(settings.chain([("paused", json!(paused))]).collect())
}

/// Returns the names of all nodes, with the addresses of their own files.
fn nodes(records: &dyn EngineSnapshot) -> Loaded<Value> {
    let node = |name: String, address: &str| json!({ "name": name, "address": address });
    let members = state::load_members(records)?;
    let members = members.present().map(|it| node(format!("member-{}", it.id), &it.client_address));
    let mut stores = state::load_stores(records)?;
    stores.retain(|it| matches!(it.state, StoreState::Up | StoreState::Offline));
    let stores = stores.iter().map(|it| node(format!("store-{}", it.id), &it.status_address));
    Ok(members.chain(stores).collect())
}
