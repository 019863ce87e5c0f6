//! Reads of committed changes: the store's part of the change feed.
//!
//! A store knows no subscribers. A feed asks the leader of each region for one interval after the
//! other, and each request is an ordinary read at the end of its interval. [`recent_commits`] and
//! the [oldest locks](crate::safe_ts) tell where to look; if they do not cover the interval, the
//! range is scanned. Decision 19 has the reasons.

pub(crate) mod late_imports;
pub(crate) mod recent_commits;

use std::cell::LazyCell;

use kiva_api::store::{ChangePage, KeyResult, KeyVersion, ScanChanges};
use kiva_base::api_version::KeyMode;
use kiva_base::{KeyError, KeyRange, LockInfo, RegionId, Timestamp};
use kiva_engine::{Cf, Order};
use kiva_txn::{ChangeHints, Requirements};

use crate::command::{
    Command, CommandContext, KeyAccess, KeyVisitor, ReadCommand, ReadStats, RegionView,
};
use crate::concurrency_manager::ConcurrencyManager;
use crate::error::Error;
use crate::executor::Executor;
use crate::knobs::CHANGE_SCAN_STEP;
use crate::txn::check_read_ts;

impl Executor {
    /// Reads one page of the versions that were committed in an interval. Only leaders answer.
    pub async fn scan_changes(
        &self,
        ctx: &CommandContext,
        request: ScanChanges,
    ) -> Result<KeyResult<ChangePage>, Error> {
        let ctx = CommandContext { replica_read: false, stale_read: false, ..ctx.clone() };
        let replica = self.router().replica(&ctx.request_context(false))?;
        let command = ScanChangesCommand {
            request,
            manager: self.concurrency_manager().clone(),
            region: replica.region().id,
            version: replica.region().epoch.version,
        };
        self.read(&ctx, command).await
    }
}

/// Request with the in-memory state of its region.
struct ScanChangesCommand {
    request: ScanChanges,
    manager: ConcurrencyManager,
    region: RegionId,
    /// Version of the region's range.
    version: u64,
}

impl ScanChangesCommand {
    /// Returns the keys to look at, unless a scan is cheaper. To be called after the snapshot is
    /// taken.
    ///
    /// NB: Locks are collected first. A lock of the snapshot that has been committed since is then
    /// among the records.
    fn hints(&self, view: &RegionView<'_>) -> Option<ChangeHints> {
        let ScanChanges { after, until, .. } = self.request;
        let recent = self.manager.recent_commits();
        recent.watch(self.region, self.manager.max_ts().get());
        let locks = self.manager.lock_keys(self.region, self.version, until);
        let range = self.stored_range(view)?;
        // The index has the commits of the whole region. A scan keeps pace with its steps, and the
        // first to end wins, so that a narrow feed pays little however far it is behind.
        let mut scan = LazyCell::new(|| view.snapshot.iter(Cf::Write, &range, Order::Forward));
        let has_ended = || !CHANGE_SCAN_STEP.rounds().all(|_| matches!(scan.next(), Ok(Some(_))));
        let records = recent.keys(self.region, &range, (after, until), has_ended)?;
        Some(ChangeHints { locks, records })
    }

    fn stored_range(&self, view: &RegionView<'_>) -> Option<KeyRange> {
        let ScanChanges { start, end, .. } = &self.request;
        Some(view.range.intersect(&view.api.stored_range(KeyMode::Txn, &start.key, end)?))
    }

    /// Fails if the client may have passed the commit timestamp of an import before it was written.
    fn check_imports(&self, view: &RegionView<'_>) -> Result<(), KeyError> {
        let ScanChanges { after, seen_at, .. } = &self.request;
        let range = self.stored_range(view);
        let imports = self.manager.late_imports();
        let missed = |range| imports.missed(&range, *after, *seen_at);
        let Some((commit_ts, written_ts)) = range.and_then(missed) else { return Ok(()) };
        Err(KeyError::Abort(format!(
            "a bulk import has added versions at the past timestamp {commit_ts}, which the changes \
             after {after} do not include: start again with a snapshot above {written_ts}"
        )))
    }
}

impl Command for ScanChangesCommand {
    type Reply = KeyResult<ChangePage>;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Range(&self.request.start.key, &self.request.end))
    }

    fn max_ts(&self) -> Option<Timestamp> {
        self.request.max_ts()
    }

    fn start_ts(&self) -> Timestamp {
        self.request.until
    }

    fn visit_locks(reply: &Self::Reply, visit: &mut dyn FnMut(&LockInfo)) {
        if let Ok(ChangePage::Locked(locks)) = reply {
            for lock in locks {
                visit(lock);
            }
        }
    }
}

impl ReadCommand for ScanChangesCommand {
    fn is_long(&self) -> bool {
        true
    }

    fn stats(reply: &Self::Reply) -> ReadStats {
        match reply {
            Ok(ChangePage::Versions { versions, .. }) => {
                ReadStats::from_sizes(versions.iter().map(KeyVersion::size))
            }
            Ok(ChangePage::Locked(_)) => ReadStats { met_lock: true, ..ReadStats::default() },
            Err(_) => ReadStats::default(),
        }
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        let checked = check_read_ts(self.request.after, view);
        if let Err(refusal) = checked.and_then(|()| self.check_imports(view)) {
            return Ok(Err(refusal));
        }
        let request = &self.request;
        let hints = self.hints(view);
        Ok(Ok(kiva_txn::scan_changes(view.snapshot, request, view.range, view.rules, hints)?))
    }
}
