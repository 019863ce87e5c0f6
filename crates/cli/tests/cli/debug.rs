//! Events, and debug bundles.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;

use flate2::read::GzDecoder;
use rustix::process::Signal;

use crate::cluster::objects;
use crate::monitoring::eventually;
use crate::permits::ThreeZones;
use crate::process::kiva_after;

/// Writes a bundle, and returns its files by their paths.
fn bundle(cluster: &ThreeZones, name: &str) -> BTreeMap<String, String> {
    let path = cluster.dir.path(name);
    cluster.ctl(&format!("debug bundle {path}")).done();
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(path).expect("it is there")));
    let files = archive.entries().expect("an archive").map(|entry| {
        let mut entry = entry.expect("an entry");
        let mut text = String::new();
        entry.read_to_string(&mut text).expect("a text");
        (entry.path().expect("a path").display().to_string().replace("kiva-debug/", ""), text)
    });
    files.collect()
}

#[test]
fn events_and_bundles_tell_what_has_happened_without_keys_also_without_a_majority() {
    let mut cluster = ThreeZones::start();
    cluster.ctl("txn put planted-key planted-value").done();
    cluster.ctl("region split planted-key --mode txn").done();
    cluster.ctl("rule put pinned --from planted-a --to planted-b --count 3").done();
    cluster.ctl("config set merges-max 3").done();
    cluster.ctl(&format!("backup create {}", cluster.dir.path("backups"))).done();
    // The status names the bounds of busy regions.
    eventually(|| {
        cluster.ctl("txn get planted-key").done();
        cluster.ctl("status --json").stdout.contains("planted-key").then_some(())
    });
    cluster.stop(5, Signal::KILL);
    let kinds = |cluster: &ThreeZones| {
        let events = objects(&cluster.ctl("events --json --limit 1000").done());
        Vec::from_iter(events.iter().map(|it| it["kind"].as_str().unwrap().to_owned()))
    };
    eventually(|| kinds(&cluster).ends_with(&["node_lost".into()]).then_some(()));
    for kind in ["node_added", "replicas_repaired", "setting_changed", "backup"] {
        assert!(kinds(&cluster).iter().any(|it| it == kind), "{kind}");
    }
    let with_majority = bundle(&cluster, "first.tar.gz");
    assert!(with_majority["status.json"].contains("hot_regions"));

    cluster.stop(0, Signal::KILL);
    cluster.stop(1, Signal::KILL);
    let variable = format!("export KIVA_SCHEDULERS={}", cluster.schedulers);
    let events = eventually(|| {
        Some(kiva_after(&variable, &["ctl", "events"])).filter(|it| it.stderr.contains("no leader"))
    });
    assert!(events.stdout.contains("merges-max was changed from"), "{events:?}");
    let without = bundle(&cluster, "second.tar.gz");
    assert_eq!(without["missing.txt"].lines().count(), 3, "{}", without["missing.txt"]);
    let named = |name| without.iter().filter(move |(path, _)| path.ends_with(name));
    for name in ["/log.txt", "/metrics.txt", "/readyz.txt", "/settings.txt"] {
        assert_eq!(named(name).filter(|(_, text)| !text.is_empty()).count(), 3, "{name}");
    }
    assert!(named("/events.json").any(|(_, text)| text.contains("node_lost")));
    for (path, text) in with_majority.iter().chain(&without) {
        let is_hex = text.to_lowercase().contains("706c616e746564");
        assert!(!text.contains("planted") && !is_hex, "{path}");
    }
}
