//! Changes besides commits: range deletions, rules and settings.

use kiva_client::{KeyRange, KvPair};

use super::{Site, commit, folder, raw_pairs, timestamp_of, txn_pairs};
use crate::etcd::eventually;

#[tokio::test]
async fn a_destroyed_range_is_in_the_next_backup_and_in_the_feed() {
    let site = Site::start("1", "1").await;
    let (_folder, location) = folder();
    for key in ["a/1", "a/2", "a/3", "a/4"] {
        commit(&site.client, key, "old").await;
    }
    let before = timestamp_of(&site.json(&format!("backup create {location}")));
    site.destroy_range("a/2", "a/4").await;
    commit(&site.client, "a/3", "new").await;

    let watch = format!("watch --after {before} --until now");
    site.fails(&watch, 1, "--resets");
    let events = site.ctl(&format!("{watch} --resets")).done();
    let events = Vec::from_iter(events.lines().map(|line| line.split_once('\t').unwrap().1));
    assert_eq!(events, ["reset\ta/2\ta/4", "put\ta/3\tnew"]);
    assert_eq!(site.ctl(&format!("{watch} --prefix a/1")).done(), "");

    site.json(&format!("backup create {location} --incremental"));
    assert_eq!(site.json(&format!("restore {location} --prefix a/ --to-prefix b/"))["keys"], 3);
    assert_eq!(txn_pairs(&site.client, "b/").await.1, txn_pairs(&site.client, "a/").await.1);
}

#[tokio::test]
async fn the_log_has_rules_and_settings_and_the_target_keeps_its_own() {
    let source = Site::start("1", "1").await;
    let (_folder, location) = folder();
    source.ctl("config set merges-max 3").done();
    source.json(&format!("backup create {location}"));
    let _log = source.spawn(&format!("backup log {location} --interval 100ms"));
    source.ctl("config set gc-life-ms 777000").done();
    source.ctl("rule put near --count 1 --on zone=a").done();
    let target = Site::start("1", "1").await;
    target.ctl("config set merges-max 5").done();
    let plan = format!("restore {location} --dry-run");
    eventually(async || (target.json(&plan)["metadata_records"] == 3).then_some(())).await;

    target.json(&format!("restore {location} --no-metadata"));
    assert!(!target.ctl("rule list").done().contains("near"));
    let restore = format!("restore {location} --allow-weaker-placement");
    target.fails(&restore, 0, "merges-max: the cluster keeps its own");
    source.ctl("config set merges-max 5").done();
    for command in ["rule list", "config show"] {
        assert_eq!(target.ctl(command).done(), source.ctl(command).done());
    }
}

#[tokio::test]
async fn a_restore_lists_its_changes_and_lowers_replication_only_on_request() {
    let source = Site::start("1", "2").await;
    let (_folder, location) = folder();
    for command in [
        "config set replicas 1",
        "config set gc-life-ms 777000",
        "rule put few --count 2",
        "keyspace add shop",
    ] {
        source.ctl(command).done();
    }
    source.json(&format!("backup create {location}"));
    let target = Site::start("1", "2").await;
    let placement = || (target.ctl("config show").done(), target.ctl("rule list").done());
    let before = placement();
    let changes = "in the cluster:\n  keyspace shop: added\n  gc-life-ms: from 600000 to 777000\n";
    for flags in [" --dry-run", ""] {
        assert_eq!(placement(), before);
        let result = target.ctl(&format!("restore {location}{flags}"));
        assert!(result.stderr.contains("\n  replicas: from 3 to 1 ("), "{result:?}");
        assert!(result.stderr.contains("\n  rule few: added, with 2 voter(s)"), "{result:?}");
        assert!(result.stdout.ends_with(changes) && result.code == Some(0), "{result:?}");
    }
    assert!(placement().0.contains("777000"));
    target.ctl("config set gc-life-ms 600000").done();
    assert_eq!(placement(), before);

    let report = target.json(&format!("restore {location} --allow-weaker-placement"));
    assert_eq!(report["changed_settings"][1]["name"], "setting/replicas", "{report}");
    assert_eq!(placement(), (source.ctl("config show").done(), source.ctl("rule list").done()));
}

#[tokio::test]
async fn the_log_has_raw_keys_on_request_and_stores_only_what_differs() {
    let site = Site::start("1", "1").await;
    let (_folder, location) = folder();
    let raw = site.client.raw();
    let create = format!("backup create {location} --raw --prefix k");
    let pair = |number| KvPair { key: format!("k{number:04}").into(), value: "old".into() };
    raw.batch_put((0..3_000).map(pair).collect(), Default::default()).await.unwrap();
    site.json(&create);
    let mut log =
        site.spawn(&format!("backup log {location} --interval 100ms --raw-interval 100ms"));
    let plan = format!("restore {location} --dry-run --to-prefix x");
    let copied = async || {
        let pairs = raw_pairs(&site.client, "").await;
        let now = site.client.timestamp().await.unwrap();
        let is_later = |plan: &serde_json::Value| plan["raw_timestamp"].as_u64() > Some(now.0);
        (eventually(async || Some(site.json(&plan)).filter(is_later)).await, pairs)
    };
    let mut moments = vec![copied().await];
    raw.put("k0500", "new").await.unwrap();
    moments.push(copied().await);
    let [complete, changed] = [0, 1].map(|at| moments[at].0["size"].as_u64().unwrap());
    assert!(complete < changed && changed < complete * 5 / 4, "{complete}, {changed}");
    raw.delete_range(KeyRange::prefix("k2")).await.unwrap();
    moments.push(copied().await);
    site.json(&create);
    raw.put("k0500", "old").await.unwrap();
    moments.push(copied().await);
    log.kill().await.unwrap();

    for (plan, pairs) in moments {
        raw.delete_range(KeyRange::ALL).await.unwrap();
        site.json(&format!("restore {location} --at {}", timestamp_of(&plan)));
        assert!(raw_pairs(&site.client, "").await == pairs, "{plan}");
    }
}
