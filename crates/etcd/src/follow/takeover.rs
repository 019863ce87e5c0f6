//! Takeover: compare, ask, fence the source, compare the rest, serve.
//!
//! It runs within the request, on the member that has received it. Nothing that is stored asks for
//! a fence, so the source is left alone once the caller has gone or the member has crashed.
//!
//! The fence is the alarm `CORRUPT`. `NOSPACE` would let deletes and the expiry of leases through.

use std::future::ready;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join, select, try_join};
use futures_util::{FutureExt, StreamExt};
use kiva_base::Moment;
use kiva_base::clock::{BoxFuture, with_timeout};

use super::FollowSource;
use super::compare::{ChangeComparison, events_of};
use super::rules::{self, AttemptOutcome, SourceFacts};
use crate::auth::Rights;
use crate::error::{EtcdError, EtcdResult};
use crate::keys::prefix;
use crate::limits::{CATCH_UP_TIME_MAX, COMPARE_ROUNDS_MAX, FENCE_TIME_MAX, FORCE_PROBE_TIME_MAX};
use crate::member::EtcdMember;
use crate::pb::alarm_request::AlarmAction;
use crate::pb::*;
use crate::validate::refuse_if;
use crate::view::MvccView;

/// Key whose put makes the cluster take over: `now`, or with `force` without the source.
const TAKEOVER_KEY: &[u8] = b"/kiva/takeover";
/// Tenths of the caller's timeout after which a comparison gives up, and after which a fence is
/// lifted. A caller that left with the source fenced would leave nobody serving.
const COMPARE_TENTHS: u32 = 7;
const FENCE_TENTHS: u32 = 9;
const DISARM: &str = "repeat the takeover, or run `etcdctl alarm disarm` on etcd to stay there";

/// Request for a takeover.
pub struct TakeoverOrder<'a> {
    /// True to take over with what has arrived, without a comparison and a fence.
    pub is_forced: bool,
    /// Time after which the caller stops waiting.
    pub timeout: Option<Duration>,
    /// Receiver of the progress and of the plan.
    pub report: &'a (dyn Fn(TakeoverReport) + Sync),
    /// Answer to the plan. Awaited after the plan has been reported.
    pub confirmation: BoxFuture<'a, bool>,
}

/// Takeover from a source that answers.
struct TakeoverRun<'a> {
    member: &'a EtcdMember,
    source: &'a dyn FollowSource,
    changes: &'a ChangeComparison,
    report: TakeoverReport,
    /// Set before the fence is sent.
    fence: Option<SentFence>,
}

struct SentFence {
    /// State of the migration with the number of this attempt.
    state: FollowState,
    sent_at: Moment,
    is_acknowledged: bool,
}

impl EtcdMember {
    /// Returns true for a put that is a request for the takeover, and stores nothing. That holds
    /// also in a cluster that never followed, whose OK would pass for a takeover.
    pub fn asks_for_takeover(put: &PutRequest) -> bool {
        put.key == TAKEOVER_KEY
    }

    /// Executes such a put, which needs no confirmation.
    pub async fn take_over_by_key<S: FollowSource>(
        &self,
        caller: &Caller,
        connect: impl Future<Output = EtcdResult<S>>,
        value: &[u8],
        timeout: Option<Duration>,
    ) -> EtcdResult<PutResponse> {
        let is_forced = match value {
            b"now" => false,
            b"force" => true,
            _ => return Err(EtcdError::other("expected `now`, or `force` if etcd is lost")),
        };
        let confirmation = Box::pin(ready(true));
        let order = TakeoverOrder { is_forced, timeout, report: &|_| (), confirmation };
        let report = self.take_over(caller, connect, order).await?;
        Ok(PutResponse { header: self.header(report.revision), prev_kv: None })
    }

    /// Takes over, and returns the last report: the plan if it is not confirmed.
    ///
    /// After an error with [`EtcdError::is_refusal`] neither side has changed.
    pub async fn take_over<S: FollowSource>(
        &self,
        caller: &Caller,
        connect: impl Future<Output = EtcdResult<S>>,
        order: TakeoverOrder<'_>,
    ) -> EtcdResult<TakeoverReport> {
        let started = self.clock.now();
        let share = |tenths: u32| order.timeout.map(|timeout| started + timeout / 10 * tenths);
        let compare_until = share(COMPARE_TENTHS);
        let fence_until = share(FENCE_TENTHS);
        let view = self.linearizable_view().await?;
        Rights::of(&*self.auth(&view)?, caller)?.check_root_or(|_| false)?;
        let no_migration = EtcdError::refused(
            "this cluster was not created with --follow: start it again on empty directories",
        );
        refuse_if(view.state.follow.is_none(), no_migration)?;
        let is_following = view.is_following();
        if order.is_forced || !is_following {
            let probe = async { facts_of(&connect.await?).await };
            return if order.is_forced {
                let facts = with_timeout(&*self.clock, FORCE_PROBE_TIME_MAX, probe).await;
                self.take_over_by_force(view, facts.and_then(Result::ok), order).await
            } else {
                repeat(&view.migration(), self.until(compare_until, probe).await)
            };
        }
        rules::check_not_stopped(&view.migration())?;
        drop(view);
        let source = self.until(compare_until, connect).await.map_err(|error| {
            no_takeover(EtcdError::other(format!(
                "{error}. If etcd is lost for good, `kiva etcd takeover --force` does without it"
            )))
        })?;
        self.take_over_from(&source, order, compare_until, fence_until).await
    }

    async fn take_over_by_force(
        &self,
        view: MvccView,
        source: Option<SourceFacts>,
        order: TakeoverOrder<'_>,
    ) -> EtcdResult<TakeoverReport> {
        let state = view.migration();
        let mut report = TakeoverReport {
            revision: view.state.revision,
            source_revision: source.as_ref().map_or(0, |facts| facts.header().revision),
            was_fenced: source.as_ref().is_some_and(|facts| !facts.fences.is_empty()),
            stop_reason: state.stop_reason.clone(),
            ..Default::default()
        };
        if !view.is_following() {
            if let Some(facts) = source.filter(|_| !state.is_forced) {
                rules::check_repeated(&state, &facts)?;
            }
            report.set_phase(TakeoverPhase::DoneBefore);
            return Ok(TakeoverReport { revision: state.revision, ..report });
        }
        drop(view);
        report.set_phase(TakeoverPhase::Planned);
        (order.report)(report.clone());
        if order.confirmation.await {
            let state = self.linearizable_view().await?.migration();
            self.send(rules::step(&state, FollowStage::TakenOver)).await?;
            report.revision = self.linearizable_view().await?.migration().revision;
            report.set_phase(TakeoverPhase::Done);
            tracing::warn!(report.revision, "took over by force: make sure that etcd is stopped");
        }
        Ok(report)
    }

    async fn take_over_from(
        &self,
        source: &dyn FollowSource,
        order: TakeoverOrder<'_>,
        compare_until: Option<Moment>,
        fence_until: Option<Moment>,
    ) -> EtcdResult<TakeoverReport> {
        let mut watch = source.watch(0);
        let start = async {
            events_of(watch.next().await.map(|first| vec![first]))?;
            Ok(source.status().await?.header.unwrap_or_default().revision)
        };
        let start = self.until(compare_until, start).await.map_err(no_takeover)?;
        let changes = &ChangeComparison::after(start);
        let report = TakeoverReport::default();
        let mut run = TakeoverRun { member: self, source, changes, report, fence: None };
        let steps = async {
            if let Some(state) = self.until(compare_until, run.prepare(order)).await? {
                let limit = self.clock.now() + FENCE_TIME_MAX;
                let limit = fence_until.map_or(limit, |until| until.min(limit));
                let late = EtcdError::other("the last changes have not arrived in time");
                let fenced = run.fence_and_compare(state);
                let time_left = limit.since(self.clock.now());
                with_timeout(&*self.clock, time_left, fenced).await.unwrap_or(Err(late))?;
            }
            Ok(())
        };
        // NB: the watch is polled first and last, so that no restart of the source goes unseen.
        let compared = match select(pin!(changes.run(self, watch)), pin!(steps)).await {
            Either::Left((Err(error), _)) => Err(error),
            Either::Right((compared, watch)) => {
                compared.and(watch.now_or_never().transpose().map(drop))
            }
        };
        match (compared, run.fence.take()) {
            (Ok(()), None) => Ok(run.report),
            (Ok(()), Some(fence)) => run.finish(fence).await,
            (Err(error), None) => Err(run.refusal(error)),
            (Err(error), Some(fence)) => Err(run.undo(fence, error).await),
        }
    }

    /// Gives up work at a time that derives from the caller's timeout.
    async fn until<T>(
        &self,
        deadline: Option<Moment>,
        work: impl Future<Output = EtcdResult<T>>,
    ) -> EtcdResult<T> {
        let Some(deadline) = deadline else { return work.await };
        let late = "etcd could not be compared within the timeout of this request: use `kiva etcd \
                    takeover`, or a longer --command-timeout";
        let done = with_timeout(&*self.clock, deadline.since(self.clock.now()), work).await;
        done.filter(|_| self.clock.now() <= deadline).unwrap_or(Err(EtcdError::other(late)))
    }
}

impl TakeoverRun<'_> {
    /// Compares everything, and begins an attempt if the plan is confirmed. Returns its state.
    async fn prepare(&mut self, order: TakeoverOrder<'_>) -> EtcdResult<Option<FollowState>> {
        let Self { member, source, .. } = *self;
        self.compare_rest().await?;
        let view = member.local_view()?;
        let count = move || view.range(&RangeRequest { count_only: true, ..prefix("") });
        let keys_total = member.blocking(count).await?.count.unsigned_abs();
        let progress =
            |keys| (order.report)(TakeoverReport { keys, keys_total, ..Default::default() });
        self.report.keys = member.compare_keys(source, &progress).await?;
        member.compare_leases(source, source.leases().await?).await?;
        member.compare_users(source).await?;
        self.catch_up().await?;
        self.report.set_phase(TakeoverPhase::Planned);
        (order.report)(self.report.clone());
        if !order.confirmation.await {
            return Ok(None);
        }
        let source = self.catch_up().await?.header().cluster_id;
        let caught_up_at = member.clock.now();
        let view = member.linearizable_view().await?;
        let begin =
            FollowStep { source, ..rules::step(&view.migration(), FollowStage::TakingOver) };
        let state = rules::advance(&view.migration(), view.state.revision, &begin)?;
        member.send(begin).await?;
        // After a stall changes have piled up, and the caller may have left unnoticed.
        let has_stalled = member.clock.now().since(caught_up_at) > FENCE_TIME_MAX;
        refuse_if(has_stalled, EtcdError::other("this cluster has stalled"))?;
        Ok(Some(state))
    }

    /// Rehearses the work of the writers' pause, until it is quick.
    async fn catch_up(&mut self) -> EtcdResult<SourceFacts> {
        let member = self.member;
        for _ in 0..COMPARE_ROUNDS_MAX {
            let started = member.clock.now();
            let facts = self.compare_rest().await?;
            if !rules::is_current(&*member.auth(&member.local_view()?)?, &facts.status) {
                member.compare_users(self.source).await?;
            } else if member.clock.now().since(started) <= CATCH_UP_TIME_MAX {
                return Ok(facts);
            }
        }
        Err(EtcdError::other("this cluster does not keep up with etcd: the pause would be long"))
    }

    /// Compares the changes so far, and the leases that only one side has.
    async fn compare_rest(&mut self) -> EtcdResult<SourceFacts> {
        let Self { member, source, changes, .. } = *self;
        let view = member.linearizable_view().await?;
        let (facts, leases) = try_join(facts_of(source), source.leases()).await?;
        if self.fence.is_none() {
            self.report.was_fenced = !facts.fences.is_empty();
        }
        rules::check_source(&view.state, &facts.header())?;
        if let Err(error) = rules::check_fences(self.cluster(), &view.migration(), &facts) {
            // The error has its own advice.
            self.report.was_fenced = false;
            return Err(error);
        }
        let revision = facts.header().revision;
        changes.reach(member, revision).await?;
        let own = member.reach(revision).await?.lease_ids()?;
        member.compare_leases(source, &own ^ &leases).await?;
        let view = member.linearizable_view().await?;
        if self.fence.is_some() {
            refuse_if(view.lease_ids()? != leases, EtcdError::other("the leases differ"))?;
        }
        let auth = member.auth(&view)?;
        self.report = TakeoverReport {
            revision,
            source_revision: revision,
            changes: changes.events(),
            leases: leases.len() as u64,
            users: auth.users.len() as u64,
            roles: auth.roles.len() as u64,
            is_auth_enabled: auth.is_enabled,
            ..self.report.clone()
        };
        Ok(facts)
    }

    async fn fence_and_compare(&mut self, state: FollowState) -> EtcdResult<()> {
        let Self { member, source, changes, .. } = *self;
        let id = rules::fence_id(self.cluster(), state.attempt);
        let sent_at = member.clock.now();
        let fence = self.fence.insert(SentFence { state, sent_at, is_acknowledged: false });
        source.alarm(alarm(AlarmAction::Activate, id)).await?;
        fence.is_acknowledged = true;
        let facts = self.compare_rest().await?;
        refuse_if(!facts.fences.contains(&id), EtcdError::other("etcd has been disarmed"))?;
        rules::check_revision(changes.received(), facts.header().revision)?;
        // Copying them takes a snapshot, which is too long for the pause.
        let are_current = rules::is_current(&*member.auth(&member.local_view()?)?, &facts.status);
        refuse_if(!are_current, EtcdError::other("the users of etcd have just changed"))
    }

    async fn finish(mut self, fence: SentFence) -> EtcdResult<TakeoverReport> {
        let Self { member, report: TakeoverReport { revision, .. }, .. } = self;
        let step = FollowStep { revision, ..rules::step(&fence.state, FollowStage::TakenOver) };
        if let Err(error) = member.send(step).await {
            // The step may still arrive, unless this one comes first.
            let _ = member.send(rules::step(&fence.state, FollowStage::Following)).await;
            let state = member.linearizable_view().await.map(|view| view.migration());
            match state.map(|state| rules::outcome_of(&state, fence.state.attempt)) {
                Ok(AttemptOutcome::Done) => {}
                Ok(AttemptOutcome::Failed) => return Err(self.undo(fence, error).await),
                Ok(AttemptOutcome::Open | AttemptOutcome::Overtaken) | Err(_) => {
                    return Err(EtcdError::other(format!(
                        "etcd refuses writes, and this cluster may have taken over: {error}. \
                         Repeat the takeover to find out"
                    )));
                }
            }
        }
        let pause = member.clock.now().since(fence.sent_at);
        tracing::warn!(revision, ?pause, "took over from etcd, which still answers reads: stop it");
        self.report.set_phase(TakeoverPhase::Done);
        Ok(TakeoverReport { pause_us: pause.as_micros() as u64, ..self.report })
    }

    /// Lifts the fence of an attempt that cannot take over any more.
    async fn undo(&self, fence: SentFence, error: EtcdError) -> EtcdError {
        let id = rules::fence_id(self.cluster(), fence.state.attempt);
        let lift = self.source.alarm(alarm(AlarmAction::Deactivate, id));
        // It expires otherwise.
        let end = self.member.send(rules::step(&fence.state, FollowStage::Following));
        let (lifted, _) = join(lift, end).await;
        // A fence without an answer may still be on its way.
        if lifted.is_ok() && fence.is_acknowledged {
            return self.refusal(error);
        }
        EtcdError::other(format!("no takeover: {error}. etcd may refuse writes: {DISARM}"))
    }

    fn refusal(&self, error: EtcdError) -> EtcdError {
        let error = no_takeover(error);
        if !self.report.was_fenced {
            return error;
        }
        EtcdError::refused(format!("{error}. An earlier attempt has fenced etcd: {DISARM}"))
    }

    fn cluster(&self) -> u64 {
        self.member.header(0).unwrap_or_default().cluster_id
    }
}

/// Answers a request that comes after the takeover.
fn repeat(state: &FollowState, source: EtcdResult<SourceFacts>) -> EtcdResult<TakeoverReport> {
    let unchecked = |error| {
        EtcdError::refused(format!(
            "this cluster has taken over before, and cannot check that etcd has taken no writes \
             since: {error}"
        ))
    };
    rules::check_repeated(state, &source.map_err(unchecked)?)?;
    Ok(TakeoverReport {
        phase: TakeoverPhase::DoneBefore.into(),
        revision: state.revision,
        source_revision: state.revision,
        was_fenced: true,
        ..Default::default()
    })
}

async fn facts_of(source: &dyn FollowSource) -> EtcdResult<SourceFacts> {
    let listed = source.alarm(alarm(AlarmAction::Get, 0));
    let (status, listed) = try_join(source.status(), listed).await?;
    Ok(SourceFacts { status, fences: listed.alarms.iter().map(|it| it.member_id).collect() })
}

fn alarm(action: AlarmAction, member_id: u64) -> AlarmRequest {
    AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() }
}

fn no_takeover(error: EtcdError) -> EtcdError {
    EtcdError::refused(format!("no takeover: {error}"))
}
