//! GC safe points and barriers, as clients read and change them.
//!
//! All keyspaces share one pair of safe points. So a client may set a barrier on behalf of a
//! keyspace, but can advance the safe points only for all.
//!
//! Every call that advances the transaction safe point stops below the oldest transaction of TiDB.

use bytes::Bytes;
use kiva_base::Timestamp;
use kiva_proto::pdpb::{GcBarrierInfo, GcState, GlobalGcBarrierInfo, KeyspaceScope};
use kiva_scheduler::gc::{GC_WORKER, GcBarrier};
use kiva_scheduler::{RequestError, SafePointAdvance};
use kiva_server_etcd::status;
use kiva_server_rpc::access::{self, Caller};
use tonic::{Extensions, Request, Status};

use super::stream::not_leader;
use super::{HeaderedResult, SchedulerService};
use crate::tidb_txns::TidbTxn;

/// Id that stands for no keyspace; ids of keyspaces have 24 bits.
pub(super) const NO_KEYSPACE: u32 = u32::MAX;
const KEYSPACE_MAX: u32 = 0xFF_FFFF;

/// Refuses to advance safe points for a single keyspace.
pub(super) fn check_all(keyspace: u32) -> Result<(), RequestError> {
    if keyspace <= KEYSPACE_MAX { Err(RequestError::KeyspaceWithoutGc(keyspace)) } else { Ok(()) }
}

/// Refuses a scope with a single keyspace; an absent scope covers all.
pub(super) fn check_scope(scope: Option<KeyspaceScope>) -> Result<(), RequestError> {
    check_all(scope.map_or(NO_KEYSPACE, |scope| scope.keyspace_id))
}

impl SchedulerService {
    /// State of garbage collection, labelled with the requested `keyspace_scope`.
    pub(super) async fn gc_state(
        &self,
        keyspace_scope: Option<KeyspaceScope>,
        has_barriers: bool,
    ) -> Result<HeaderedResult<GcState>, Status> {
        let (header, points) = self.respond(self.scheduler.safe_points().await)?;
        let barriers = if has_barriers { self.scheduler.gc_barriers() } else { Vec::new() };
        let state = points.map(|points| GcState {
            keyspace_scope,
            is_keyspace_level_gc: false,
            txn_safe_point: points.txn_safe_point().0,
            gc_safe_point: points.safe_point().0,
            gc_barriers: barriers.into_iter().map(barrier).collect(),
        });
        Ok((header, state))
    }

    /// Advances the transaction safe point, or the GC safe point behind it, for all keyspaces.
    pub(super) async fn advance(
        &self,
        scope: Option<KeyspaceScope>,
        target: u64,
        is_txn: bool,
    ) -> Result<HeaderedResult<SafePointAdvance>, Status> {
        if let Err(refusal) = check_scope(scope) {
            return self.respond(Err(refusal));
        }
        let target = Timestamp(target);
        if !is_txn {
            return self.respond(self.scheduler.advance_safe_point(target).await);
        }
        let (target, tidb) = self.limit_by_tidb(target).await?;
        let advanced = self.scheduler.advance_txn_safe_point(target).await;
        self.respond(advanced.map(|it| SafePointAdvance { blocker: it.blocker.or(tidb), ..it }))
    }

    /// Advances both safe points at once, as older clients do. Returns the GC safe point.
    pub(super) async fn advance_both(
        &self,
        target: u64,
    ) -> Result<HeaderedResult<Timestamp>, Status> {
        let (target, _) = self.limit_by_tidb(Timestamp(target)).await?;
        self.respond(self.scheduler.update_safe_point(target).await)
    }

    /// Sets or removes the barrier of a service, and returns the oldest barrier with its TTL. That
    /// of the collector is the transaction safe point, which only administrators may advance.
    pub(super) async fn update_service(
        &self,
        sender: &Extensions,
        service: Bytes,
        ttl: i64,
        at: Timestamp,
    ) -> Result<HeaderedResult<(GcBarrier, i64)>, Status> {
        if service != GC_WORKER {
            let name = barrier_name(sender, &service).into();
            return self.respond(self.scheduler.update_service_safe_point(name, ttl, at).await);
        }
        access::check_operate(sender, "UpdateServiceGCSafePoint for gc_worker")?;
        let (target, tidb) = self.limit_by_tidb(at).await?;
        let oldest = self.scheduler.update_service_safe_point(service, ttl, target).await;
        self.respond(oldest.map(|(oldest, ttl)| match tidb {
            Some(tidb) if oldest.service == GC_WORKER => {
                (GcBarrier { service: tidb.service, ..oldest }, ttl)
            }
            _ => (oldest, ttl),
        }))
    }

    /// Lowers a target for the transaction safe point to what TiDB's transactions allow, but not
    /// below the current one. If so, also returns the report in the way, as a barrier.
    async fn limit_by_tidb(
        &self,
        target: Timestamp,
    ) -> Result<(Timestamp, Option<GcBarrier>), Status> {
        let current =
            self.scheduler.safe_points().await.map_err(|_| not_leader())?.txn_safe_point();
        if target <= current {
            return Ok((target, None));
        }
        let oldest = TidbTxn::oldest(&self.etcd, &self.scheduler).await.map_err(status)?;
        let Some(txn) = oldest.filter(|txn| txn.safe_point_max() < target) else {
            return Ok((target, None));
        };
        let limit = txn.safe_point_max().max(current);
        Ok((limit, Some(GcBarrier::with_ttl(txn.key, txn.start_ts, u64::MAX, 0))))
    }
}

/// Returns the name under which a barrier is stored.
fn barrier_name(sender: &Extensions, name: &[u8]) -> Vec<u8> {
    match sender.get::<Caller>().and_then(Caller::barrier_prefix) {
        // Invalid names stay invalid.
        Some(prefix) if !name.is_empty() => [prefix.as_bytes(), name].concat(),
        _ => name.to_vec(),
    }
}

/// Returns a request with the [stored name](barrier_name) of the barrier that `id` finds in it.
pub(super) fn with_name<T>(request: Request<T>, id: fn(&T) -> &str) -> (T, Vec<u8>) {
    let name = barrier_name(request.extensions(), id(request.get_ref()).as_bytes());
    (request.into_inner(), name)
}

pub(super) fn barrier((barrier_info, ttl_seconds): (GcBarrier, i64)) -> GcBarrierInfo {
    GcBarrierInfo {
        barrier_id: name(&barrier_info),
        barrier_ts: barrier_info.safe_point.0,
        ttl_seconds,
    }
}

pub(super) fn global_barrier((barrier_info, ttl_seconds): (GcBarrier, i64)) -> GlobalGcBarrierInfo {
    GlobalGcBarrierInfo {
        barrier_id: name(&barrier_info),
        barrier_ts: barrier_info.safe_point.0,
        ttl_seconds,
    }
}

fn name(barrier_info: &GcBarrier) -> String {
    String::from_utf8_lossy(&barrier_info.service).into_owned()
}

/// Description of the barrier that blocks a safe point.
pub(super) fn blocker(barrier_info: &GcBarrier) -> String {
    format!("`{}` needs versions from {} on", name(barrier_info), barrier_info.safe_point)
}
