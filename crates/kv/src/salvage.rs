//! Salvage of a running region, of which no replica can read some keys.
//!
//! The leader gives its lost ranges up. The other replicas then [repair](kiva_raftstore::repair)
//! theirs from it, so all have the same data afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{RegionId, Timestamp};
use kiva_engine::{LostRange, WriteBatch};
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_txn::salvage::MissingValues;

use crate::command::{Command, CommandContext, KeyAccess, KeyVisitor, MultiEntryWrite, RegionView};
use crate::error::Error;
use crate::executor::Executor;
use crate::range_journal::keys_of;

/// Command that deletes the versions of a region that lack their values, and counts them.
struct DropMissingValues(Arc<AtomicU64>);

/// Keys of a region that its leader cannot read.
pub struct RegionLoss {
    leader: Arc<PeerInfo>,
    /// The keys, with their files.
    pub lost: Vec<LostRange>,
    /// True if all other replicas have answered that they lack them too.
    pub is_beyond_repair: bool,
}

impl Executor {
    /// Returns what a salvage would give up, if this store leads the region.
    pub fn find_loss(&self, region: RegionId) -> Option<RegionLoss> {
        let delegate = self.router().read_delegate(region)?;
        let leader = Some(delegate.info()).filter(|it| it.is_leader())?;
        let mut lost = self.router().engine().lost_ranges();
        lost.retain_mut(|it| {
            it.range = it.range.intersect(&leader.region.range);
            !it.range.is_empty()
        });
        Some(RegionLoss { leader, lost, is_beyond_repair: delegate.is_beyond_repair() })
    }

    /// Gives up these keys. Returns the number of transactional values that are now deleted. After
    /// an error the call can be repeated.
    pub async fn salvage(&self, RegionLoss { leader, lost, .. }: RegionLoss) -> Result<u64, Error> {
        let ctx = CommandContext {
            region: leader.region.id.get(),
            epoch: Some(leader.region.epoch),
            peer: leader.peer.id.get(),
            store: leader.peer.store.get(),
            ..CommandContext::default()
        };
        self.router().replica(&ctx.request_context(false))?.read_view().await?;
        let has_txns = self.api() != ApiVersion::V1Ttl;
        let dropped = Arc::new(AtomicU64::new(0));
        let give_up = async {
            if !lost.is_empty() {
                tracing::warn!(region_id = ctx.region, ranges = lost.len(), "giving up lost keys");
                let engine = self.router().engine().clone();
                self.run_blocking(move || engine.accept_loss(&lost)).await??;
            }
            if has_txns {
                self.delete_range(&ctx, DropMissingValues(dropped.clone())).await?;
            }
            Ok(())
        };
        let keys = has_txns.then(|| keys_of(&leader.region));
        self.journaled(keys, Timestamp::ZERO, give_up).await?;
        Ok(dropped.load(Ordering::Relaxed))
    }
}

impl Command for DropMissingValues {
    type Reply = ();
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Region)
    }
}

impl MultiEntryWrite for DropMissingValues {
    type Progress = MissingValues;

    fn next_batch(
        &self,
        progress: &mut Option<MissingValues>,
        view: &RegionView<'_>,
    ) -> Result<Option<WriteBatch>, Error> {
        let search = progress.get_or_insert_with(|| MissingValues::new(view.range));
        let batch = search.next_batch(view.snapshot)?;
        self.0.fetch_add(batch.as_ref().map_or(0, WriteBatch::len) as u64, Ordering::Relaxed);
        Ok(batch)
    }
}
