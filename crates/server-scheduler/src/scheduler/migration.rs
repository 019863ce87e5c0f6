//! Moves pairs of `MetaStorage` from the scheduler's records to the keys of etcd's API.
//!
//! The pairs are imported in one batch and then removed from the records. Clients wait for the
//! removal, so an import that is repeated after a crash undoes none of their deletes.

use std::future::pending;

use kiva_etcd::auth::INTERNAL;
use kiva_etcd::pb::{Import, KeyValue, Op};
use kiva_scheduler::Scheduler;
use kiva_scheduler::meta_storage::{MetaEntry, MetaStorage};
use kiva_server_etcd::{EtcdGroup, EtcdHandle};
use kiva_server_rpc::limits::SCHEDULER_RETRY_PAUSE;
use tokio::sync::watch;
use tokio::time::sleep;

/// Moves the pairs whenever this member leads the scheduler and finds some. Never returns.
pub(super) async fn run(mut leads: watch::Receiver<Option<Scheduler>>, etcd: &EtcdHandle) {
    let group = etcd.opened().await;
    loop {
        let scheduler = leads.borrow_and_update().clone();
        match scheduler.zip(group.place.unmoved_pairs()) {
            Some((scheduler, pairs)) => {
                if let Err(error) = move_pairs(&scheduler, group, pairs).await {
                    tracing::warn!(%error, "failed to move the pairs of MetaStorage: trying again");
                    sleep(SCHEDULER_RETRY_PAUSE).await;
                }
            }
            None if leads.changed().await.is_err() => pending().await,
            None => {}
        }
    }
}

async fn move_pairs(
    scheduler: &Scheduler,
    group: &EtcdGroup,
    pairs: MetaStorage,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let keys = pairs.entries.iter().map(|entry| entry.key.clone()).collect();
    let import = Import {
        revision: pairs.revision.cast_signed(),
        kvs: pairs.entries.into_iter().map(to_version).collect(),
    };
    group.member.execute(&INTERNAL, Op::Import(import)).await?;
    Ok(scheduler.remove_meta_storage(keys).await?)
}

fn to_version(entry: MetaEntry) -> KeyValue {
    KeyValue {
        key: entry.key,
        create_revision: entry.created.cast_signed(),
        mod_revision: entry.modified.cast_signed(),
        version: entry.version.cast_signed(),
        value: entry.value,
        lease: 0,
    }
}
