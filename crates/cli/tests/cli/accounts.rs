//! Pessimistic transactions under contention: transfers between a few accounts.

use futures_util::future::{join, join_all};
use kiva_client::{Client, CommitError, Key, Options, Transaction};
use serde_json::Value;

use crate::cluster::replicated;
use crate::process::Server;

const ACCOUNTS: [&str; 4] = ["ann", "bob", "cid", "dot"];
const CLIENTS: usize = 12;
const TRANSFERS: usize = 5;

async fn balance(txn: &mut Transaction, account: &'static str) -> Result<u64, CommitError> {
    let found = txn.get_for_update(account).await?.expect("every account has a balance");
    Ok(u64::from_le_bytes(found[..].try_into().expect("eight bytes")))
}

/// Transfers 1 in one transaction, without a check of the balances.
async fn transfer(
    client: &Client,
    from: &'static str,
    to: &'static str,
) -> Result<(), CommitError> {
    let mut txn = client.begin().await.expect("the scheduler answers");
    let from_balance = balance(&mut txn, from).await?;
    let to_balance = balance(&mut txn, to).await?;
    txn.put(from, from_balance.wrapping_sub(1).to_le_bytes().to_vec());
    txn.put(to, (to_balance.wrapping_add(1)).to_le_bytes().to_vec());
    txn.commit().await.map(|_| ())
}

/// Half of the clients lock the accounts in the opposite order, which causes deadlocks. A
/// deadlocked transaction releases its locks and restarts; there are no other errors.
#[tokio::test]
async fn pessimistic_transfers_wait_for_each_other_and_lose_nothing() {
    let server = Server::playground(&[]);
    let client = Client::connect([&server.address], Options::default()).await.expect("ready");
    let mut open = client.begin().await.expect("ready");
    for account in ACCOUNTS {
        open.put(account, 1_000_u64.to_le_bytes().to_vec());
    }
    open.commit().await.expect("no concurrent transaction");

    let clients = (0..CLIENTS).map(async |number| {
        let mut deadlocks = 0;
        for turn in 0..TRANSFERS {
            let one = ACCOUNTS[turn % 4];
            let other = ACCOUNTS[(turn + 1) % 4];
            let (from, to) = if number % 2 == 0 { (one, other) } else { (other, one) };
            while let Err(error) = transfer(&client, from, to).await {
                assert!(matches!(error, CommitError::Deadlock(_)), "{error}");
                deadlocks += 1;
            }
        }
        deadlocks
    });
    let deadlocks: usize = join_all(clients).await.into_iter().sum();
    assert!(deadlocks > 0, "they have been in each other's way");
    let mut total = 0;
    let mut audit = client.begin().await.expect("ready");
    for account in ACCOUNTS {
        total += balance(&mut audit, account).await.expect("no concurrent transaction");
    }
    assert_eq!(total, 4_000);
}

/// Returns the region of a key.
pub(crate) fn region_of(server: &Server, key: &str) -> Value {
    let found = server.ctl(&["region", "find", key, "--json"]).done();
    serde_json::from_str(&found).expect("one object")
}

/// Returns the store of its leader.
fn leader_of(server: &Server, key: &str) -> String {
    region_of(server, key)["leader"]["store"].to_string()
}

/// The wait-for cycle spans two stores, so neither of them sees all of it.
#[tokio::test]
async fn a_deadlock_over_two_stores_is_detected() {
    let server = Server::playground(&[]);
    server.ctl(&["region", "split", "m"]).done();
    while leader_of(&server, "a") == leader_of(&server, "z") {
        server.ctl(&["region", "scatter"]).done();
    }
    let client = Client::connect([&server.address], Options::default()).await.expect("ready");
    let mut older = client.begin().await.expect("ready");
    let mut younger = client.begin().await.expect("ready");
    older.get_for_update("a").await.expect("not locked");
    younger.get_for_update("z").await.expect("not locked");
    let aborted = async {
        let refused = younger.get_for_update("a").await;
        drop(younger);
        refused
    };
    let (waited, refused) = join(older.get_for_update("z"), aborted).await;
    let Err(CommitError::Deadlock(deadlock)) = refused else { panic!("{refused:?}") };
    let wanted: Vec<_> = deadlock.chain.iter().map(|wait| wait.key.clone()).collect();
    assert_eq!(wanted, [Key::from("z"), Key::from("a")], "the cycle of lock waits");
    assert_eq!(waited, Ok(None));
}

/// The lock is only in the leader's memory, until its region splits, changes its leader or is
/// merged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_waits_survive_split_leader_transfer_and_merge() {
    let server = Server::playground(&[]);
    replicated(&server, 3);
    let client = Client::connect([&server.address], Options::default()).await.expect("ready");
    let split = || drop(server.ctl(&["region", "split", "c"]).done());
    let transfer_leader = || {
        let region = region_of(&server, "key");
        let leader = &region["leader"]["store"];
        let peers = region["peers"].as_array().expect("three peers");
        let other = peers.iter().find(|peer| peer["store"] != *leader).expect("two do not lead");
        let [region, store] = [&region["id"], &other["store"]].map(Value::to_string);
        loop {
            let result = server.ctl(&["region", "transfer-leader", &region, &store]);
            // A peer may still be behind right after a split.
            if !result.stderr.contains("cannot lead now") {
                return drop(result.done());
            }
        }
    };
    let merge = || {
        let [from, into] = ["key", "a"].map(|key| region_of(&server, key)["id"].to_string());
        server.ctl(&["region", "merge", &from, &into]).done();
    };
    for (change, value) in [(&split as &dyn Fn(), "1"), (&transfer_leader, "2"), (&merge, "3")] {
        let mut txn = client.begin().await.expect("ready");
        txn.get_for_update("key").await.expect("not locked");
        let mut other = client.begin().await.expect("ready");
        let changes = async {
            tokio::task::block_in_place(change);
            txn.put("key", value);
            txn.commit().await.expect("the key is locked");
        };
        let (found, ()) = join(other.get_for_update("key"), changes).await;
        assert_eq!(found, Ok(Some(value.into())), "the waiter reads the committed value");
    }
}
