//! Migration from a running etcd, the source: its snapshot, then its revisions, then a takeover.
//!
//! ```text
//!   Following ── put of TAKEOVER_KEY ──▶ TakingOver ── fenced and caught up ──▶ TakenOver
//!       ▲                                    │
//!       └────────────── failure ─────────────┘
//! ```
//!
//! The stage is replicated, and the leader does the work. Until the takeover only the source
//! creates revisions and ends leases, and only serializable reads and watches are served here.

use std::collections::BTreeSet;
use std::pin::pin;

use futures_util::StreamExt;
use futures_util::future::{select, try_join, try_join_all};
use futures_util::stream::BoxStream;
use kiva_base::clock::BoxFuture;
use prost::Message;

use crate::auth::{INTERNAL, Rights};
use crate::error::{EtcdError, EtcdResult};
use crate::limits::{BATCH_SIZE, FOLLOW_BATCH, FOLLOW_INTERVAL, RETRY_INTERVAL, TICK};
use crate::member::EtcdMember;
use crate::pb::*;
use crate::validate::refuse_if;
use crate::view::MvccView;

/// Key whose put makes the cluster take over: `now`, or with `force` without the source.
pub const TAKEOVER_KEY: &[u8] = b"/kiva/takeover";

/// Connection to the source. Calls end in bounded time, or make progress.
pub trait FollowSource: Send + Sync {
    /// Returns a header with the current revision, and the version of the users.
    fn status(&self) -> BoxFuture<'_, EtcdResult<AuthStatusResponse>>;
    /// Returns the changes of all keys from a revision on, in whole revisions.
    fn watch(&self, from: i64) -> BoxStream<'_, EtcdResult<Vec<Event>>>;
    /// Returns the ids of all leases.
    fn leases(&self) -> BoxFuture<'_, EtcdResult<BTreeSet<i64>>>;
    /// Returns a lease with its granted TTL; 0 if it has ended.
    fn lease(&self, id: i64) -> BoxFuture<'_, EtcdResult<LeaseRecord>>;
    /// Returns users and roles with the hashes of their passwords.
    fn auth(&self) -> BoxFuture<'_, EtcdResult<AuthState>>;
    /// Makes the source refuse reads and writes for good, and returns its last revision.
    fn fence(&self) -> BoxFuture<'_, EtcdResult<i64>>;
}

pub(crate) fn stage_of(state: &GroupState) -> FollowStage {
    state.follow.as_ref().map(FollowState::stage).unwrap_or_default()
}

/// Refuses a request that only the source can answer. During the takeover it is to be repeated.
pub(crate) fn check_serving(state: &GroupState) -> EtcdResult<()> {
    match stage_of(state) {
        FollowStage::NotFollowing | FollowStage::TakenOver => Ok(()),
        FollowStage::Following => Err(EtcdError::FOLLOWING),
        FollowStage::TakingOver => Err(EtcdError::NOT_LEADER),
    }
}

impl MvccView {
    /// Returns true until the takeover.
    pub fn is_following(&self) -> bool {
        check_serving(&self.state).is_err()
    }
}

impl EtcdMember {
    /// Follows the source whenever this member leads, until the takeover.
    pub async fn follow<S: FollowSource, F: Future<Output = EtcdResult<S>>>(
        &self,
        connect: impl Fn() -> F,
    ) {
        let mut last_error = None;
        loop {
            let view = self.linearizable_view().await;
            match view.map(|view| view.is_following()) {
                Ok(false) => return,
                Ok(true) if self.leader() == Some(self.id()) => {}
                _ => {
                    self.clock.sleep(TICK).await;
                    continue;
                }
            }
            let followed = async { self.follow_source(&connect().await?).await };
            let Err(error) = followed.await else { continue };
            if last_error.replace(error.clone()).as_ref() != Some(&error) {
                tracing::warn!(%error, "cannot follow etcd: trying again");
            }
            // A request that stayed open would fence the source at a time that nobody expects.
            if self.leader() == Some(self.id()) {
                let _ = self
                    .set_stage(FollowStage::TakingOver, FollowStage::Following, &error.text)
                    .await;
            }
            self.clock.sleep(FOLLOW_INTERVAL).await;
        }
    }

    /// Returns after the takeover, or when this member no longer leads.
    async fn follow_source(&self, source: &dyn FollowSource) -> EtcdResult<()> {
        let from = self.local_view()?.state.revision + 1;
        let id = source.status().await?.header.unwrap_or_default().cluster_id;
        self.follow_step(FollowStep { source: id, ..Default::default() }).await?;
        tracing::info!(revision = from - 1, "following etcd");
        let replay = async {
            // Responses that have piled up share a write. The window of HTTP/2 bounds their size.
            let mut responses = source.watch(from).ready_chunks(FOLLOW_BATCH);
            while let Some(ready) = responses.next().await {
                self.replay(source, ready.into_iter().collect::<EtcdResult<Vec<_>>>()?.concat())
                    .await?;
            }
            Err(EtcdError::other("the watch has ended"))
        };
        select(pin!(replay), pin!(self.await_takeover(source))).await.factor_first().0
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
            leases.iter_mut().for_each(|lease| lease.ttl = lease.ttl.max(1));
            self.follow_step(FollowStep { events: batch.to_vec(), leases, ..Default::default() })
                .await?;
        }
        Ok(())
    }

    async fn await_takeover(&self, source: &dyn FollowSource) -> EtcdResult<()> {
        let mut due = self.clock.now();
        while stage_of(&self.local_view()?.state) != FollowStage::TakingOver {
            if self.leader() != Some(self.id()) || !self.local_view()?.is_following() {
                return Ok(());
            }
            if self.clock.now() >= due {
                self.copy_leases_and_users(source).await?;
                due = self.clock.now() + FOLLOW_INTERVAL;
            }
            self.clock.sleep(RETRY_INTERVAL).await;
        }
        // Catches up first, so that the writers pause only for the last few revisions.
        let current = async { self.reach(self.copy_leases_and_users(source).await?).await };
        let late = |_| EtcdError::other("this cluster has not caught up yet");
        self.with_timeout(Box::pin(current)).await.map_err(late)??;
        let (fenced, revision) = (self.clock.now(), source.fence().await?);
        try_join(self.copy_leases_and_users(source), self.reach(revision)).await?;
        let is_ahead = self.local_view()?.state.revision > revision;
        refuse_if(is_ahead, EtcdError::other("etcd has fewer revisions than this cluster"))?;
        self.set_stage(FollowStage::TakingOver, FollowStage::TakenOver, "").await?;
        let pause = self.clock.now().since(fenced);
        tracing::warn!(revision, ?pause, "took over from etcd, which serves no more: stop it now");
        Ok(())
    }

    async fn reach(&self, revision: i64) -> EtcdResult<()> {
        while self.local_view()?.state.revision < revision {
            self.clock.sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Copies what no watch reports. Returns the revision of the source.
    async fn copy_leases_and_users(&self, source: &dyn FollowSource) -> EtcdResult<i64> {
        let (status, wanted) = try_join(source.status(), source.leases()).await?;
        let (own, auth) = {
            let view = self.local_view()?;
            (BTreeSet::from_iter(view.leases()?.iter().map(|it| it.id)), self.auth(&view)?)
        };
        let differing = Vec::from_iter(own.symmetric_difference(&wanted).copied());
        for ids in differing.chunks(FOLLOW_BATCH) {
            let leases = try_join_all(ids.iter().map(|id| source.lease(*id))).await?;
            self.follow_step(FollowStep { leases, ..Default::default() }).await?;
        }
        if (auth.is_enabled, auth.revision) != (status.enabled, status.auth_revision) {
            let auth = Some(source.auth().await?);
            self.follow_step(FollowStep { auth, ..Default::default() }).await?;
        }
        Ok(status.header.unwrap_or_default().revision)
    }

    /// Executes a put of [`TAKEOVER_KEY`], and returns the revision after the takeover.
    pub(crate) async fn take_over(&self, caller: &Caller, how: &[u8]) -> EtcdResult<i64> {
        let view = self.linearizable_view().await?;
        Rights::of(&*self.auth(&view)?, caller)?.check_root_or(|_| false)?;
        match (stage_of(&view.state), how) {
            (FollowStage::TakenOver, _) | (FollowStage::TakingOver, b"now") => {}
            (stage, b"now") => self.set_stage(stage, FollowStage::TakingOver, "").await?,
            (stage, b"force") => self.set_stage(stage, FollowStage::TakenOver, "").await?,
            _ => return Err(EtcdError::other("expected `now`, or `force` if etcd is lost")),
        }
        loop {
            let state = self.linearizable_view().await?.state;
            match stage_of(&state) {
                FollowStage::TakingOver => self.clock.sleep(RETRY_INTERVAL).await,
                FollowStage::TakenOver => return Ok(state.revision),
                _ => {
                    return Err(EtcdError::other(format!(
                        "no takeover: {}. Repeat it, or run `etcdctl alarm disarm` on etcd",
                        state.follow.unwrap_or_default().failure
                    )));
                }
            }
        }
    }

    async fn set_stage(&self, from: FollowStage, to: FollowStage, failure: &str) -> EtcdResult<()> {
        let failure = format!("{failure:.300}");
        let step = FollowStep { from: from.into(), to: to.into(), failure, ..Default::default() };
        self.execute(&INTERNAL, Op::Follow(step.into())).await.map(drop)
    }

    /// Never forwards, so that nothing that a former leader has read is written later.
    async fn follow_step(&self, step: FollowStep) -> EtcdResult<()> {
        let command = Command { caller: Some(INTERNAL.clone()), op: Some(Op::Follow(step.into())) };
        self.local.push(command).await.map(drop)
    }
}

pub(crate) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |version| version.mod_revision)
}
