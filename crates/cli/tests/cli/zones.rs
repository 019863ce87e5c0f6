//! Preferred zones, and the settings for distant stores.

use serde_json::Value;

use crate::cluster::{TestDir, objects, replicated};
use crate::monitoring::{eventually, scrape};
use crate::process::{Server, kiva};

/// Returns the zone of the first region's leader, and the name of the scheduler's.
fn leaders(server: &Server) -> Option<(Value, Value)> {
    let status: Value = serde_json::from_str(&server.ctl(&["status", "--json"]).stdout).ok()?;
    let member = status["members"].as_array()?.iter().find(|it| it["state"] == "leader")?;
    let region = objects(&server.ctl(&["region", "list", "--json"]).stdout).pop()?;
    let stores = objects(&server.ctl(&["store", "list", "--json"]).stdout);
    let store = stores.iter().find(|store| store["id"] == region["leader"]["store"])?;
    Some((store["labels"]["zone"].clone(), member["name"].clone()))
}

#[test]
fn all_leaders_follow_the_preferred_zone() {
    let server = Server::playground(&["--zones", "3", "--latency", "30ms"]);
    replicated(&server, 3);
    let set = |name, value| server.ctl(&["config", "set", name, value]);
    set("election-timeout-ms", "1000").done();
    set("snapshot-bytes-per-second", "8000000").done();
    set("isolation-level", "zone").done();
    for (zones, zone, member) in [("c,b", "c", 2), ("b", "b", 1)] {
        let address = server.address.split(',').nth(member).unwrap();
        let member = &*format!("scheduler-{member}");
        set("leader-zones", zones).done();
        eventually(|| leaders(&server).filter(|found| *found == (zone.into(), member.into())));
        eventually(|| (scrape(address)["kiva_etcd_is_leader"] > 0.0).then_some(()));
        server.ctl(&["txn", "put", zone, &"x".repeat(1_000)]).done();
    }

    let rule = server.ctl(&["rule", "put", "far", "--count=1", "--role=learner", "--on=zone=d"]);
    assert!(rule.stderr.contains("the rule `far` cannot be met"), "{rule:?}");

    let directory = TestDir::new();
    let backup = |zone| server.ctl(&["backup", "create", &directory.path("b"), "--zone", zone]);
    assert!(backup("a").done().contains("2 records"));
    for (refused, words) in [
        (backup("d"), "no store has the label zone=d"),
        (set("leader-zones", "a,east"), "which are `a,b,c`"),
        (set("isolation-level", "rack"), "one of the `location-labels`"),
        (set("location-labels", "host"), "one of the `location-labels`"),
        (set("snapshot-bytes-per-second", "100"), "a number from 1048576"),
    ] {
        assert!(refused.code != Some(0) && refused.stderr.contains(words), "{refused:?}");
    }
}

#[test]
fn fake_stores_leave_the_scheduler_at_rest() {
    let directory = TestDir::new();
    let scheduler = directory.scheduler_with("one", &["--location-labels", "zone,host"]);
    let flags = "fake-stores --stores-per-zone 2 --leaders 50 --warmup 1 --seconds 1 --schedulers";
    let args = Vec::from_iter(flags.split(' ').chain([scheduler.address.as_str()]));
    assert_eq!(objects(&kiva(&args).done())[1]["instructions"], 0);
    let regions = scheduler.ctl(&["region", "list", "--json", "--limit", "1000"]).done();
    assert_eq!(objects(&regions).len(), 300);
    assert!(kiva(&args).stderr.contains("start a new one"));
}
