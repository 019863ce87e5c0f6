//! Users and their rights.

use futures_util::future::{join_all, select_all};
use kiva_proto::authpb::{Permission, permission};
use rustix::process::Signal;
use tonic::Code;

use super::client::*;
use super::members::Members;

/// Enables authentication. Returns clients of `root`, and of a user who may read the key `r`, write
/// `w`, and do both below `own/`.
pub(super) async fn enable(etcd: &Etcd) -> [Etcd; 2] {
    let mut auth = auth_client::AuthClient::new(etcd.channel.clone());
    for name in ["root", "user"].map(str::to_owned) {
        let user = AuthUserAddRequest {
            name: name.clone(),
            password: "secret".into(),
            ..Default::default()
        };
        auth.user_add(user).await.unwrap();
        auth.role_add(AuthRoleAddRequest { name: name.clone() }).await.unwrap();
        auth.user_grant_role(AuthUserGrantRoleRequest { user: name.clone(), role: name })
            .await
            .unwrap();
    }
    use permission::Type::{Read, Readwrite, Write};
    for (kind, keys) in [(Read, key("r")), (Write, key("w")), (Readwrite, prefix("own/"))] {
        let perm =
            Some(Permission { perm_type: kind.into(), key: keys.key, range_end: keys.range_end });
        let request = AuthRoleGrantPermissionRequest { name: "user".into(), perm };
        auth.role_grant_permission(request).await.unwrap();
    }
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    [log_in(etcd, "root").await, log_in(etcd, "user").await]
}

pub(super) async fn log_in(etcd: &Etcd, name: &str) -> Etcd {
    let request = AuthenticateRequest { name: name.into(), password: "secret".into() };
    let response = auth_client::AuthClient::new(etcd.channel.clone()).authenticate(request).await;
    Etcd { token: Some(response.unwrap().into_inner().token), ..etcd.clone() }
}

/// Covers ETCD-37.
#[tokio::test]
async fn no_request_reaches_beyond_the_rights() {
    let (_members, etcd) = Members::one("--bcrypt-cost 4").await;
    let [root, user] = enable(&etcd).await;
    let lease = root.grant(600).await;
    root.try_put(PutRequest { lease, ..pair("foreign", "") }).await.unwrap();
    user.txn(all_of([get(key("r")), put(pair("w", "")), delete(prefix("own/"))])).await;

    let denied = (Code::PermissionDenied, "etcdserver: permission denied".to_owned());
    let beyond = [
        put(pair("r", "")),
        get(key("w")),
        get(prefix("r")),
        get(RangeRequest { range_end: "\0".into(), ..key("own/") }),
        delete(prefix("own")),
        put(PutRequest { prev_kv: true, ..pair("w", "") }),
        put(PutRequest { lease, ..pair("own/1", "") }),
        nested(if_unchanged("foreign", 2, get(key("r")))),
    ];
    for operation in beyond {
        let unused = TxnRequest { failure: vec![operation.clone()], ..Default::default() };
        for txn in [all_of([operation]), all_of([nested(unused)])] {
            assert_eq!(error(user.try_txn(txn.clone()).await), denied, "{txn:?}");
        }
    }
    assert_eq!(error(user.revoke(lease).await), denied);
    let attached = user.request(LeaseTimeToLiveRequest { id: lease, keys: true });
    assert_eq!(error(user.leases().lease_time_to_live(attached).await), denied);
    assert_eq!(error(user.maintenance().snapshot(user.request(SnapshotRequest {})).await), denied);

    let mut watches = user.watch(watch(key("r"), 0)).await;
    for keys in [key("foreign"), prefix("r"), RangeRequest { range_end: "\0".into(), ..key("r") }] {
        watches.create(watch(keys, 1));
        assert!(watches.next().await.cancel_reason.ends_with(&denied.1));
    }
}

#[tokio::test]
async fn a_token_is_needed_and_ends_with_its_password() {
    let (_members, etcd) = Members::one("--bcrypt-cost 4").await;
    let [root, user] = enable(&etcd).await;
    assert_eq!(error(etcd.try_range(key("r")).await).1, "etcdserver: user name is empty");
    let invalid = (Code::Unauthenticated, "etcdserver: invalid auth token".to_owned());
    // The last bytes are the name of the user.
    let forged = user.token.as_ref().map(|it| it.replace("75736572", "726f6f74"));
    assert_eq!(error(Etcd { token: forged, ..etcd.clone() }.try_range(key("r")).await), invalid);
    user.range(key("r")).await;
    let change = AuthUserChangePasswordRequest {
        name: "user".into(),
        password: "new".into(),
        ..Default::default()
    };
    let mut auth = auth_client::AuthClient::new(etcd.channel.clone());
    auth.user_change_password(root.request(change)).await.unwrap();
    assert_eq!(error(user.try_range(key("r")).await), invalid);
}

#[tokio::test]
async fn a_burst_of_logins_succeeds() {
    let (_members, etcd) = Members::one("--bcrypt-cost 4").await;
    enable(&etcd).await;
    for user in join_all((0..200).map(|_| log_in(&etcd, "user"))).await {
        user.range(key("r")).await;
    }
}

#[tokio::test]
async fn lists_and_renewals_do_not_wait_for_password_checks() {
    let (_members, etcd) = Members::one("--bcrypt-cost 4").await;
    let [root, _] = enable(&etcd).await;
    root.fill(pair("k", [0; 1_000]), 100, 100).await;
    let lease = root.grant(600).await;
    // `$2a$20$` and zeros: a hash whose check takes a minute.
    let hashed_password = format!("JDJhJDIwJC4u{}", "Li4u".repeat(17));
    let slow = AuthUserAddRequest { name: "slow".into(), hashed_password, ..Default::default() };
    let auth = auth_client::AuthClient::new(etcd.channel.clone());
    auth.clone().user_add(root.request(slow)).await.unwrap();

    let wrong = AuthenticateRequest { name: "slow".into(), password: "wrong".into() };
    let log_in = |_| Box::pin(async { auth.clone().authenticate(wrong.clone()).await });
    // More than there are threads for lists.
    let burst = 5 * std::thread::available_parallelism().unwrap().get();
    let others = async {
        for _ in 0..5 {
            assert_eq!(root.range(prefix("k")).await.count, 100);
            assert_eq!(root.renew(lease).await.unwrap(), 600);
        }
    };
    tokio::select! {
        biased;
        (login, ..) = select_all((0..burst).map(log_in)) => panic!("a login was first: {login:?}"),
        () = others => {}
    }
}

#[tokio::test]
async fn failed_logins_and_changes_of_users_are_logged_without_secrets() {
    let (mut members, etcd) = Members::one("--bcrypt-cost 4").await;
    let [root, _] = enable(&etcd).await;
    let mut auth = auth_client::AuthClient::new(etcd.channel.clone());
    for name in ["user", "user", "secret"] {
        let login = AuthenticateRequest { name: name.into(), password: "secret2".into() };
        auth.authenticate(login).await.unwrap_err();
    }
    auth.user_delete(root.request(AuthUserDeleteRequest { name: "user".into() })).await.unwrap();

    let log = members.take(0).signal(Signal::TERM).stderr;
    for parts in [
        ["changed users", "add user root"],
        ["\"root\"", "delete user user"],
        ["\"user\"", "wrong password"],
        ["refused a login", "unknown user"],
    ] {
        let lines = log.lines().filter(|line| parts.iter().all(|it| line.contains(it)));
        assert_eq!(lines.count(), 1, "{parts:?}: {log}");
    }
    assert!(!log.contains("secret") && !log.contains("own/"), "{log}");
}
