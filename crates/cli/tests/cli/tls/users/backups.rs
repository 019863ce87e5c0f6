//! Users in backups and restores.

use rustix::process::Signal;

use super::super::http;
use super::WithUsers;
use crate::process::Server;

#[test]
fn a_restore_enforces_the_users_again_or_refuses() {
    let mut it = WithUsers::start(&["--stores", "1"], "");
    let folder = tempfile::tempdir().unwrap();
    let location = folder.path().display();
    it.ctl("root", &format!("backup create {location}")).done();
    it.cluster = it.dir.playground(&["--stores", "1"], "");
    it.refused("bob", &format!("restore {location}"), "NOT ENFORCED, because they would lock");
    it.ctl("root", "user add root").done();
    it.refused("root", &format!("restore {location}"), "NOT ENFORCED, because the cluster has");
    it.ctl("root", "user remove root").done();
    it.ctl("ann", "txn scan").done();
    it.ctl("root", &format!("restore {location}")).done();
    it.ctl("ann", "txn scan --prefix inv/").done();
    it.refused("ann", "txn scan", "may not read all");

    let log = it.cluster.signal(Signal::TERM).stderr;
    let parts = [" audit: ", "name=\"root\"", "is_enabled: true, administrators: [\\\"root\\\"]"];
    assert!(log.lines().any(|line| parts.iter().all(|it| line.contains(it))), "{log}");
}

#[test]
fn a_restore_by_a_node_enforces_the_users_and_one_without_tls_warns() {
    let mut it = WithUsers::start(&["--stores", "1"], "");
    let folder = tempfile::tempdir().unwrap();
    let location = folder.path().to_str().unwrap();
    it.ctl("root", &format!("backup create {location}")).done();
    it.cluster = it.dir.playground(&["--stores", "1"], "");
    it.ctl("node", &format!("restore {location}")).done();
    it.refused("bob", "txn scan", "unknown user");

    let plain = Server::playground(&["--stores", "1"]);
    let plan = plain.ctl(&["restore", location, "--dry-run"]).done();
    assert!(plan.contains("NOT ENFORCED without TLS"), "{plan}");
    let plain = plain.ctl(&["restore", location]);
    assert!(plain.code == Some(0) && plain.stderr.contains("NOT ENFORCED"), "{plain:?}");
}

#[tokio::test]
async fn the_users_are_in_force_before_the_first_key_is_restored() {
    let mut it = WithUsers::start(&["--stores", "1"], "");
    let root = it.dir.dialer("root");
    for (path, body) in [
        ("user/add", r#"{"name": "root", "options": {"no_password": true}}"#),
        ("user/grant", r#"{"user": "root", "role": "root"}"#),
        ("enable", "{}"),
    ] {
        let answer = http(&root, &it.cluster.address, &format!("POST /v3/auth/{path}"), body).await;
        assert_eq!(answer.0, 200, "{answer:?}");
    }
    let folder = tempfile::tempdir().unwrap();
    let location = folder.path().display();
    let mut seed = 1;
    let value = (0..1_000).map(|_| kiva_base::split_mix::next(&mut seed).to_string());
    it.ctl("root", &format!("txn put secret/1 {}", String::from_iter(value))).done();
    it.ctl("root", &format!("backup create {location}")).done();
    // The restore fails at its only file of keys.
    let backup = std::fs::read_dir(folder.path()).unwrap().map(|it| it.unwrap().path());
    let files = backup.filter_map(|it| std::fs::read_dir(it).ok()).flatten();
    let largest = files.map(Result::unwrap).max_by_key(|it| it.metadata().unwrap().len());
    std::fs::remove_file(largest.unwrap().path()).unwrap();

    it.cluster = it.dir.playground(&["--stores", "1"], "");
    assert_ne!(it.ctl("root", &format!("restore {location}")).code, Some(0));
    it.refused("bob", "txn scan", "unknown user");
    let (_, of_etcd) = http(&root, &it.cluster.address, "POST /v3/auth/status", "{}").await;
    assert!(of_etcd.contains("\"enabled\":true"), "{of_etcd}");
}

#[test]
fn a_grant_stays_with_the_name_of_its_keyspace() {
    let flags = ["--stores", "1", "--api-version", "2"];
    let mut it = WithUsers::start(&flags, "--api-version 2");
    let folder = tempfile::tempdir().unwrap();
    let location = folder.path().display();
    let v2 = |command: &str| format!("{command} --api-version 2");
    for command in [
        "keyspace add shop",
        "keyspace add billing",
        "role grant billing readwrite --prefix own/ --keyspace shop",
        "txn put own/1 sold --keyspace shop",
        "txn put own/1 owed --keyspace billing",
        &format!("backup create {location}"),
    ] {
        it.ctl("root", &v2(command)).done();
    }
    it.cluster = it.dir.playground(&flags, "");
    it.ctl("root", &v2("keyspace add billing")).done();
    it.ctl("root", &v2(&format!("restore {location}"))).done();
    assert_eq!(it.ctl("ann", &v2("txn get own/1 --keyspace shop")).done().trim_end(), "sold");
    it.refused("ann", &v2("txn get own/1 --keyspace billing"), "may not read");
    it.ctl("ann", &v2("txn put inv/1 a")).done();
}

#[tokio::test]
async fn only_administrators_see_where_the_backups_are() {
    let it = WithUsers::start(&["--stores", "1"], "");
    let folder = tempfile::tempdir().unwrap();
    let location = folder.path().to_str().unwrap();
    it.ctl("root", &format!("backup create {location}")).done();
    for route in ["GET /", "GET /kiva/v1/status", "GET /kiva/v1/events"] {
        for user in ["root", "ann"] {
            let (_, text) = http(&it.dir.dialer(user), &it.cluster.address, route, "").await;
            assert_eq!(text.contains(location), user == "root", "{route} for {user}: {text}");
        }
    }
}

#[tokio::test]
async fn an_administrator_can_end_a_lock_that_would_outlive_its_user() {
    let it = WithUsers::start(&["--stores", "1"], "");
    let api = it.api("ann").await;
    let start_version = api.begin().await.as_str().unwrap().parse().unwrap();
    assert!(it.try_lock("inv/1", start_version).await);
    it.ctl("root", "user remove ann").done();

    let folder = tempfile::tempdir().unwrap();
    let create = format!("backup create {} --timeout 1", folder.path().display());
    let flags = it.dir.flags("root");
    let mut args = vec!["ctl", "--schedulers", &it.cluster.address];
    args.extend(flags.iter().map(String::as_str).chain(create.split(' ')));
    let backup = Server::start_until_log(&args, "keeps the key \"inv/1\" locked");
    assert!(backup.log().contains(&format!("`kiva ctl txn settle {start_version} KEY`")));
    it.ctl("root", &format!("txn settle {start_version} inv/1")).done();
    assert!(backup.wait().status.success());
}
