//! Checks of a command before it touches data, which also count its keys as load of the region.

use std::sync::atomic::Ordering;

use kiva_base::{ClusterVersion, KeyRange};
use kiva_raftstore::load::Access;
use kiva_raftstore::router::Replica;

use super::{Shared, covers_range, key_not_in_region};
use crate::api_check::ApiCheck;
use crate::command::{Command, CommandContext, KeyAccess};
use crate::error::Error;
use crate::flashback;
use crate::raw::family::family;

impl Shared {
    /// Runs the checks without data: family, routing, deadline, API version, limits and region.
    pub(super) fn check_access<C: Command>(
        &self,
        ctx: &CommandContext,
        access: Access,
        replica_read: bool,
        command: &C,
    ) -> Result<Replica, Error> {
        family(self.api, command.column_family())?;
        let replica = self.router.replica(&ctx.request_context(replica_read))?;
        if matches!(access, Access::Write) && !command.checks_status() {
            flashback::check_access(ctx, &replica, None)?;
        }
        self.check_deadline(ctx)?;
        let api_check = ApiCheck { cluster: self.api, requested: ctx.api, mode: C::MODE };
        api_check.check_request()?;
        command.check(self.api)?;
        if let Some(feature) = command.feature() {
            ClusterVersion(self.cluster_version.load(Ordering::Relaxed)).check(feature)?;
        }
        let region = replica.region();
        command.visit_keys(&mut |accessed| {
            let keys = match accessed {
                KeyAccess::Region => return Ok(()),
                KeyAccess::Range(start, end) => {
                    api_check.check_range(start.as_bytes(), end.as_bytes())?;
                    replica.count_access(access, self.api.stored(C::MODE, start).as_bytes());
                    return Ok(());
                }
                KeyAccess::WholeRange(start, end) => {
                    api_check.check_range(start.as_bytes(), end.as_bytes())?;
                    let range = self.api.stored_range(C::MODE, start, end);
                    let range = range.unwrap_or(KeyRange::EMPTY);
                    if !range.is_empty() && !covers_range(region, &range) {
                        return Err(key_not_in_region(region, range.start().clone()))?;
                    }
                    replica.count_access(access, range.start());
                    return Ok(());
                }
                KeyAccess::StoredRange(range) => {
                    api_check.check_stored_range(range)?;
                    replica.count_access(access, range.start());
                    return Ok(());
                }
                KeyAccess::Key(key) => std::slice::from_ref(key),
                KeyAccess::Keys(keys) => keys,
            };
            for key in keys {
                api_check.check_key(key.as_bytes())?;
                let stored = self.api.stored(C::MODE, key);
                if !region.contains(stored.as_bytes()) {
                    return Err(key_not_in_region(region, stored.0))?;
                }
                replica.count_access(access, stored.as_bytes());
            }
            Ok(())
        })?;
        Ok(replica)
    }
}
