//! A store's part in a snapshot of the raw keys of all stores.
//!
//! Raw keys have no versions, so the stores have to agree on a moment:
//!
//! ```text
//!   store 1   begin ━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━ confirm
//!   store 2       begin ━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━ confirm      ━ writes are paused
//!   client                    ▲ all have begun: the moment
//! ```
//!
//! `begin` takes all latches, which waits for the writes in flight, and then a snapshot of the
//! engine. `confirm` checks that the latches were held until then, and that the store still leads
//! the same regions in the same terms. So nobody has written to them in between. The client checks
//! that the regions cover all keys, and confirms only after all stores have begun. No clock is
//! involved: the limit on the pause only protects the writers, and fails the snapshot.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::select;
use futures_util::{StreamExt, stream};
use kiva_api::store::{ExpiringPair, RawSnapshotCall, RawSnapshotReply, RawSnapshotStep};
use kiva_base::api_version::KeyMode;
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, IgnorePoison, Key, KeyRange, Moment, RegionError, Timestamp};
use kiva_engine::EngineSnapshot;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_raftstore::router::{ReadView, RequestContext};
use kiva_txn::flaw::{self, TxnFlaw};

use super::{Executor, STALE_READ_RULES};
use crate::admission::AdmissionClass;
use crate::api_check::ApiCheck;
use crate::command::{CommandContext, RegionView};
use crate::error::Error;
use crate::knobs::LEADER_CHECKS_AT_ONCE;
use crate::latch::{LatchGuard, LatchScope};
use crate::limits::{RAW_SNAPSHOT_PAUSE_MAX, RAW_SNAPSHOT_TTL, RAW_SNAPSHOTS_MAX};
use crate::raw::scan::scan_page;

/// Raw snapshots of a store, by id.
#[derive(Default)]
pub(super) struct RawSnapshots(Mutex<BTreeMap<Timestamp, HeldSnapshot>>);

struct HeldSnapshot {
    data: Arc<SnapshotData>,
    /// All latches, until the snapshot is confirmed.
    pause: Option<LatchGuard>,
    /// End of the pause, and after it of the snapshot's TTL.
    expires_at: Moment,
    /// Ends the task of the expiry when it is dropped.
    _is_held: oneshot::Sender<()>,
}

struct SnapshotData {
    engine: Arc<dyn EngineSnapshot>,
    /// Led regions, by their first key.
    regions: BTreeMap<Bytes, Arc<PeerInfo>>,
    /// Unix time in seconds, for TTLs.
    taken_at_s: u64,
}

impl RawSnapshots {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Timestamp, HeldSnapshot>> {
        self.0.lock().ignore_poison()
    }

    /// Drops a snapshot, and with it the pause, outside of the mutex.
    fn release(&self, id: Timestamp) {
        let released = self.lock().remove(&id);
        drop(released);
    }

    /// Returns a confirmed snapshot, and renews its TTL.
    fn renew(&self, id: Timestamp, now: Moment) -> Option<Arc<SnapshotData>> {
        let mut snapshots = self.lock();
        let held = snapshots.get_mut(&id).filter(|held| held.pause.is_none())?;
        held.expires_at = now + RAW_SNAPSHOT_TTL;
        Some(held.data.clone())
    }
}

/// Releases a snapshot when it has expired, or when its task is dropped.
struct SnapshotExpiry {
    snapshots: Weak<RawSnapshots>,
    id: Timestamp,
}

impl SnapshotExpiry {
    async fn wait(self, clock: Arc<dyn Clock>, released: oneshot::Receiver<()>) {
        let expires_at = || Some(self.snapshots.upgrade()?.lock().get(&self.id)?.expires_at);
        let expired = async {
            while let Some(end) = expires_at().filter(|end| *end > clock.now()) {
                clock.sleep(end.since(clock.now())).await;
            }
        };
        select(pin!(expired), released).await;
    }
}

impl Drop for SnapshotExpiry {
    fn drop(&mut self) {
        self.snapshots.upgrade().inspect(|snapshots| snapshots.release(self.id));
    }
}

impl Executor {
    /// Executes a step of a raw snapshot. `spawn` gets the task that ends an abandoned one.
    pub async fn raw_snapshot(
        &self,
        RawSnapshotCall { id, step }: RawSnapshotCall,
        spawn: impl FnOnce(BoxFuture<'static, ()>),
    ) -> Result<RawSnapshotReply, Error> {
        let _admitted = self.shared.admission.admit(AdmissionClass::LongRead)?;
        let snapshots = &self.shared.raw_snapshots;
        let now = self.clock().now();
        let soon =
            CommandContext { deadline: Some(now + RAW_SNAPSHOT_PAUSE_MAX), ..<_>::default() };
        let listing = |ranges| RawSnapshotReply { ranges, ..Default::default() };
        let reply = match step {
            RawSnapshotStep::Prepare => {
                let led = self.still_led(&soon, self.router().regions()).await;
                Some(listing(ranges_of(&led)))
            }
            RawSnapshotStep::Begin => self.begin_snapshot(&soon, id, spawn).await.map(listing),
            RawSnapshotStep::Confirm => self.confirm_snapshot(&soon, id).await.map(listing),
            RawSnapshotStep::Scan { cf, start, end } => match snapshots.renew(id, now) {
                Some(data) => {
                    let executor = self.clone();
                    let scan = move || executor.scan_snapshot(&data, &cf, &start, &end);
                    let page = self.run_blocking(scan).await??;
                    page.map(|pairs| RawSnapshotReply { pairs, ..Default::default() })
                }
                None => None,
            },
            RawSnapshotStep::Renew => snapshots.renew(id, now).map(|_| listing(Vec::new())),
            RawSnapshotStep::Release => {
                snapshots.release(id);
                Some(listing(Vec::new()))
            }
        };
        Ok(reply.unwrap_or(RawSnapshotReply { is_lost: true, ..Default::default() }))
    }

    async fn begin_snapshot(
        &self,
        ctx: &CommandContext,
        id: Timestamp,
        spawn: impl FnOnce(BoxFuture<'static, ()>),
    ) -> Option<Vec<KeyRange>> {
        let shared = &self.shared;
        let paused = if flaw::has(TxnFlaw::RawSnapshotWithoutPause) {
            LatchScope::Keys(&[])
        } else {
            LatchScope::All
        };
        if shared.raw_snapshots.lock().len() >= RAW_SNAPSHOTS_MAX {
            return None;
        }
        let pause = shared.with_deadline(ctx, shared.latches.acquire(paused)).await.ok()?;
        let led = self.still_led(ctx, shared.router.regions()).await;
        let ranges = ranges_of(&led);
        let data = Arc::new(SnapshotData {
            engine: shared.router.engine().snapshot(),
            regions: led.into_iter().map(|it| (it.region.range.start().clone(), it)).collect(),
            taken_at_s: shared.clock.wall_ms() / 1_000,
        });
        let (_is_held, released) = oneshot::channel();
        let held = HeldSnapshot { data, pause: Some(pause), expires_at: ctx.deadline?, _is_held };
        match shared.raw_snapshots.lock().entry(id) {
            Entry::Vacant(entry) => entry.insert(held),
            Entry::Occupied(_) => return None,
        };
        let expiry = SnapshotExpiry { snapshots: Arc::downgrade(&shared.raw_snapshots), id };
        spawn(Box::pin(expiry.wait(shared.clock.clone(), released)));
        Some(ranges)
    }

    async fn confirm_snapshot(&self, ctx: &CommandContext, id: Timestamp) -> Option<Vec<KeyRange>> {
        let snapshots = &self.shared.raw_snapshots;
        let data = snapshots.lock().get(&id)?.data.clone();
        let led = self.still_led(ctx, data.regions.values().cloned().collect()).await;
        if led.len() < data.regions.len() {
            snapshots.release(id);
            return None;
        }
        // Looked up again, because the pause may have expired during the checks.
        let pause = snapshots.lock().get_mut(&id)?.pause.take();
        drop(pause);
        snapshots.renew(id, self.clock().now()).map(|_| Vec::new())
    }

    /// Returns those of the peers that lead their region, in the same term and with the same range,
    /// and have applied all acknowledged writes.
    async fn still_led(
        &self,
        ctx: &CommandContext,
        peers: Vec<Arc<PeerInfo>>,
    ) -> Vec<Arc<PeerInfo>> {
        let at_once = LEADER_CHECKS_AT_ONCE.cap(peers.len()).max(1);
        let checks = stream::iter(peers).map(|peer| async move {
            let checked = self.shared.with_deadline(ctx, self.check_leader(&peer)).await;
            matches!(checked, Ok(Ok(()))).then_some(peer)
        });
        checks.buffer_unordered(at_once).filter_map(std::future::ready).collect().await
    }

    async fn check_leader(&self, peer: &PeerInfo) -> Result<(), RegionError> {
        let context = RequestContext::to(peer);
        self.router().replica(&context)?.read_view().await?;
        // The view may have been confirmed in a later term.
        if self.router().replica(&context)?.term() == peer.term {
            Ok(())
        } else {
            Err(RegionError::StaleCommand)
        }
    }

    /// Reads a page; `None` if the snapshot lacks the region of `start`.
    fn scan_snapshot(
        &self,
        data: &SnapshotData,
        cf: &str,
        start: &Key,
        end: &Key,
    ) -> Result<Option<Vec<ExpiringPair>>, Error> {
        let api = self.api();
        let check = ApiCheck { cluster: api, requested: api, mode: KeyMode::Raw };
        check.check_range(start.as_bytes(), end.as_bytes())?;
        let first = api.stored(KeyMode::Raw, start).0;
        let found = data.regions.range(..=first.clone()).next_back();
        let Some((_, peer)) = found.filter(|(_, peer)| peer.region.contains(&first)) else {
            return Ok(None);
        };
        let view = ReadView {
            snapshot: data.engine.clone(),
            region: peer.region.clone(),
            term: peer.term,
        };
        let view = self.shared.region_view(&view, &STALE_READ_RULES);
        scan_page(&RegionView { now_s: data.taken_at_s, ..view }, cf, start, end).map(Some)
    }
}

fn ranges_of(peers: &[Arc<PeerInfo>]) -> Vec<KeyRange> {
    peers.iter().map(|peer| peer.region.range.clone()).collect()
}
