//! Rules of the member list. `compat/etcd` compares them with those of etcd.

use super::client::*;
use super::members::Members;

#[tokio::test]
async fn stored_urls_stay_and_need_not_be_reachable_from_their_member() {
    let (mut members, etcd) = Members::one("").await;
    let list = async |etcd: &Etcd| {
        let listed = etcd.cluster().member_list(MemberListRequest { linearizable: true }).await;
        Vec::from_iter(listed.unwrap().into_inner().members.into_iter().map(|it| it.peer_ur_ls))
    };
    let [own, first, second] = [0, 7, 8].map(|at| format!("http://{}", members.peer_address(at)));
    members.kill(0);
    let original = members.command(0).clone();
    *members.command(0) = original.replace(&format!("{own} --initial-cluster m0={own}"), &first);
    members.restart();
    eventually(async || etcd.try_range(key("any")).await.ok()).await;
    assert_eq!(list(&etcd).await, [[own]]);

    let update = MemberUpdateRequest { id: 1, peer_ur_ls: vec![second, first] };
    etcd.cluster().member_update(update.clone()).await.unwrap();
    members.kill(0);
    *members.command(0) = original.replace("--name m0", "--name renamed");
    members.restart();
    assert_eq!(list(&members.client(0).await).await, [update.peer_ur_ls]);
}
