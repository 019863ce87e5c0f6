//! Damage in the Raft logs of stores that have crashed.

use super::*;
use crate::cluster::TestDir;

const NEEDLES: [&str; 3] = ["the first needle", "the second needle", "the third needle"];

/// Playground that was killed while only its logs had the [`NEEDLES`].
struct CrashedSite {
    directory: TempDir,
    stores: usize,
    rows: String,
}

fn export(server: &Server) -> String {
    server.ctl(&["export", "--raw", "--format", "csv", "-"]).done()
}

impl CrashedSite {
    fn new(stores: usize) -> Self {
        let directory = TempDir::new().expect("makes a directory");
        let server = playground(&directory, &stores.to_string());
        replicated(&server, stores);
        // The regions have all their replicas for good.
        compact(&server, &[]);
        for (number, value) in NEEDLES.into_iter().enumerate() {
            server.ctl(&["raw", "put", &format!("r/{number}"), value]).done();
        }
        let site = Self { directory, stores, rows: export(&server) };
        for store in 0..stores {
            eventually(|| has_copied_directories(&site.segment(store), NEEDLES[2]).then_some(()));
        }
        server.kill();
        site
    }

    fn store(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("store-{number}"))
    }

    fn segment(&self, store: usize) -> PathBuf {
        self.store(store).join("log/0000000001.log")
    }

    /// Flips a bit in the log of a store, at an offset that is found from its bytes.
    fn flip(&self, store: usize, offset: impl FnOnce(&[u8]) -> usize) {
        flip(&self.segment(store), offset);
    }

    fn flip_entry(&self, store: usize, needle: &str) {
        self.flip(store, |bytes| position_of(bytes, needle).expect("is in the log"));
    }

    fn flip_record_header(&self, store: usize) {
        self.flip(store, |bytes| record_of(bytes, NEEDLES[1]) + 20);
    }

    fn start(&self) -> Server {
        playground(&self.directory, &self.stores.to_string())
    }

    /// Checks that the cluster has all rows, that its replicas agree, and that the damage goes.
    fn assert_heals(&self) -> Server {
        let server = self.start();
        assert_eq!(export(&server), self.rows);
        replicated(&server, self.stores);
        eventually(|| (server.ctl(&["region", "check"]).code == Some(0)).then_some(()));
        eventually(|| (!self.segment(0).exists()).then_some(()));
        server
    }
}

/// Returns true if a segment has the entry with a text, and the second copy of its directory.
pub(crate) fn has_copied_directories(segment: &Path, text: &str) -> bool {
    let bytes = fs::read(segment).expect("reads");
    if position_of(&bytes, text).is_none() {
        return false;
    }
    let record = record_of(&bytes, text);
    let size = u32::from_le_bytes(bytes[record + 8..][..4].try_into().expect("four bytes"));
    let directory = &bytes[record + 40..][..size as usize];
    bytes[bytes.len() - (64 << 10)..].windows(directory.len()).any(|it| it == directory)
}

/// Flips a bit in a segment, at an offset that is found from its bytes.
pub(crate) fn flip(segment: &Path, offset: impl FnOnce(&[u8]) -> usize) {
    let bytes = fs::read(segment).expect("reads");
    let at = offset(&bytes);
    let file = fs::File::options().write(true).open(segment).expect("opens");
    file.write_all_at(&[bytes[at] ^ 1], at as u64).expect("writes");
}

/// Returns the offset of the record with a text.
pub(crate) fn record_of(bytes: &[u8], text: &str) -> usize {
    let payload = position_of(bytes, text).expect("is in the log");
    bytes[..payload].windows(4).rposition(|it| it == b"\xC5rec").expect("has one")
}

/// Searches the records, which are few and at the start.
pub(crate) fn position_of(bytes: &[u8], text: &str) -> Option<usize> {
    bytes[..1 << 20].windows(text.len()).position(|it| it == text.as_bytes())
}

#[test]
fn another_damaged_entry_on_each_replica_needs_no_operator() {
    for stores in [2, 3] {
        let site = CrashedSite::new(stores);
        for (store, needle) in NEEDLES.into_iter().enumerate().take(stores) {
            site.flip_entry(store, needle);
        }
        site.assert_heals().wait_for_log("repaired the log from another replica");
    }
}

/// Each round flips a bit in all three logs. `KIVA_FULL_SIZE` makes that 200 places.
#[test]
fn stores_start_and_heal_with_a_flipped_bit_anywhere_in_their_logs() {
    let rounds = if std::env::var_os("KIVA_FULL_SIZE").is_some() { 67 } else { 1 };
    let mut seed = 7;
    for _ in 0..rounds {
        let site = CrashedSite::new(3);
        for store in 0..3 {
            site.flip(store, |bytes| {
                // Between the records and the copies of their directories are only zeros.
                let is_used = |sector: &usize| bytes[*sector..][..64] != [0; 64];
                let ends = [0..1 << 20, bytes.len() - (64 << 10)..bytes.len()];
                let used = Vec::from_iter(ends.into_iter().flatten().step_by(64).filter(is_used));
                let drawn = kiva_base::split_mix::next(&mut seed) as usize;
                let at = used[drawn / 64 % used.len()] + drawn % 64;
                println!("store {store}: byte {at}");
                at
            });
        }
        let server = site.start();
        assert_eq!(export(&server), site.rows);
        server.ctl(&["raw", "put", "r/later", "1"]).done();
        eventually(|| (server.ctl(&["region", "check"]).code == Some(0)).then_some(()));
        eventually(|| server.ctl(&["status"]).stdout.starts_with("Healthy").then_some(()));
    }
}

#[test]
fn the_plan_of_a_recovery_shows_the_entry_that_the_survivor_cannot_read() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let [a, b, c] = ["a", "b", "c"].map(|name| dir.store(name, &scheduler));
    replicated(&scheduler, 3);
    compact(&scheduler, &[]);
    for (number, value) in NEEDLES.into_iter().enumerate() {
        scheduler.ctl(&["raw", "put", &format!("r/{number}"), value]).done();
    }
    let stores = objects(&scheduler.ctl(&["store", "list", "--json"]).done());
    let lost = stores.iter().filter(|it| it["address"] != c.address.as_str());
    let lost = Vec::from_iter(lost.map(|it| it["id"].to_string())).join(",");
    let segment = Path::new(&dir.path("c")).join("log/0000000001.log");
    eventually(|| has_copied_directories(&segment, NEEDLES[2]).then_some(()));
    for store in [a, b, c] {
        store.kill();
    }
    flip(&segment, |bytes| position_of(bytes, NEEDLES[1]).unwrap());

    let _survivor = dir.store("c", &scheduler);
    let plan = scheduler.ctl(&["recover", "stores", "--lost", &lost, "--dry-run"]).done();
    assert!(plan.contains("its log cannot be read: that write and all later ones"), "{plan}");
    assert!(plan.contains("Writes of ANY AGE may be lost"), "{plan}");
}

#[test]
fn a_damaged_record_header_costs_nothing_even_without_other_replicas() {
    let site = CrashedSite::new(1);
    site.flip_record_header(0);
    assert!(salvage(&site.store(0), &["--dry-run"]).done().contains("all data is intact"));
    site.assert_heals();
}

#[test]
fn a_store_that_has_lost_both_copies_of_a_directory_starts_and_gets_new_replicas() {
    let site = CrashedSite::new(3);
    site.flip_record_header(0);
    site.flip(0, |bytes| bytes.len() - 30);
    site.flip_entry(0, NEEDLES[0]);
    let before = fs::read(site.segment(0)).unwrap();
    let report = salvage(&site.store(0), &["--yes"]).done();
    assert!(report.contains("lost records of unknown regions"), "{report}");
    assert!(fs::read(site.segment(0)).unwrap() == before, "the next start has to find them");
    site.assert_heals().wait_for_log("deleting an excluded replica");
}

#[cfg(target_os = "linux")]
#[test]
fn a_store_whose_log_ends_in_a_bad_sector_starts_after_a_salvage() {
    let site = CrashedSite::new(3);
    let store = site.store(0);
    let segment = site.segment(0).canonicalize().unwrap();
    let before = fs::read(&segment).unwrap();
    let end = before[..1 << 20].iter().rposition(|byte| *byte != 0).unwrap();
    let switch = site.directory.path().join("failing");
    fs::write(&switch, text(&segment)).unwrap();
    let preload = crate::process::preload("read_errors", site.directory.path());
    let script = format!("{preload}; export FAIL_READS_IF='{}' FAIL_READS_AT={end}", text(&switch));
    let run = |args: &[&str]| crate::process::kiva_after(&script, args);

    let free = ["playground", "--port", "0", "--store-port", "0", "--status-port", "0"];
    let start = run(&[&free[..], &["--data-dir", text(site.directory.path())]].concat());
    assert!(start.code != Some(0) && start.stderr.contains("data salvage"), "{start:?}");
    let command = ["ctl", "data", "salvage", "--data-dir", text(&store)];
    assert_eq!(run(&command).code, Some(1));
    assert!(fs::read(&segment).unwrap() == before, "the error may pass");

    let report = run(&[&command[..], &["--yes"]].concat()).done();
    assert!(report.contains("gave up the log records behind read errors"), "{report}");
    site.assert_heals().wait_for_log("deleting an excluded replica");
}

#[test]
fn the_plan_for_a_new_scheduler_warns_of_a_damaged_log() {
    let site = CrashedSite::new(1);
    let from = site.store(0);
    let new = site.directory.path().join("new");
    let command = ["ctl", "recover", "scheduler", "--dry-run"];
    let folders = ["--from-store", text(&from), "--data-dir", text(&new)];
    let warns = || kiva(&[command, folders].concat()).done().contains("ITS LOG IS DAMAGED");
    assert!(!warns());
    site.flip_entry(0, NEEDLES[1]);
    assert!(warns());
}

#[test]
fn the_only_replica_gives_up_just_the_entry_that_it_cannot_read() {
    let site = CrashedSite::new(1);
    site.flip_entry(0, NEEDLES[1]);
    let refused = salvage(&site.store(0), &[]);
    assert!(refused.code == Some(1) && refused.stdout.contains("no good copy"), "{refused:?}");
    let report = salvage(&site.store(0), &["--yes"]).done();
    assert!(
        report.contains("gave up 1 log entry") && report.contains("region salvage"),
        "{report}"
    );
    let rest = site.rows.replace(&format!("r/1,{}\n", NEEDLES[1]), "");
    CrashedSite { rows: rest, ..site }.assert_heals();
}
