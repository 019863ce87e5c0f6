//! Copies the pairs of `MetaStorage` to etcd's keys, where clients of PD find them too.

use std::future::pending;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_etcd::keys::{branch, equals};
use kiva_etcd::pb::compare::TargetUnion;
use kiva_etcd::pb::{Caller, DeleteRangeRequest, Operation, PutRequest, TxnRequest};
use kiva_etcd::{EtcdError, EtcdMember};
use kiva_scheduler::Scheduler;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::etcd::EtcdHandle;
use crate::limits::{SCHEDULER_RETRY_PAUSE, WATCH_FRAME_SIZE};

/// Copies while this member leads the scheduler. Never returns.
pub(super) async fn run(mut leads: watch::Receiver<Option<Scheduler>>, etcd: &EtcdHandle) {
    let member = etcd.opened().await.member.clone();
    loop {
        let scheduler = leads.borrow_and_update().clone();
        let copying = async {
            match scheduler {
                Some(scheduler) => copy(&scheduler, &member).await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = copying => sleep(SCHEDULER_RETRY_PAUSE).await,
            Ok(()) = leads.changed() => {}
        }
    }
}

/// Copies all pairs, then their changes. Returns when it has to start again.
async fn copy(scheduler: &Scheduler, member: &EtcdMember) -> Option<()> {
    let page = scheduler.meta_entries(&KeyRange::ALL, usize::MAX).await.ok()?;
    for entry in page.entries {
        write(member, entry.key, Some(entry.value)).await;
    }
    let mut from = page.revision + 1;
    loop {
        let (changes, next) =
            scheduler.meta_changes(&KeyRange::ALL, from, WATCH_FRAME_SIZE).await.ok()?;
        for change in changes {
            write(member, change.key, change.now.map(|entry| entry.value)).await;
        }
        from = next;
    }
}

async fn write(member: &EtcdMember, key: Bytes, value: Option<Bytes>) {
    let txn = match value {
        Some(value) => TxnRequest {
            compare: vec![equals(key.clone(), TargetUnion::Value(value.clone()))],
            success: Vec::new(),
            failure: branch([Operation::RequestPut(PutRequest {
                key,
                value,
                ..Default::default()
            })]),
        },
        None => TxnRequest {
            success: branch([Operation::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..Default::default()
            })]),
            ..Default::default()
        },
    };
    // Anonymous like the writer of the pair, who must not get past etcd's authentication.
    let caller = Caller::default();
    while member.txn(&caller, txn.clone()).await.as_ref().is_err_and(EtcdError::is_unknown) {}
}
