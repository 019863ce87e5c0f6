//! Scan lock: lists the locks of a range, for clients that resolve them.

use std::ops::ControlFlow;

use kiva_api::store::ScanLock;
use kiva_base::{KeyRange, LockInfo, Timestamp};
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::lock::Lock;
use crate::outcome::TxnError;
use crate::reader::decode_lock_entry;
use crate::requirements::Requirements;
use crate::scan::part_of_region;

impl Requirements for ScanLock {
    fn max_ts(&self) -> Option<Timestamp> {
        crate::raises_max_ts(self.max_version)
    }
}

/// Returns locks of every kind in the part of the range inside the region, in key order; a shared
/// lock counts as one. Fewer locks than the limit mean that the range is finished.
pub fn scan_lock(
    view: &dyn EngineSnapshot,
    request: &ScanLock,
    region: &KeyRange,
) -> Result<Vec<LockInfo>, TxnError> {
    let mut locks = Vec::new();
    if request.limit > 0 {
        visit_locks(view, request, region, |lock| {
            locks.push(lock);
            if locks.len() < request.limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
    }
    Ok(locks)
}

/// Visits the locks that [`scan_lock`] returns, regardless of the limit of the request.
pub fn visit_locks(
    view: &dyn EngineSnapshot,
    request: &ScanLock,
    region: &KeyRange,
    mut visit: impl FnMut(LockInfo) -> ControlFlow<()>,
) -> Result<(), TxnError> {
    let Some(range) = part_of_region(&request.start, &request.end, region) else {
        return Ok(());
    };
    let mut iter = view.iter(Cf::Lock, &range, Order::Forward);
    while let Some((key, record)) = iter.next()? {
        let Some((key, lock)) = decode_lock_entry(&key, &record)? else { continue };
        let is_old = |lock: &Lock| lock.start_ts <= request.max_version;
        let found = match lock.shared_with {
            None => Some(lock).filter(is_old),
            Some(_) => Lock::shared_by(lock.into_all().into_iter().filter(is_old).collect()),
        };
        if let Some(lock) = found
            && visit(lock.info(&key)).is_break()
        {
            break;
        }
    }
    Ok(())
}
