//! Migration from a running etcd, the source: its snapshot, then its revisions, then a takeover.
//!
//! ```text
//!   Following ── compared and confirmed ──▶ TakingOver ── fenced and equal ──▶ TakenOver
//!       ▲                                       │
//!       └──────────── failure, expiry ──────────┘
//! ```
//!
//! The stage is replicated. The leader copies, and only reads the source; a takeover is the work
//! of the request that asks for it. Until then only the source creates revisions and ends leases,
//! and only serializable reads and watches are served here.
//!
//! A source with another history, as after a restore, stops the following for good.

mod compare;
pub(crate) mod rules;
mod takeover;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;

use futures_util::StreamExt;
use futures_util::future::{select, try_join, try_join_all, try_join3};
use futures_util::stream::BoxStream;
use kiva_base::clock::BoxFuture;
use prost::Message;

use crate::auth::INTERNAL;
use crate::error::{EtcdError, EtcdResult};
use crate::limits::{BATCH_SIZE, FOLLOW_BATCH, FOLLOW_INTERVAL, TAKEOVER_EXPIRY, TICK};
use crate::member::EtcdMember;
use crate::pb::*;
use crate::view::MvccView;
use rules::{check_serving, revision_of};
pub use takeover::TakeoverOrder;

/// Connection to the source. Calls end in bounded time, or make progress.
pub trait FollowSource: Send + Sync {
    /// Returns a header with the current revision, and the version of the users. Linearizable.
    fn status(&self) -> BoxFuture<'_, EtcdResult<AuthStatusResponse>>;
    /// Returns the changes of all keys in whole revisions, from a revision on; for 0, from now on.
    /// The watch runs once it has yielded an item. It fails when its server ends.
    fn watch(&self, from: i64) -> BoxStream<'_, EtcdResult<Vec<Event>>>;
    /// Reads keys.
    fn range(&self, request: RangeRequest) -> BoxFuture<'_, EtcdResult<RangeResponse>>;
    /// Returns the ids of all leases.
    fn leases(&self) -> BoxFuture<'_, EtcdResult<BTreeSet<i64>>>;
    /// Returns a lease with its granted TTL; 0 if it has ended.
    fn lease(&self, id: i64) -> BoxFuture<'_, EtcdResult<LeaseRecord>>;
    /// Returns users and roles with the hashes of their passwords.
    fn auth(&self) -> BoxFuture<'_, EtcdResult<AuthState>>;
    /// Lists, raises or removes alarms. No other call changes the source.
    fn alarm(&self, request: AlarmRequest) -> BoxFuture<'_, EtcdResult<AlarmResponse>>;
}

impl MvccView {
    /// Returns true until the takeover.
    pub fn is_following(&self) -> bool {
        check_serving(&self.state).is_err()
    }

    /// Returns the error of a cluster that has stopped following for good, and has not taken over.
    pub fn follow_failure(&self) -> Option<EtcdError> {
        rules::check_not_stopped(&self.migration()).err().filter(|_| self.is_following())
    }

    fn migration(&self) -> FollowState {
        self.state.follow.clone().unwrap_or_default()
    }

    fn lease_ids(&self) -> EtcdResult<BTreeSet<i64>> {
        Ok(self.leases()?.iter().map(|lease| lease.id).collect())
    }
}

impl EtcdMember {
    /// Follows the source whenever this member leads, until the takeover.
    pub async fn follow<S: FollowSource, F: Future<Output = EtcdResult<S>>>(
        &self,
        connect: impl Fn() -> F,
    ) {
        select(pin!(self.watch_stage()), pin!(self.copy_as_leader(connect))).await;
    }

    /// Ends the takeovers whose requests have gone, and logs a stop. Returns after the takeover.
    async fn watch_stage(&self) {
        let mut known = FollowState::default();
        let mut known_since = self.clock.now();
        loop {
            if let Ok(view) = self.linearizable_view().await {
                if !view.is_following() {
                    return;
                }
                if view.migration() != known {
                    known = view.migration();
                    known_since = self.clock.now();
                    if let Some(error) = view.follow_failure() {
                        tracing::error!("{error}");
                    }
                }
                if known.stage() == FollowStage::TakingOver
                    && self.clock.now().since(known_since) >= TAKEOVER_EXPIRY
                    && self.follow_step(rules::step(&known, FollowStage::Following)).await.is_ok()
                {
                    tracing::error!(
                        "a takeover was interrupted, and etcd may refuse writes: repeat the \
                         takeover, or run `etcdctl alarm disarm` on etcd to stay there"
                    );
                }
            }
            self.clock.sleep(TICK).await;
        }
    }

    async fn copy_as_leader<S: FollowSource, F: Future<Output = EtcdResult<S>>>(
        &self,
        connect: impl Fn() -> F,
    ) -> Infallible {
        let mut last_error = None;
        loop {
            let is_due = |view: MvccView| view.is_following() && view.follow_failure().is_none();
            if self.leader() != Some(self.id()) || !self.linearizable_view().await.is_ok_and(is_due)
            {
                self.clock.sleep(TICK).await;
                continue;
            }
            let followed = async { self.follow_source(&connect().await?).await };
            let Err(error) = followed.await;
            if error.is_divergence() {
                let stop = FollowStep { stop_reason: error.text.into(), ..Default::default() };
                // After a failure the next connection finds the same.
                let _ = self.follow_step(stop).await;
            } else if error == EtcdError::NOT_LEADER {
                self.clock.sleep(TICK).await;
                continue;
            } else if last_error.replace(error.clone()).as_ref() != Some(&error) {
                tracing::warn!(%error, "cannot follow etcd: trying again");
            }
            self.clock.sleep(FOLLOW_INTERVAL).await;
        }
    }

    /// Copies until the connection fails, or this member no longer leads.
    async fn follow_source(&self, source: &dyn FollowSource) -> EtcdResult<Infallible> {
        let start = self.local_view()?;
        let header = source.status().await?.header.unwrap_or_default();
        rules::check_source(&start.state, &header)?;
        self.follow_step(FollowStep { source: header.cluster_id, ..Default::default() }).await?;
        tracing::info!(revision = start.state.revision, "following etcd");
        // A restored source keeps its id, and may have passed this revision while nobody looked.
        let comparison = self.compare_keys(source, &|_| ());
        let copies = try_join3(self.replay_from(source, start), self.poll(source), comparison);
        copies.await.map(|(never, ..)| never)
    }

    async fn replay_from(
        &self,
        source: &dyn FollowSource,
        start: MvccView,
    ) -> EtcdResult<Infallible> {
        // The last revision comes again, to show that the source continues the same history.
        // It may come without its deletions, which some versions of etcd drop when they compact it.
        let last = start.state.revision;
        let mut start = Some(start);
        // Responses that have piled up share a write. The window of HTTP/2 bounds their size.
        let mut responses = source.watch(last).ready_chunks(FOLLOW_BATCH);
        loop {
            let mut events = compare::events_of(responses.next().await)?;
            let new = events.split_off(events.partition_point(|it| revision_of(it) <= last));
            if let Some(start) = start.take_if(|_| !events.is_empty() || !new.is_empty()) {
                self.blocking(move || start.compare_events(&events, last)).await?;
            }
            self.replay(source, new).await?;
        }
    }

    /// Writes revisions, in commands of bounded size unless one revision is larger.
    async fn replay(&self, source: &dyn FollowSource, events: Vec<Event>) -> EtcdResult<()> {
        let mut size = 0;
        let batches = Vec::from_iter(events.chunk_by(|one, next| {
            size += one.encoded_len();
            if size >= BATCH_SIZE && revision_of(one) != revision_of(next) {
                size = 0;
            }
            size > 0
        }));
        for batch in batches {
            // Leases come with their keys, which would otherwise outlive a forced takeover. One
            // that has ended meanwhile gets the shortest TTL.
            let mut ids =
                BTreeSet::from_iter(batch.iter().flat_map(|it| &it.kv).map(|it| it.lease));
            ids.retain(|id| *id != 0 && self.leases().get(*id).is_none());
            let mut leases = try_join_all(ids.into_iter().map(|id| source.lease(id))).await?;
            for lease in &mut leases {
                lease.ttl = lease.ttl.max(1);
            }
            self.follow_step(FollowStep { events: batch.to_vec(), leases, ..Default::default() })
                .await?;
        }
        Ok(())
    }

    /// Copies what no watch reports, except while a takeover does so itself.
    async fn poll(&self, source: &dyn FollowSource) -> EtcdResult<Infallible> {
        while self.leader() == Some(self.id()) {
            let view = self.local_view()?;
            if view.migration().stage() == FollowStage::Following {
                match self.copy_leases_and_users(source, view).await {
                    // A takeover has begun, and needs the watch to go on.
                    Err(error) if error == EtcdError::FOLLOW_STAGE => {}
                    copied => copied?,
                }
            }
            self.clock.sleep(FOLLOW_INTERVAL).await;
        }
        Err(EtcdError::NOT_LEADER)
    }

    async fn copy_leases_and_users(
        &self,
        source: &dyn FollowSource,
        view: MvccView,
    ) -> EtcdResult<()> {
        let (status, wanted) = try_join(source.status(), source.leases()).await?;
        rules::check_source(&view.state, &status.header.unwrap_or_default())?;
        let step = rules::data_step(&view.migration());
        let differing = Vec::from_iter(view.lease_ids()?.symmetric_difference(&wanted).copied());
        for ids in differing.chunks(FOLLOW_BATCH) {
            let leases = try_join_all(ids.iter().map(|id| source.lease(*id))).await?;
            self.follow_step(FollowStep { leases, ..step.clone() }).await?;
        }
        if !rules::is_current(&*self.auth(&view)?, &status) {
            self.follow_step(FollowStep { auth: Some(source.auth().await?), ..step }).await?;
        }
        Ok(())
    }

    /// Never forwards, so that nothing that a former leader has read is written later.
    async fn follow_step(&self, step: FollowStep) -> EtcdResult<()> {
        let command = Command { caller: Some(INTERNAL.clone()), op: Some(Op::Follow(step.into())) };
        self.local.push(command).await.map(drop)
    }
}
