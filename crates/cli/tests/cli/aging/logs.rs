//! Damage in the Raft logs of stores that have crashed.

use super::*;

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
            eventually(|| site.has_copied_directories(store).then_some(()));
        }
        server.kill();
        site
    }

    /// Returns true if a store has all entries, and the second copy of their directories.
    fn has_copied_directories(&self, store: usize) -> bool {
        let bytes = fs::read(self.segment(store)).expect("reads");
        let Some(last) = position_of(&bytes, NEEDLES[2]) else { return false };
        // The end of a directory precedes the payload, whose first bytes are a command's.
        let record = bytes[..last].windows(4).rposition(|it| it == b"\xC5rec").expect("has one");
        let size = u32::from_le_bytes(bytes[record + 8..][..4].try_into().expect("four bytes"));
        let directory = &bytes[record + 40..][..size as usize];
        bytes[bytes.len() - (64 << 10)..].windows(directory.len()).any(|it| it == directory)
    }

    fn store(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("store-{number}"))
    }

    fn segment(&self, store: usize) -> PathBuf {
        self.store(store).join("log/0000000001.log")
    }

    /// Flips a bit in the log of a store, at an offset that is found from its bytes.
    fn flip(&self, store: usize, offset: impl FnOnce(&[u8]) -> usize) {
        let bytes = fs::read(self.segment(store)).expect("reads");
        let at = offset(&bytes);
        let file = fs::File::options().write(true).open(self.segment(store)).expect("opens");
        file.write_all_at(&[bytes[at] ^ 1], at as u64).expect("writes");
    }

    fn flip_entry(&self, store: usize, needle: &str) {
        self.flip(store, |bytes| position_of(bytes, needle).expect("is in the log"));
    }

    fn flip_record_header(&self, store: usize) {
        self.flip(store, |bytes| {
            let payload = position_of(bytes, NEEDLES[1]).expect("is in the log");
            bytes[..payload].windows(4).rposition(|it| it == b"\xC5rec").expect("has one") + 20
        });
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

/// Searches the records, which are few and at the start.
fn position_of(bytes: &[u8], text: &str) -> Option<usize> {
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
