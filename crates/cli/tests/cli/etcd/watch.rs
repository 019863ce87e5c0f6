//! Watches on one member.

use std::collections::BTreeMap;

use futures_util::future::{join, join_all};

use super::client::*;
use super::members::Members;
use super::scaled;

/// Covers ETCD-1, ETCD-2 and ETCD-4.
#[tokio::test]
async fn progress_never_overtakes_an_event() {
    const LAST: i64 = 401;
    let (_members, etcd) = Members::one("--watch-progress-notify-interval 100ms").await;
    let mut watches = etcd.stream().await;
    let writers = join_all((0..4).map(|_| etcd.fill(pair("k", ""), 100, 1)));
    let reader = async {
        let mut delivered = BTreeMap::new();
        let mut seen = 1;
        let mut has_both = [false; 2];
        let mut created = 0;
        while has_both != [true; 2] || delivered.len() < 20 {
            // Later watches have to catch up.
            if created < 20 && created * 20 < seen {
                watches
                    .create(WatchCreateRequest { progress_notify: true, ..watch(prefix("k"), 2) });
                created += 1;
            }
            if !has_both[0] {
                watches.request_progress();
            }
            let response = watches.next().await;
            let id = response.watch_id;
            let revision = response.header.unwrap().revision;
            if response.created {
                delivered.insert(id, 1);
            } else if response.events.is_empty() {
                assert!(revision >= seen, "{revision} after {seen}");
                let mut meant = delivered.iter().filter(|it| id == -1 || id == *it.0);
                assert!(meant.all(|(_, last)| *last == revision), "{revision}: {delivered:?}");
                has_both[usize::from(id >= 0)] |= revision == LAST;
            }
            for event in revisions(&response.events) {
                assert_eq!(delivered.insert(id, event), Some(event - 1));
            }
            seen = seen.max(revision);
        }
    };
    join(writers, reader).await;
}

/// Covers ETCD-3.
#[tokio::test]
async fn progress_of_a_quiet_prefix_includes_writes_elsewhere() {
    let (_members, etcd) = Members::one("").await;
    let mut watches = etcd.watch(watch(prefix("quiet"), 0)).await;
    for revision in 1..4 {
        watches.request_progress();
        let progress = watches.next().await;
        assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, revision));
        etcd.put("elsewhere", "").await;
    }
}

/// Covers ETCD-19 and ETCD-20.
#[tokio::test]
async fn a_watch_may_start_at_the_compacted_revision_and_not_below() {
    let (_members, etcd) = Members::one("").await;
    etcd.put("k", "").await;
    let deleted = etcd.delete(key("k")).await;
    etcd.put("k", "").await;
    etcd.compact(deleted).await;
    let below = etcd.watch(watch(key("k"), deleted - 1)).await.next().await;
    assert_eq!((below.canceled, below.compact_revision, below.events), (true, deleted, vec![]));
    let events = etcd.watch(watch(key("k"), deleted)).await.events_until(4).await;
    assert_eq!((revisions(&events), events[0].r#type), (vec![3, 4], 1));
}

/// Covers ETCD-21 and ETCD-27.
#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_watch_that_is_not_read_resumes_without_a_gap_or_is_cancelled() {
    const LAST: i64 = 301;
    let (mut members, etcd) = Members::one("").await;
    let open = || etcd.watch(watch(prefix("k"), 0));
    let mut read = open().await;
    let mut resumed = open().await;
    let mut compacted = open().await;
    let _never_read = join_all((0..40).map(|_| open())).await;
    // Twice the ring, and far more than the window of a stream.
    let writer = etcd.fill(pair("k", vec![1; 110_000]), 300, 1);
    let all = Vec::from_iter(2..=LAST);
    assert_eq!(revisions(&join(writer, read.events_until(LAST)).await.1), all);
    assert_eq!(revisions(&resumed.events_until(LAST).await), all);
    etcd.compact(LAST).await;
    let mut delivered = Vec::new();
    let cancel = loop {
        match compacted.next().await {
            response if response.canceled => break response,
            response => delivered.extend(revisions(&response.events)),
        }
    };
    assert_eq!((&delivered[..], cancel.compact_revision), (&all[..delivered.len()], LAST));
    // Queues of these watches would take 1,300 MiB.
    let peak = members.take(0).peak_memory();
    assert!(peak < 600, "{peak} MiB");
}

/// Covers ETCD-24 and ETCD-25.
#[tokio::test]
async fn cancels_and_refusals_are_answered_in_order() {
    let (_members, etcd) = Members::one("").await;
    let mut watches = etcd.watch(watch(key("k"), 0)).await;
    watches.cancel(99);
    watches.create(watch(key("k"), -1));
    watches.create(watch(RangeRequest { range_end: "a".into(), ..key("b") }, 0));
    watches.cancel(0);
    let refusals = [(true, -1, COMPACTED), (true, -1, "mvcc: watcher range is empty")];
    for (created, id, reason) in refusals.into_iter().chain([(false, 0, "")]) {
        let it = watches.next().await;
        assert_eq!(
            (it.created, it.canceled, it.watch_id, &*it.cancel_reason),
            (created, true, id, reason)
        );
    }
}

/// Covers ETCD-26.
#[tokio::test]
async fn thousands_of_watches_get_their_event_once() {
    let (_members, etcd) = Members::one("").await;
    let streams = (0..scaled(10_000)).map(|_| etcd.watch(watch(key("k"), 0)));
    let mut streams = join_all(streams).await;
    let mut crowded = etcd.stream().await;
    for watch_id in 1..=2_000 {
        crowded.create(WatchCreateRequest { watch_id, ..watch(key("k"), 0) });
        if watch_id % 2 == 0 {
            crowded.cancel(watch_id - 1);
        }
    }
    for _ in 0..3_000 {
        let response = crowded.next().await;
        assert!(response.created != response.canceled);
    }
    let revision = etcd.put("k", "").await;
    let mut notified = Vec::new();
    for _ in 0..1_000 {
        let response = crowded.next().await;
        assert_eq!(revisions(&response.events), [revision]);
        notified.push(response.watch_id);
    }
    notified.sort_unstable();
    assert_eq!(notified, Vec::from_iter((2..=2_000).step_by(2)));
    crowded.request_progress();
    assert_eq!(crowded.next().await.watch_id, -1);
    for stream in &mut streams {
        assert_eq!(revisions(&stream.next().await.events), [revision]);
    }
}

/// Covers ETCD-28.
#[tokio::test]
async fn a_revision_comes_in_one_response_or_in_fragments() {
    let (_members, etcd) = Members::one("--max-txn-ops 10000").await;
    let lease = etcd.grant(600).await;
    let count = scaled(100_000);
    // With their previous values, the events of either revision exceed the size of a request.
    etcd.fill(PutRequest { lease, ..pair("k/leased", [0; 400]) }, count, 1_000).await;
    let large = pair("k/large", [0; 10_240]);
    etcd.fill(large.clone(), 128, 128).await;
    let request = WatchCreateRequest { prev_kv: true, ..watch(prefix("k"), 0) };
    let mut whole = etcd.watch(request.clone()).await;
    let mut fragmented = etcd.watch(WatchCreateRequest { fragment: true, ..request }).await;
    for size in [128, count] {
        match size {
            128 => etcd.fill(large.clone(), 128, 128).await,
            _ => assert!(etcd.revoke(lease).await.is_ok()),
        }
        let response = whole.next().await;
        assert_eq!(revisions(&response.events), vec![etcd.revision().await; size]);
        let mut fragments = vec![fragmented.next().await];
        while fragments[fragments.len() - 1].fragment {
            fragments.push(fragmented.next().await);
        }
        assert!(fragments.len() > 1);
        assert!(fragments.into_iter().flat_map(|it| it.events).eq(response.events));
    }
}
