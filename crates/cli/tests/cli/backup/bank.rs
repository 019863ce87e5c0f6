//! Backups, a log and restores of many moments, while clients move money between accounts.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kiva_client::{Client, Timestamp};
use tokio::task::JoinSet;

use super::{Pairs, Site, commit, folder, timestamp_of, txn_pairs};
use crate::etcd::eventually;

const ACCOUNTS: u64 = 20;
const TOTAL: u64 = 1_000;

fn balance(value: &Bytes) -> u64 {
    String::from_utf8_lossy(value).parse().expect("a number")
}

/// Moves up to 300 from one account to another. An account without money is deleted.
async fn transfer(client: &Client, turn: u64) -> Result<(), Box<dyn Error>> {
    let from = turn * 7 % ACCOUNTS;
    let to = (from + 1 + turn % (ACCOUNTS - 1)) % ACCOUNTS;
    let [from, to] = [from, to].map(|account| format!("bank/{account:02}"));
    let mut txn = client.begin().await?;
    let Some(has) = txn.get(from.clone()).await?.as_ref().map(balance) else { return Ok(()) };
    let amount = has.min(300);
    let had = txn.get(to.clone()).await?.as_ref().map_or(0, balance);
    txn.put(to, (had + amount).to_string());
    match has - amount {
        0 => txn.delete(from),
        left => txn.put(from, left.to_string()),
    }
    txn.commit().await?;
    Ok(())
}

/// Adds the accounts at three moments, each of which differs from the one before.
async fn observe(site: &Site, moments: &mut Vec<(Timestamp, Pairs)>) {
    for _ in 0..3 {
        let moment = eventually(async || {
            let now = txn_pairs(&site.client, "bank/").await;
            moments.last().is_none_or(|last| last.1 != now.1).then_some(now)
        });
        let moment = moment.await;
        moments.push(moment);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_moment_of_a_bank_is_restored_also_after_a_crash_of_the_log() {
    let source = Site::start("3", "1").await;
    let target = Site::start("1", "1").await;
    let (_folder, url) = folder();
    source.ctl("region split --mode txn bank/07 bank/14").done();
    commit(&source.client, "bank/00", TOTAL.to_string()).await;
    let mut load = JoinSet::new();
    let is_stopped = Arc::new(AtomicBool::new(false));
    for first in [0, 1_000_003] {
        let client = source.client.clone();
        let is_stopped = is_stopped.clone();
        load.spawn(async move {
            for turn in (first..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                // Conflicts are expected, and change nothing.
                drop(transfer(&client, turn).await);
            }
        });
    }
    let log_end = || {
        let last = source.json(&format!("backup list {url}"));
        if last["kind"] == "log" { timestamp_of(&last) } else { Timestamp::ZERO }
    };
    let start_log = || source.spawn(&format!("backup log {url} --interval 200ms"));
    let mut moments = Vec::new();

    let full = source.json(&format!("backup create {url}"));
    observe(&source, &mut moments).await;
    let mut log = start_log();
    eventually(async || (log_end() > Timestamp::ZERO).then_some(())).await;
    observe(&source, &mut moments).await;
    let incremental = source.json(&format!("backup create {url} --incremental --hold 0s"));
    observe(&source, &mut moments).await;
    log.kill().await.expect("it runs");
    observe(&source, &mut moments).await;
    let safe_point = source.collect_up_to(timestamp_of(&full)).await;
    assert!(safe_point <= log_end(), "the log keeps the versions that it has not copied");
    let _log = start_log();
    observe(&source, &mut moments).await;
    // A commit that is dropped could still take effect after the last read.
    is_stopped.store(true, Ordering::Relaxed);
    load.join_all().await;
    let last = txn_pairs(&source.client, "bank/").await;
    eventually(async || (log_end() > last.0).then_some(())).await;

    let restore = async |number: usize, point: &str| {
        let prefix = format!("{number}/");
        target.ctl(&format!("restore {url} {point} --prefix bank/ --to-prefix {prefix}")).done();
        let (_, accounts) = txn_pairs(&target.client, &prefix).await;
        assert_eq!(accounts.iter().map(|(_, value)| balance(value)).sum::<u64>(), TOTAL, "{point}");
        accounts
    };
    for (number, (ts, accounts)) in moments.iter().enumerate() {
        assert_eq!(&restore(number, &format!("--at {ts}")).await, accounts, "moment {number}");
    }
    let [full, incremental] = [&full, &incremental].map(|it| it["name"].as_str().expect("a name"));
    restore(100, full).await;
    restore(101, incremental).await;
    assert_eq!(restore(102, "latest").await, last.1);
    target.fails(&format!("restore {url} --at 2200-01-01T00:00:00Z"), 1, "reach only to");

    source.fails(&format!("backup remove {url} {full}"), 1, "builds on");
    source.ctl(&format!("backup create {url}")).done();
    let expired = source.json(&format!("backup expire {url} --keep-last 1"));
    assert_eq!(expired["backups"], serde_json::json!([incremental, full]));
    assert_eq!(restore(103, "latest").await, last.1);
}
