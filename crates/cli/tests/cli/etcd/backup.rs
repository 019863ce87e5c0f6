//! etcd's keys and users in a backup of the whole cluster.

use super::client::*;
use crate::process::Server;

#[tokio::test]
async fn keys_and_users_are_restored_and_stay_protected() {
    let [source, target] = [0; 2].map(|_| Server::playground(&["--stores", "1"]));
    let old = Etcd::connect(&source.address).await;
    let new = Etcd::connect(&target.address).await;
    for name in ["a/1", "a/2", "a/3", "a/own"] {
        old.put(name, vec![7; 700_000]).await;
    }
    let lease = old.grant(600).await;
    old.try_put(PutRequest { lease, ..pair("a/leased", "") }).await.unwrap();
    old.put("resource_group/settings/shop", "quota").await;
    let auth = |it: &Etcd| auth_client::AuthClient::new(it.channel.clone());
    let root =
        AuthUserAddRequest { name: "root".into(), password: "word".into(), ..Default::default() };
    auth(&old).user_add(root).await.unwrap();
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth(&old).user_grant_role(grant).await.unwrap();
    let folders = [0; 2].map(|_| tempfile::tempdir().unwrap());
    let [first, second] = folders.each_ref().map(|it| it.path().to_str().unwrap());
    source.ctl(&["backup", "create", first]).done();

    new.put("a/own", "kept").await;
    target.ctl(&["restore", first]).done();
    let restored = new.range(prefix("a/")).await.kvs;
    assert_eq!(
        Vec::from_iter(restored.iter().map(|it| it.value.len())),
        [700_000, 700_000, 700_000, 4]
    );
    assert_eq!(new.range(key("resource_group/settings/shop")).await.kvs[0].value, "quota");

    // Neither a client's key nor authentication gets in the way of the tool's own records.
    new.put("/kiva/restore/state", "forged").await;
    auth(&new).auth_enable(AuthEnableRequest {}).await.unwrap();
    let created = target.ctl(&["backup", "create", second]);
    assert!(created.code == Some(0) && created.stderr.contains("are left out"), "{created:?}");
    assert!(target.ctl(&["status", "--json"]).stdout.contains(second));
    assert!(target.ctl(&["restore", second, "--json"]).done().contains(r#""metadata_records":0"#));
}
