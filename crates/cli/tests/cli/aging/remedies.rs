//! The manual's remedies for keys without a good copy, raw and transactional.

use super::*;

/// Number of the value that is lost.
const LOST: usize = 20;
/// Kinds of keys, each with its prefix.
const MODES: [(&str, &str); 2] = [("raw", "r/"), ("txn", "t/")];

/// Stopped playground of which every replica has lost one value of each kind.
struct DamagedSite {
    directory: TempDir,
    stores: usize,
    /// Exports from before the damage.
    rows: [String; 2],
    files: Vec<PathBuf>,
}

fn export(server: &Server, mode: &str) -> String {
    server.ctl(&["export", &format!("--{mode}"), "--format", "csv", "-"]).done()
}

impl DamagedSite {
    fn new(stores: usize) -> Self {
        let directory = TempDir::new().expect("makes a directory");
        let server = playground(&directory, &stores.to_string());
        replicated(&server, stores);
        let rows = MODES.map(|(mode, prefix)| {
            let rows = import(&server, &directory, &format!("--{mode}"), prefix);
            // Waits for the followers, so that each store has all values in one file.
            eventually(|| (server.ctl(&["region", "check"]).code == Some(0)).then_some(()));
            compact(&server, &[]);
            rows
        });
        let mut site = Self { directory, stores, rows, files: Vec::new() };
        server.ctl(&["backup", "create", text(&site.path("before"))]).done();
        server.signal(Signal::TERM);
        for store in site.store_directories() {
            site.files.extend(files_by_size(&store).into_iter().take(2));
        }
        for file in &site.files {
            flip_bit(file, LOST);
        }
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn store_directories(&self) -> Vec<PathBuf> {
        (0..self.stores).map(|number| self.path(&format!("store-{number}"))).collect()
    }

    fn start(&self) -> Server {
        scrubbing_playground(&self.directory, &self.stores.to_string())
    }

    /// Starts the cluster, and waits until it knows that just the two values have no good copy.
    fn start_damaged(&self) -> Server {
        let server = self.start();
        eventually(|| {
            let listed = server.ctl(&["region", "salvage", "--dry-run"]).stdout;
            (listed.matches("no good copy").count() == 2).then_some(())
        });
        for (mode, prefix) in MODES {
            let get =
                |number, timeout| server.ctl(&[timeout, mode, "get", &format!("{prefix}{number}")]);
            eventually(|| {
                get(LOST, "--timeout=1").stderr.contains("no replica has a good copy").then_some(())
            });
            assert!(get(LOST + 1, "--timeout=20").done().trim() == value(LOST + 1));
        }
        assert!(self.files.iter().all(|file| file.exists()), "only an operator gives them up");
        server
    }

    fn restore_lost_keys(&self, server: &Server) {
        for (mode, prefix) in MODES {
            assert_eq!(
                export(server, mode).lines().count(),
                KEYS,
                "the head, and all keys but one"
            );
            let key = format!("{prefix}{LOST}");
            server
                .ctl(&["restore", text(&self.path("before")), "--prefix", &key, "--no-metadata"])
                .done();
        }
    }

    /// Checks a restart, full exports, and a backup that restores.
    fn assert_whole(&self, server: Server) {
        server.signal(Signal::TERM);
        let server = self.start();
        let backup = self.path("after");
        server.ctl(&["backup", "create", text(&backup)]).done();
        let restored = Server::playground(&["--stores", "1"]);
        restored.ctl(&["restore", text(&backup), "--no-metadata"]).done();
        for server in [&server, &restored] {
            assert!(MODES.map(|(mode, _)| export(server, mode)) == self.rows);
        }
    }
}

#[test]
fn lost_values_can_be_written_again() {
    for stores in [1, 3] {
        let site = DamagedSite::new(stores);
        let server = site.start_damaged();
        for (mode, prefix) in MODES {
            server.ctl(&[mode, "put", &format!("{prefix}{LOST}"), &value(LOST)]).done();
        }
        assert!(MODES.map(|(mode, _)| export(&server, mode)) == site.rows);
        site.assert_whole(server);
    }
}

#[test]
fn a_running_region_gives_lost_keys_up_on_all_replicas() {
    for stores in [1, 3] {
        let site = DamagedSite::new(stores);
        // The likely mistake: a stopped store cannot know what the others have.
        for store in site.store_directories().iter().filter(|_| stores > 1) {
            let report = salvage(store, &["--yes"]).done();
            assert!(report.contains("gave up 0 ranges, and marked 2 ranges"), "{report}");
        }
        let server = site.start_damaged();
        let refused = server.ctl(&["region", "salvage"]);
        assert!(refused.code == Some(1) && refused.stderr.contains("--yes"), "{refused:?}");
        let report = server.ctl(&["region", "salvage", "--yes"]).done();
        assert!(report.contains("gave up 2 ranges and 1 transactional value"), "{report}");
        eventually(|| site.files.iter().all(|file| !file.exists()).then_some(()));
        server.ctl(&["region", "check"]).done();
        site.restore_lost_keys(&server);
        site.assert_whole(server);
    }
}

#[test]
fn a_stopped_store_gives_up_the_keys_of_its_only_replica() {
    let site = DamagedSite::new(1);
    let report = salvage(&site.path("store-0"), &["--yes"]).done();
    assert!(report.contains("gave up 2 ranges and 1 transactional value"), "{report}");
    let server = site.start();
    site.restore_lost_keys(&server);
    site.assert_whole(server);
}

#[test]
fn a_store_with_missing_files_starts_after_a_salvage_and_fetches_their_keys() {
    let site = DamagedSite::new(3);
    // Only the last store is whole.
    for file in &site.files[4..] {
        flip_bit(file, LOST);
    }
    for file in &site.files[..2] {
        fs::remove_file(file).unwrap();
    }
    let report = salvage(&site.path("store-0"), &[]).done();
    assert!(report.contains("gave up 0 ranges"), "{report}");
    let server = site.start();
    eventually(|| (server.ctl(&["region", "check"]).code == Some(0)).then_some(()));
    site.assert_whole(server);
}

#[test]
fn keys_whose_last_copy_is_gone_with_its_store_are_given_up_by_force() {
    let site = DamagedSite { stores: 2, ..DamagedSite::new(3) };
    fs::remove_dir_all(site.path("store-2")).unwrap();
    let server = site.start();
    eventually(|| {
        let listed = server.ctl(&["region", "salvage", "--dry-run"]).stdout;
        (listed.matches("ask other replicas").count() == 2).then_some(())
    });
    eventually(|| {
        server.ctl(&["region", "salvage", "--yes"]).stderr.contains("--force").then_some(())
    });
    eventually(|| {
        for region in objects(&server.ctl(&["region", "list", "--json"]).done()) {
            server.ctl(&["region", "salvage", &region["id"].to_string(), "--yes", "--force"]);
        }
        site.files[..4].iter().all(|file| !file.exists()).then_some(())
    });
    site.restore_lost_keys(&server);
    site.assert_whole(server);
}
