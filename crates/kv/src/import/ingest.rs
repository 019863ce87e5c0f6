//! Ingestion of an upload: large log entries, across the splits that it causes.
//!
//! An upload may be larger than a region, which then splits while it is filled. The new regions
//! elect their peers on this store, so the ingestion goes on there. Otherwise the client would send
//! everything again after each split.

use futures_util::future::select_all;
use futures_util::lock::Mutex;
use kiva_base::{Key, KeyRange, RegionError};
use kiva_txn::{RepairLastChanges, WriteVersions};

use super::upload::UploadFile;
use crate::command::CommandContext;
use crate::error::Error;
use crate::executor::Executor;
use crate::knobs::IMPORT_CHUNK_PAIRS;
use crate::limits::{INGEST_RETRY_DELAY, INGEST_WAIT_MAX};

/// Writes all pairs of the file, which must lie in the region of `ctx`. Each entry takes a slot.
pub(super) async fn ingest(
    executor: &Executor,
    mut ctx: CommandContext,
    file: &UploadFile,
    slots: &[Mutex<()>],
) -> Result<(), Error> {
    // Keys ascend, so the first and the last chunk show the range before anything is written.
    let mut keys = Vec::new();
    for &chunk in file.chunks().first().into_iter().chain(file.chunks().last()) {
        let versions = file.read(executor, &[chunk]).await?;
        executor.check_write(&ctx, &versions)?;
        keys.extend(key_range(&versions));
    }
    let write = async {
        for chunks in file.entries() {
            let _slot = select_all(slots.iter().map(Mutex::lock)).await.0;
            let versions = file.read(executor, chunks).await?;
            write_versions(executor, &mut ctx, versions).await?;
        }
        Ok(())
    };
    let range = keys.into_iter().reduce(|first, last| first.hull(&last));
    executor.journaled(range, file.commit_ts, write).await
}

/// Writes the versions to the regions that have their keys now, and leaves the last one in `ctx`.
async fn write_versions(
    executor: &Executor,
    ctx: &mut CommandContext,
    mut versions: WriteVersions,
) -> Result<(), Error> {
    let give_up = executor.clock().now() + INGEST_WAIT_MAX;
    while let Some((first, _)) = versions.pairs.first() {
        let error = match write_prefix(executor, ctx, &versions).await {
            Ok(written) => {
                versions.pairs.drain(..written);
                continue;
            }
            Err(Error::Region(error)) => error,
            Err(other) => return Err(other),
        };
        if !is_transient(&error) || executor.clock().now() >= give_up {
            return Err(error.into());
        }
        if !reroute(executor, ctx, first) {
            executor.clock().sleep(INGEST_RETRY_DELAY).await;
        }
    }
    Ok(())
}

/// Writes the first versions, as far as the region of `ctx` reaches. Returns their number.
async fn write_prefix(
    executor: &Executor,
    ctx: &CommandContext,
    versions: &WriteVersions,
) -> Result<usize, Error> {
    let replica = executor.router().replica(&ctx.request_context(false))?;
    let is_inside = |(key, _): &(Key, _)| replica.region().contains(key.encode().as_bytes());
    // If the first key is outside, the write fails with the error for that.
    let count = if versions.pairs.first().is_some_and(is_inside) {
        versions.pairs.partition_point(is_inside)
    } else {
        versions.pairs.len()
    };
    let prefix = || WriteVersions { pairs: versions.pairs[..count].to_vec(), ..*versions };
    executor.write(ctx, prefix()).await?;
    let written = prefix();
    let view = executor.router().engine().snapshot();
    let keys = executor.run_blocking(move || kiva_txn::keys_to_repair(&*view, &written)).await??;
    for keys in keys.chunks(IMPORT_CHUNK_PAIRS.get()) {
        let repair = RepairLastChanges { commit_ts: versions.commit_ts, keys: keys.to_vec() };
        executor.write(ctx, repair).await?;
    }
    Ok(count)
}

/// Returns the range from the first to the last key, if there are any.
fn key_range(versions: &WriteVersions) -> Option<KeyRange> {
    let (first, _) = versions.pairs.first()?;
    let (last, _) = versions.pairs.last()?;
    KeyRange::new(first.as_bytes().to_vec(), kiva_base::successor(last.as_bytes()))
}

/// Returns true for errors that a split or a moment of overload causes.
fn is_transient(error: &RegionError) -> bool {
    matches!(
        error,
        RegionError::EpochNotMatch { .. }
            | RegionError::KeyNotInRegion { .. }
            | RegionError::NotLeader { leader: None, .. }
            | RegionError::ServerIsBusy { .. }
    )
}

/// Points `ctx` at the local peer that has the key. Returns false if that changes nothing.
fn reroute(executor: &Executor, ctx: &mut CommandContext, key: &Key) -> bool {
    let key = key.encode();
    let peers = executor.router().regions().into_iter();
    let candidates =
        peers.filter(|it| !it.region.peers.is_empty() && it.region.contains(key.as_bytes()));
    let Some(info) = candidates.max_by_key(|it| it.region.epoch.version) else { return false };
    let region = info.region.id.get();
    let epoch = Some(info.region.epoch);
    let has_changed = (region, epoch) != (ctx.region, ctx.epoch);
    ctx.region = region;
    ctx.epoch = epoch;
    ctx.peer = info.peer.id.get();
    ctx.term = 0;
    has_changed
}
