//! Documents and pages of described clusters.

use bytes::Bytes;
use kiva_base::{Key, KeyRange, RegionLoad};
use kiva_status::*;

const NOW_MS: u64 = 1_800_000_000_000;

/// Healthy cluster with three members, in which stores 1 to 3 have all of three regions.
struct Described {
    facts: ClusterFacts,
    activity: ActivityHistory,
    heat: HeatHistory,
}

fn region(id: u64, start: impl Into<Bytes>, stores: &[u64]) -> RegionFacts {
    RegionFacts {
        id,
        range: KeyRange::new(start, "").expect("an unbounded range"),
        leader_store: stores.first().copied(),
        voters: stores
            .iter()
            .map(|&store| VoterFacts {
                store,
                is_working: true,
                is_behind: false,
                is_leaderless: false,
            })
            .collect(),
        promoted: None,
        swapped_stores: None,
        awaits_voter: false,
        voters_wanted: stores.len(),
        size_bytes: 1 << 20,
        load: RegionLoad::default(),
    }
}

fn cluster(zones: &[&str]) -> Described {
    let store = |(id, zone): (u64, &&str)| StoreSummary {
        id,
        address: format!("db{id}:20160"),
        labels: Vec::from_iter((!zone.is_empty()).then(|| ("zone".into(), zone.to_string()))),
        capacity_bytes: 100 << 30,
        available_bytes: 60 << 30,
        regions: 3,
        ..StoreSummary::default()
    };
    let member = |(name, state): (&str, _)| MemberSummary {
        name: name.into(),
        address: format!("{name}:2379"),
        state,
        ..MemberSummary::default()
    };
    let leader = MemberState::Leader;
    let follower = MemberState::Follower;
    let mut facts = ClusterFacts {
        cluster_id: u64::MAX,
        time_ms: NOW_MS,
        members: [("a", leader), ("b", follower), ("c", follower)].map(member).into(),
        stores: (1..).zip(zones).map(store).collect(),
        location_labels: vec!["zone".into()],
        regions: vec![
            region(7, "", &[1, 2, 3]),
            region(8, "m", &[2, 3, 1]),
            region(9, "t", &[1, 3, 2]),
        ],
        ..ClusterFacts::default()
    };
    // Stores without any label belong to a cluster without location labels.
    if zones.iter().all(|zone| zone.is_empty()) {
        facts.location_labels.clear();
    }
    Described { facts, activity: ActivityHistory::default(), heat: HeatHistory::default() }
}

fn three() -> Described {
    cluster(&["", "", ""])
}

fn activity(commands: u64, p99_us: u64, stages: &[(&str, u64)]) -> StoreActivity {
    let stages_us = stages.iter().map(|(name, micros)| (name.to_string(), *micros)).collect();
    StoreActivity { interval_ms: 10_000, commands, p99_us, stages_us, ..StoreActivity::default() }
}

impl Described {
    fn status(&self) -> StatusDocument {
        diagnose(self.facts.clone(), &self.activity, &self.heat)
    }

    fn messages(&self) -> Vec<String> {
        self.status().messages.into_iter().map(|message| message.name).collect()
    }

    fn limit(&self) -> String {
        self.status().limited_by.expect("a leader's status").name
    }
}

#[test]
fn a_location_may_fail_only_if_no_region_has_two_voters_there() {
    let summary = |zones| cluster(zones).status().summary;
    let zone = "Healthy. It can lose 1 store or a whole zone, and 1 scheduler member.";
    assert_eq!(summary(&["a", "b", "c"]), zone);
    for zones in [&["a", "a", "b"], &["a", "b", ""], &["", "", ""]] {
        assert_eq!(summary(zones), "Healthy. It can lose 1 store, and 1 scheduler member.");
    }
}

/// Returns the rows of the table of failure domains.
fn domain_rows(it: &Described) -> Vec<String> {
    tables::failure_domains(&it.status()).rows.iter().map(|row| row.join(" ")).collect()
}

#[test]
fn each_zone_and_host_is_judged_by_the_voters_that_are_there() {
    let mut it = cluster(&["a", "b", "c", "a", "a"]);
    for (store, host) in it.facts.stores.iter_mut().zip(["1", "1", "1", "2", "2"]) {
        store.labels.push(("host".into(), host.into()));
    }
    it.facts.location_labels.push("host".into());
    assert_eq!(domain_rows(&it), ["any one of 3 zones yes 0 0", "any one of 4 hosts yes 0 0"]);
    assert!(it.messages().is_empty());

    it.facts.regions[0] = region(7, "", &[1, 4, 2]);
    let status = it.status();
    let summary = "Healthy. It can lose 1 store or a whole host, and 1 scheduler member.";
    assert_eq!(status.summary, summary);
    assert_eq!(status.messages[0].text, "The loss of zone=a would stop 1 region.");
    let zones = ["zone=a no 1 0", "zone=b yes 0 0", "zone=c yes 0 0"];
    assert_eq!(domain_rows(&it), [&zones[..], &["any one of 4 hosts yes 0 0"]].concat());
    assert!(
        page::render(&status)
            .contains("<th scope=\"row\">zone=a</th><td data-state=\"no\">no</td>")
    );
    let expected = serde_json::json!({
        "label": "zone", "name": "zone=a", "stores": [1, 4, 5],
        "can_be_lost": false, "regions_unavailable": 1, "regions_lost": 0,
        "is_lost": false, "stops_scheduler": false,
    });
    assert_eq!(serde_json::to_value(&status).unwrap()["fault_tolerance"]["domains"][0], expected);

    it.facts.regions[1] = region(8, "m", &[1, 4, 5]);
    let rows = domain_rows(&it);
    assert_eq!(rows[0], "zone=a no 2 1");
    assert_eq!(rows[3..5], ["zone=a,host=1 yes 0 0", "zone=a,host=2 no 1 0"]);
}

#[test]
fn after_the_loss_of_a_zone_no_other_can_be_lost() {
    let mut it = cluster(&["a", "b", "c"]);
    it.facts.stores[2].state = StoreLiveness::Disconnected;
    assert_eq!(domain_rows(&it), ["zone=a no 3 0", "zone=b no 3 0", "zone=c is lost 0 0"]);
    it.facts.regions[0].voters[1].is_working = false;
    assert_eq!(domain_rows(&it), ["zone=a no 3 1", "zone=b no 3 0", "zone=c is lost 1 0"]);
}

#[test]
fn a_store_without_a_zone_is_lost_with_each_zone() {
    let it = cluster(&["a", "b", ""]);
    assert_eq!(domain_rows(&it), ["zone=? yes 0 0", "zone=a no 3 0", "zone=b no 3 0"]);
    let text = "The loss of zone=a would stop 3 regions. 1 other zone cannot be lost either.";
    assert_eq!(it.status().messages[0].text, text);
}

#[test]
fn a_swap_within_a_zone_is_safe_and_a_fourth_voter_there_is_not() {
    let mut it = cluster(&["a", "b", "c", "a"]);
    it.facts.regions[0] = region(7, "", &[1, 2, 3, 4]);
    assert_eq!(domain_rows(&it)[0], "zone=a no 1 0");
    it.facts.regions[0].swapped_stores = Some([1, 4]);
    assert_eq!(domain_rows(&it), ["any one of 3 zones yes 0 0"]);
    for stores in [[2, 4], [4, 2]] {
        it.facts.regions[0].swapped_stores = Some(stores);
        assert_eq!(domain_rows(&it)[0], "zone=a no 1 0");
    }
}

#[test]
fn the_weakest_region_determines_the_fault_tolerance() {
    let mut five = cluster(&["", "", "", "", ""]);
    five.facts.regions = vec![region(7, "", &[1, 2, 3, 4, 5]), region(8, "m", &[1, 2, 3, 4, 5])];
    assert_eq!(five.status().fault_tolerance.unwrap().stores, 2);
    five.facts.regions[0].voters[4].is_working = false;
    assert_eq!(five.status().fault_tolerance.unwrap().stores, 1);
    assert_eq!(five.messages(), ["regions_under_replicated", "node_behind"]);
}

#[test]
fn one_lost_store_of_three_degrades_and_two_make_unavailable() {
    let mut it = three();
    it.facts.stores[1].state = StoreLiveness::Disconnected;
    assert_eq!(it.status().summary, "Degraded. It can lose 1 scheduler member, but no store.");
    assert_eq!(
        it.messages(),
        ["store_disconnected", "regions_leaderless", "regions_under_replicated"]
    );
    assert_eq!((it.status().regions.leaderless, it.limit().as_str()), (1, "no_leader"));

    it.facts.stores[2].state = StoreLiveness::Down;
    assert_eq!(it.status().summary, "Unavailable: 3 of 3 regions cannot be served.");
    assert_eq!(it.messages(), ["regions_unavailable", "store_disconnected", "store_down"]);
}

#[test]
fn without_a_majority_nothing_leads_and_no_replacement_is_promised() {
    let mut it = three();
    let leaders = |it: &Described| Vec::from_iter(it.status().stores.iter().map(|it| it.leaders));
    it.facts.regions[1].load.keys_written = 900;
    assert_eq!((leaders(&it), it.status().hot_regions.len()), (vec![2, 1, 0], 1));
    it.facts.stores[1].state = StoreLiveness::Disconnected;
    assert_eq!((leaders(&it), it.status().hot_regions.len()), (vec![2, 0, 0], 0));
    it.facts.stores[2].state = StoreLiveness::Down;
    assert_eq!(leaders(&it), [0, 0, 0]);
    for StatusMessage { advice, .. } in it.status().messages {
        assert!(
            advice.starts_with("Start ") && advice.ends_with("`kiva ctl recover`."),
            "{advice}"
        );
    }
}

#[test]
fn stores_that_reach_the_scheduler_but_not_each_other_are_unavailable() {
    let mut it = three();
    it.facts.regions[0].voters[2].is_leaderless = true;
    assert_eq!(it.status().summary, "Degraded. It can lose 1 scheduler member, but no store.");
    it.facts.regions[0].voters[1].is_leaderless = true;
    assert_eq!(it.status().summary, "Unavailable: 1 of 3 regions cannot be served.");
    assert!(it.status().messages[0].advice.contains("reach each other"));
}

#[test]
fn stores_that_only_the_scheduler_does_not_reach_may_be_serving() {
    let mut it = three();
    it.facts.stores[1].state = StoreLiveness::Disconnected;
    it.facts.stores[2].state = StoreLiveness::Disconnected;
    it.facts.unreachable_stores = vec![2, 3];
    assert_eq!((it.status().health, it.status().regions.unknown), (ClusterHealth::Unknown, 3));
    assert_eq!((it.messages()[0].as_str(), it.limit().as_str()), ("regions_unknown", "no_reports"));
    // The store that reports does not reach them either.
    it.facts.regions[0].voters[0].is_leaderless = true;
    assert_eq!(it.status().summary, "Unavailable: 1 of 3 regions cannot be served.");
}

#[test]
fn a_hung_disk_and_a_wrong_clock_are_named() {
    let mut it = three();
    let hung_disk = Some("a write to /data/log has been waiting for 4 s".into());
    let member =
        MachineFacts { node: "scheduler member a".into(), hung_disk, ..Default::default() };
    let clock_skew_ms = Some(-10_799_990);
    let store = MachineFacts { node: "store 2".into(), clock_skew_ms, ..Default::default() };
    it.facts.machines = vec![store, member.clone()];
    it.facts.members[0].state = MemberState::Disconnected;
    let texts = Vec::from_iter(it.status().messages.into_iter().map(|message| message.text));
    let disk =
        "The disk of scheduler member a hangs: a write to /data/log has been waiting for 4 s.";
    assert_eq!(texts, [disk, "The clock of store 2 is 3 h behind the cluster's."]);
    assert_eq!(it.status().health, ClusterHealth::Degraded);
    it.facts.machines[1].is_leader = true;
    it.facts.members[0].state = MemberState::Leader;
    it.facts.members.truncate(1);
    assert_eq!(it.status().health, ClusterHealth::Unavailable);
    assert_eq!(without_leader(None, NOW_MS, Vec::new(), &member).messages[0].text, disk);
}

#[test]
fn a_replaced_store_and_a_removal_are_only_notices() {
    let mut it = cluster(&["", "", "", ""]);
    it.facts.stores[0].state = StoreLiveness::Offline;
    it.facts.stores[3].state = StoreLiveness::Down;
    it.facts.stores[3].regions = 0;
    assert_eq!(it.messages(), ["store_offline", "store_down"]);
    assert_eq!(it.status().health, ClusterHealth::Healthy);
}

#[test]
fn a_log_backup_stalls_by_its_own_interval() {
    let mut it = three();
    let time_ms = it.facts.time_ms - 100_000;
    let backup =
        |interval_s| kiva_status::BackupStatus { location: "/b".into(), time_ms, interval_s };
    it.facts.backups = vec![backup(None), backup(Some(60)), backup(Some(u64::MAX))];
    assert_eq!(it.status().health, ClusterHealth::Healthy);
    it.facts.backups.push(backup(Some(10)));
    assert_eq!(it.messages(), ["backup_log_stalled"]);
}

#[test]
fn held_garbage_collection_is_a_notice_until_it_has_stalled() {
    let mut it = three();
    it.facts.gc.held_by = Some(GcHolder::Client);
    assert!(it.messages().is_empty(), "a client collects at its own pace");
    it.facts.gc.is_stalled = true;
    let status = it.status();
    assert_eq!((status.health, &*status.messages[0].name), (ClusterHealth::Degraded, "gc_stalled"));
    assert!(page::render(&status).contains("kiva ctl config set gc-collector scheduler"));

    let held_by = Some(GcHolder::Snapshot);
    it.facts.gc = GcSummary { held_by, safe_point_age_s: 1_800, ..GcSummary::default() };
    let status = it.status();
    assert_eq!((status.health, &*status.messages[0].name), (ClusterHealth::Healthy, "gc_held"));
    assert_eq!(
        status.messages[0].text,
        "Garbage collection waits: a snapshot is in use. Versions of the last 30 min are kept."
    );
}

#[test]
fn an_upgrade_is_healthy_and_half_a_restore_is_not() {
    let mut it = three();
    it.facts.is_upgrading = true;
    it.facts.stores[0].is_draining = true;
    assert_eq!(it.status().health, ClusterHealth::Healthy);
    it.facts.is_restoring = true;
    assert_eq!(it.status().health, ClusterHealth::Degraded);
    assert_eq!(it.messages(), ["restore_unfinished", "upgrade_unfinished", "store_draining"]);
}

#[test]
fn a_silent_member_uses_up_the_tolerance_and_a_learner_does_not_count() {
    let mut it = three();
    it.facts
        .members
        .push(MemberSummary { state: MemberState::Learner, ..it.facts.members[0].clone() });
    assert_eq!(it.status().fault_tolerance.unwrap().members, 1);
    it.facts.members[2].state = MemberState::Disconnected;
    assert_eq!(it.status().summary, "Degraded. It can lose 1 store, but no scheduler member.");
}

#[test]
fn the_page_shows_the_engines_that_report() {
    let mut it = three();
    let old = activity(1, 1, &[]);
    let engine = EngineActivity {
        level_bytes: vec![0, 5, 0, 70],
        live_bytes: 60,
        dead_bytes: 15,
        compacted_bytes: 300,
        l0_stall_us: 180_000,
        cache_hits: 3,
        cache_misses: 1,
        ..EngineActivity::default()
    };
    it.activity.record(1, NOW_MS, old.clone());
    it.activity.record(2, NOW_MS, StoreActivity { engine: Some(engine), ..old });
    let rows = tables::engines(&it.status()).rows.concat().join("|");
    assert_eq!(rows, "2|60 B|15 B|L1 5 B, L3 70 B|0|0 B|0 B|30 B|0 B|L0 180 ms|-|75 %");
    assert!(page::render(&it.status()).contains("L0 180 ms"));
}

#[test]
fn a_damaged_replica_is_named_until_it_is_repaired() {
    let mut it = three();
    let engine = Some(EngineActivity { damaged_files: 1, ..EngineActivity::default() });
    let repaired = StoreActivity { engine, ..activity(1, 1, &[]) };
    it.activity.record(
        2,
        NOW_MS,
        StoreActivity { damaged_regions: vec![7, 9], ..repaired.clone() },
    );
    assert_eq!(it.status().health, ClusterHealth::Degraded);
    assert_eq!(it.status().messages[0].text, "Store 2 cannot read some data of regions 7, 9.");
    let full = StoreActivity { damaged_regions: vec![7], is_disk_full: true, ..repaired.clone() };
    it.activity.record(2, NOW_MS, full);
    assert!(it.status().messages.iter().any(|it| it.advice.contains("no room for the repair")));
    let engine = Some(EngineActivity { unreadable_files: 1, ..EngineActivity::default() });
    it.activity.record(2, NOW_MS, StoreActivity { engine, ..repaired.clone() });
    assert_eq!(it.status().health, ClusterHealth::Degraded);
    assert_eq!(it.messages(), ["files_unreadable"]);
    it.activity.record(2, NOW_MS, repaired);
    assert_eq!(it.status().health, ClusterHealth::Healthy);
    assert_eq!(it.messages(), ["files_damaged"]);
}

#[test]
fn a_cause_is_named_before_its_effects() {
    let mut it = three();
    let mut now = activity(1_000, 90_000, &[("replication", 90), ("execute", 10)]);
    type Change = fn(&mut StoreActivity, &mut ClusterFacts);
    let steps: [(_, Change); 9] = [
        ("replication", |_, _| {}),
        ("cpu", |it, _| it.cpu_percent = 95),
        ("hot_region", |_, facts| facts.regions[1].load.keys_written = 900),
        ("lock_conflicts", |it, _| _ = it.stages_us.insert("lock_wait".into(), 200)),
        ("too_many_requests", |it, _| it.refused = 4),
        ("flow_control", |it, _| it.engine.get_or_insert_default().write_limit_bytes = 9),
        ("write_stall", |_, facts| facts.stores[0].is_stalled = true),
        ("disk_slow", |it, _| it.sync_us = 180_000),
        ("disk_full", |it, _| it.is_disk_full = true),
    ];
    assert_eq!(it.limit(), "workload");
    for (name, change) in steps {
        change(&mut now, &mut it.facts);
        it.activity.record(2, NOW_MS, now.clone());
        assert_eq!(it.limit(), name);
    }
    assert_eq!(it.messages(), ["disk_full", "write_stall", "disk_slow"]);
    assert_eq!(it.status().messages[2].text, "Disk syncs of store 2 take 180 ms.");
}

#[test]
fn fast_commands_even_load_and_outdated_reports_limit_nothing() {
    let mut it = three();
    it.activity.record(1, NOW_MS, activity(1_000, 900, &[("replication", 90)]));
    it.activity.record(2, NOW_MS - 30_000, StoreActivity { refused: 9, ..activity(7, 7, &[]) });
    for region in &mut it.facts.regions {
        region.load.keys_read = 5_000;
    }
    assert_eq!(it.limit(), "workload");
    assert_eq!(tables::load(&it.status()), "100 commands/s, p99 900 µs.");
}

#[test]
fn a_past_burst_is_no_hot_region_on_an_idle_store() {
    let mut it = three();
    it.facts.regions[1].load.keys_written = 900;
    assert_eq!(it.limit(), "hot_region");
    it.activity.record(2, NOW_MS, activity(0, 0, &[]));
    assert_eq!((it.limit(), it.status().hot_regions), ("workload".into(), Vec::new()));
}

#[test]
fn a_disk_is_low_by_its_share_unless_much_is_free() {
    let mut it = three();
    it.facts.stores[0].available_bytes = 9 << 30;
    it.facts.stores[1].capacity_bytes = 8 << 40;
    let texts = Vec::from_iter(it.status().messages.into_iter().map(|message| message.text));
    assert_eq!(texts, ["Store 1 has only 9.0 GiB of disk left."]);
}

#[test]
fn certificates_are_reported_before_and_after_their_expiry() {
    let mut it = three();
    for (store, days) in [(1, 31), (2, 29), (3, -1)] {
        let certificate_expiry_s = (NOW_MS / 1_000).checked_add_signed(days * 86_400);
        it.activity.record(
            store,
            NOW_MS,
            StoreActivity { certificate_expiry_s, ..Default::default() },
        );
    }
    assert_eq!(it.messages(), ["certificate_expired", "certificate_expiring"]);
}

#[test]
fn a_steady_load_is_a_flat_curve_whenever_stores_report() {
    let mut it = three();
    for ago_ms in (0..720).rev().map(|it| it * 10_000) {
        it.activity.record(1, NOW_MS - ago_ms - 3_000, activity(1_000, 10, &[]));
        it.activity.record(2, NOW_MS - ago_ms - 8_000, activity(3_000, 20, &[]));
    }
    let history = it.status().history;
    assert_eq!((history.len(), history[1].time_ms - history[0].time_ms), (59, 60_000));
    assert!(history.iter().all(|it| (it.commands_per_s, it.p99_us) == (400, 20)), "{history:?}");
}

#[test]
fn old_load_is_spread_over_the_regions_of_a_split() {
    let mut it = three();
    let mut before = vec![region(7, "", &[1]), region(8, "m", &[1])];
    before[1].load.keys_read = 100;
    it.heat.record(NOW_MS - 10_000, &before);
    assert!(!it.heat.is_due(NOW_MS - 1) && it.heat.is_due(NOW_MS));
    it.facts.regions[2].load.keys_written = 70;
    it.heat.record(NOW_MS, &it.facts.regions);
    let rows = it.status().heat.rows;
    let rows = Vec::from_iter(rows.iter().map(|row| (row.start.as_str(), &row.keys_per_s[..])));
    assert_eq!(rows, [("", &[0, 0][..]), ("m", &[50, 0]), ("t", &[50, 70])]);
}

#[test]
fn the_slowest_commands_of_the_hour_are_kept() {
    let mut it = three();
    for (ago_s, took_us) in [(4_000, 99)].into_iter().chain((1..=20).map(|took| (9, took))) {
        let time_ms = NOW_MS - ago_s * 1_000;
        let command = "get".into();
        let stage = "view".into();
        it.activity.record_slow(SlowCommand {
            time_ms,
            store: 1,
            region: 7,
            command,
            took_us,
            stage,
        });
    }
    let took = it.status().slow_commands.into_iter().map(|command| command.took_us);
    assert!(took.eq((11..=20).rev()));
}

#[test]
fn keys_and_labels_stay_text_in_the_page() {
    let mut it = cluster(&["<b>", "\"", ""]);
    let key = Key::from([&b"<script>\"\xff"[..], &[b'k'; 4096]].concat());
    it.facts.regions[1] = region(8, key.encode().0, &[1, 2, 3]);
    it.facts.regions[1].load.keys_read = 1;
    it.heat.record(NOW_MS, &it.facts.regions);
    let page = page::render(&it.status());
    let shown = format!(r"&lt;script&gt;\&quot;\xff{}…", "k".repeat(54));
    assert_eq!(page.matches(&shown).count(), 3, "in the table, the heat map and its tooltip");
    assert!(page.contains("zone=&lt;b&gt;") && !page.contains("<script>"));
}

#[test]
fn the_page_of_a_large_cluster_is_small() {
    let mut it = cluster(&["a"; 100]);
    it.facts.regions = (0..1_000).map(|id| region(id, format!("{id:04}"), &[1, 2, 3])).collect();
    for (sample, ago_ms) in (0..).zip((0..360).rev().map(|it| it * 10_000)) {
        for region in &mut it.facts.regions {
            region.load.keys_read = region.id * sample % 977;
        }
        it.heat.record(NOW_MS - ago_ms, &it.facts.regions);
    }
    let status = it.status();
    assert_eq!((status.heat.rows.len(), status.heat.rows[0].keys_per_s.len()), (16, 60));
    assert!(page::render(&status).len() + page::STYLE.len() + page::SCRIPT.len() < 100_000);
}

#[test]
fn extreme_reports_and_a_step_of_the_clock_cause_no_panic() {
    let mut it = three();
    for region in &mut it.facts.regions {
        region.load.keys_read = u64::MAX;
    }
    for time_ms in [0, NOW_MS + 900_000, NOW_MS - 50_000, NOW_MS - 20_000, u64::MAX, NOW_MS] {
        for (store, interval_ms) in [(1, 0), (2, u64::MAX), (3, 1)] {
            let most = activity(u64::MAX, u64::MAX, &[("a", u64::MAX), ("b", u64::MAX)]);
            it.activity.record(store, time_ms, StoreActivity { interval_ms, ..most });
        }
        it.heat.record(time_ms, &it.facts.regions);
        assert!(page::render(&it.status()).contains("Healthy."));
    }
}

#[test]
fn a_document_survives_json_and_later_fields() {
    let mut it = three();
    it.activity.record(1, NOW_MS, activity(5, 6, &[("view", 7)]));
    let mut json = serde_json::to_value(it.status()).unwrap();
    assert_eq!(json["cluster_id"], u64::MAX.to_string());
    json["stores"][0]["added_later"] = 1.into();
    assert_eq!(serde_json::from_value::<StatusDocument>(json).unwrap(), it.status());
}

fn can_stop(it: &Described) -> Vec<String> {
    it.status().nodes().filter(|(_, it)| it.can_stop == Some(true)).map(|(name, _)| name).collect()
}

#[test]
fn only_a_lagging_node_can_stop() {
    let mut it = cluster(&["a", "b", "c"]);
    assert_eq!(can_stop(&it).len(), 6);
    it.facts.regions[0].voters[2].is_behind = true;
    it.facts.members[1].standing.is_behind = true;
    assert_eq!(can_stop(&it), ["member b", "store 3"]);
    let status = it.status();
    assert_eq!(status.summary, "Healthy. It cannot lose a store or a scheduler member.");
    let obstacle = status.stores[0].standing.stop_obstacle.as_deref();
    assert_eq!(obstacle, Some("1 region would have to wait for store 3"));
    assert_eq!(it.messages(), ["node_behind"; 2]);
}

#[test]
fn a_full_disk_counts_only_if_most_are_full() {
    let mut it = three();
    for (member, count) in [(0, 4), (1, 5), (2, 6)] {
        it.facts.members[member].standing.is_full = true;
        assert_eq!(
            (can_stop(&it).len(), it.messages()),
            (count, vec!["disk_full".to_owned(); member + 1])
        );
    }
}

#[test]
fn a_zone_with_two_of_three_members_cannot_be_lost() {
    let mut it = cluster(&["a", "b", "c"]);
    for (member, zone) in it.facts.members.iter_mut().zip(["a", "a", "b"]) {
        member.zone = Some(zone.into());
    }
    let status = it.status();
    assert_eq!(status.summary, "Healthy. It can lose 1 store, and 1 scheduler member.");
    assert_eq!(status.messages[0].text, "The loss of zone=a would stop the scheduler.");
}

#[test]
fn a_lost_zone_is_named_and_its_figures_are_unknown() {
    let mut it = cluster(&["a", "b", "c"]);
    it.facts.stores[2].state = StoreLiveness::Disconnected;
    let status = it.status();
    assert_eq!(status.messages[0].text, "All of zone=c is lost: none of its stores reports.");
    assert_eq!(domain_rows(&it)[2], "zone=c is lost 0 0");
    assert_eq!(tables::stores(&status).rows[2][4..10], ["?", "3", "0", "?", "yes", "?"]);
}

#[test]
fn a_silent_learner_keeps_no_member_from_stopping() {
    let mut it = three();
    let state = MemberState::Disconnected;
    it.facts.members.push(MemberSummary { state, is_learner: true, ..MemberSummary::default() });
    assert_eq!(can_stop(&it).len(), 7);
}

fn obstacle(it: &Described, stores: &[u64], members: &[u64]) -> Option<String> {
    let [stores, members] = [stores, members].map(|nodes| nodes.iter().copied().collect());
    judge_stop(&it.facts, &stores, &members).obstacle
}

fn cut(it: &mut Described, kind: NodeKind, [one, other]: [u64; 2], is_broken: bool) {
    it.facts.probing_nodes.extend((0..=5).map(|node| (kind, node)));
    let link = |[from, to]: [u64; 2]| LinkFacts { kind, from, to, is_broken };
    it.facts.failing_links.extend([[one, other], [other, one]].map(link));
}

#[test]
fn the_node_between_two_that_do_not_reach_each_other_cannot_stop() {
    let mut it = cluster(&["a", "b", "c"]);
    cut(&mut it, NodeKind::Member, [0, 2], false);
    assert!(it.messages().is_empty(), "one missed probe is no warning");
    cut(&mut it, NodeKind::Store, [1, 3], true);
    assert_eq!(can_stop(&it), ["member a", "member c", "store 1", "store 3"]);
    let expected = "3 regions would have to wait for the link between store 1 and store 3";
    assert_eq!(obstacle(&it, &[2], &[]).unwrap(), expected);
    assert!(obstacle(&it, &[1], &[1]).unwrap().ends_with("member a and member c"));
    let status = it.status();
    assert_eq!(status.summary, "Degraded. It cannot lose a store or a scheduler member.");
    assert_eq!(status.messages[0].text, "The link between store 1 and store 3 is broken.");
    assert_eq!(status.links[1].rows[0], [LinkState::Unused, LinkState::Up, LinkState::Broken]);
    assert_eq!(page::render(&status).matches("data-state=\"broken\"").count(), 2);
}

#[test]
fn a_majority_of_five_needs_three_that_all_reach_each_other() {
    let mut it = cluster(&[""; 5]);
    it.facts.regions = vec![region(7, "", &[1, 2, 3, 4, 5])];
    cut(&mut it, NodeKind::Store, [1, 2], true);
    cut(&mut it, NodeKind::Store, [3, 4], true);
    assert_eq!(can_stop(&it)[3..], ["store 1", "store 2", "store 3", "store 4"]);
    assert_eq!(obstacle(&it, &[1, 3], &[]), None);
    assert_eq!(it.status().fault_tolerance.unwrap().stores, 0);
}

#[test]
fn two_voters_are_excused_only_if_no_third_can_come() {
    let mut it = three();
    it.facts.regions = vec![region(7, "", &[1, 2])];
    let verdict = judge_stop(&it.facts, &[1].into(), &[].into());
    assert_eq!((verdict.obstacle, verdict.pauses_regions), (None, true));
    it.facts.regions[0].awaits_voter = true;
    let expected = "1 region would have to wait for a further voter";
    assert_eq!(obstacle(&it, &[1], &[]).unwrap(), expected);
    assert_eq!(it.status().stores[0].standing.stop_obstacle.as_deref(), Some(expected));
}

#[test]
fn two_members_wait_for_a_third_that_joins_and_otherwise_stop_in_turn() {
    let mut it = cluster(&["a", "b", "c"]);
    it.facts.members[2].is_learner = true;
    assert_eq!(obstacle(&it, &[], &[0]).unwrap(), "writes would have to wait for a further voter");
    it.facts.members.pop();
    it.facts.members[0].standing.permit_expires_in_s = Some(9);
    assert_eq!(obstacle(&it, &[], &[0]), None);
    assert!(obstacle(&it, &[], &[1]).unwrap().ends_with("member a, which has a permit to stop"));
}

#[test]
fn a_permit_counts_as_a_stop_also_with_a_voter_that_is_about_to_come() {
    let mut it = cluster(&[""; 4]);
    it.facts.stores[3].standing.permit_expires_in_s = Some(9);
    assert_eq!(obstacle(&it, &[1], &[]), None);
    assert_eq!(obstacle(&it, &[1, 2], &[]).unwrap(), "3 regions would have no majority");
    let region = &mut it.facts.regions[0];
    region.promoted = Some(VoterFacts { store: 4, ..region.voters[0] });
    region.swapped_stores = Some([3, 4]);
    assert!(obstacle(&it, &[1], &[]).unwrap().ends_with("store 4, which has a permit to stop"));
}

#[test]
fn two_running_stores_with_one_address_are_an_error() {
    let mut it = three();
    it.facts.stores[2].address = "db1:20160".into();
    let machine = |id| MachineFacts { node: format!("store {id}"), ..MachineFacts::default() };
    it.facts.machines = vec![machine(1), machine(2)];
    assert!(it.messages().is_empty(), "one of them may have left");
    it.facts.machines.push(machine(3));
    assert_eq!(it.messages(), ["address_shared"]);
}

#[test]
fn the_check_before_a_restart_shows_the_verdicts_of_the_status() {
    let faults = |it: &Described| {
        let checks = it.status().restart_checks().into_iter();
        Vec::from_iter(checks.filter_map(|it| Some((it.name, it.is_required, it.fault?))))
    };
    assert_eq!(faults(&three()), []);

    let mut it = three();
    it.facts.stores[2].standing.permit_expires_in_s = Some(60);
    let wait = "without store 1, 3 regions would have to wait for the restart of store 3, which \
                has a permit to stop";
    assert_eq!(faults(&it), [("replicas", true, wait.into())]);
    assert_eq!(it.status().restart_obstacle().as_deref(), Some(wait));

    // The status of release 0.5 has no ids of members.
    let mut it = three();
    it.facts.members[2].state = MemberState::Disconnected;
    assert_eq!(faults(&it)[0], ("members", true, "down or joining: member c".into()));

    // No region needs it, but a rolling restart begins with all nodes.
    let mut it = cluster(&["", "", "", ""]);
    it.facts.stores[3].state = StoreLiveness::Disconnected;
    assert_eq!(faults(&it), [("stores", true, "no heartbeat: store 4".into())]);

    let mut it = three();
    it.facts.regions[0] = region(7, "", &[2]);
    it.facts.stores[0].available_bytes = 19 << 30;
    let pause = "regions with fewer than 3 voters, so a restart interrupts the service: store 2";
    let full = "over 80 % used: store 1";
    assert_eq!(
        faults(&it),
        [("region majority", false, pause.into()), ("disks", false, full.into())]
    );
    assert_eq!(it.status().restart_obstacle(), None);
}
