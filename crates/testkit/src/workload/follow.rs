//! Migration from a model of etcd, which takes writes unless it is fenced.
//!
//! An operator asks for the takeover until it succeeds, or is refused for good. The operator also
//! rehearses, gives up waiting, disarms the source to stay there, restores it, and asks again after
//! a success.
//!
//! - The source is changed only while the operator waits for an answer.
//! - After an OK the source is fenced, and the cluster has its revisions, leases and users.
//! - Both take writes only if the operator has disarmed the source.
//! - A refusal for good has a cause.

mod source;

use std::collections::BTreeSet;
use std::error::Error;
use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::select;
use kiva_base::clock::with_timeout;
use kiva_base::{Clock, IgnorePoison, StoreId};
use kiva_etcd::follow::TakeoverOrder;
use kiva_etcd::keys::prefix;
use kiva_etcd::pb::*;
use kiva_etcd::{EtcdError, EtcdMember, EtcdResult};

use super::etcd::{EtcdCall, EtcdReply};
use super::{ClientTask, RETRY_PAUSE, Workload, WorkloadClient};
use crate::sim::{Probability, SimRng};
pub(crate) use source::SourceConnection;
use source::{SourceModel, TTLS};

/// Timeout that a put of the key announces.
const PUT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Workload of a migration. Clones share the source.
#[derive(Clone, Debug, Default)]
pub struct FollowWorkload(Arc<Mutex<MigrationModel>>);

/// Request for a takeover, with the mishap that it meets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TakeoverCase {
    Put,
    Command,
    Rehearsal,
    /// The operator leaves at a random time.
    Timeout,
    /// The operator leaves just after the source has been fenced.
    TimeoutAtFence,
    /// The source is restored between comparison and fence.
    Restore,
    /// Last resort of a cluster that has stopped following.
    Force,
}

/// End of the operator's attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MigrationEnd {
    TakenOver,
    /// The source has moved on after a takeover.
    Outdated,
    /// The source has been restored or replaced.
    Stopped,
}

#[derive(Debug, Default)]
struct MigrationModel {
    source: SourceModel,
    backup: SourceModel,
    /// Number of calls of the source, which seeds their delays and failures.
    calls: u64,
    /// Request for whose answer the operator waits, with its number.
    asking: Option<(u64, TakeoverCase)>,
    /// Member that has just fenced the source.
    fenced_by: Option<StoreId>,
    restores: u64,
    /// Number of times that the operator has removed a fence.
    disarms: u64,
    /// Number of takeovers that have begun on a member and have not returned.
    unfinished: u64,
    end: Option<MigrationEnd>,
    is_stopped: bool,
}

impl MigrationModel {
    fn fence(&mut self, id: u64, member: StoreId) {
        let (_, case) = self.asking.expect("the source is fenced while nobody asks for it");
        let may_fence = !matches!(case, TakeoverCase::Rehearsal | TakeoverCase::Force);
        assert!(may_fence, "the source is fenced for {case:?}");
        self.source.fences.insert(id);
        self.fenced_by = Some(member);
        self.asking.take_if(|_| case == TakeoverCase::TimeoutAtFence);
    }

    fn lift_fence(&mut self, id: u64) {
        assert!(self.asking.is_some(), "a fence is lifted while nobody asks for a takeover");
        self.source.fences.remove(&id);
    }

    fn disarm(&mut self) {
        self.disarms += u64::from(self.source.is_fenced());
        self.source.fences.clear();
    }

    /// Restores the backup, at times as another cluster. It may overtake its former revision before
    /// any member looks.
    fn restore(&mut self, rng: &mut SimRng) {
        self.disarm();
        let undone = self.source.revisions.len().abs_diff(self.backup.revisions.len());
        self.source = self.backup.clone();
        self.source.replacements += u64::from(rng.happens(Probability::percent(20)));
        self.restores += 1;
        for _ in 0..[0, 2 * undone][rng.index(2)] {
            self.source.change(rng);
        }
    }
}

/// Repeats a call on random members until it succeeds.
async fn insist(client: &mut WorkloadClient, call: EtcdCall) -> EtcdReply {
    loop {
        match client.kv.call_etcd(client.rng.next_u64(), call.clone()).await {
            Ok(reply) => return reply,
            Err(error) => assert_ne!(error, EtcdError::FUTURE_REVISION, "a revision is lost"),
        }
        client.clock.sleep(RETRY_PAUSE).await;
    }
}

impl FollowWorkload {
    fn model(&self) -> MutexGuard<'_, MigrationModel> {
        self.0.lock().ignore_poison()
    }

    /// Returns true once after this member has fenced the source: a good moment for a crash.
    pub(crate) fn has_just_fenced(&self, member: StoreId) -> bool {
        self.model().fenced_by.take_if(|it| *it == member).is_some()
    }

    /// Serves a request of the operator. As a server does, drops it when its caller has gone.
    pub(crate) async fn serve(
        &self,
        member: &EtcdMember,
        clock: Arc<dyn Clock>,
        number: u64,
    ) -> EtcdResult<EtcdReply> {
        let asked = || self.model().asking.filter(|it| it.0 == number);
        let (_, case) = asked().ok_or(EtcdError::TIMEOUT)?;
        let source = SourceConnection { workload: self.clone(), member: member.id(), clock };
        let mut takeover = pin!(self.take_over(member, source, case));
        self.model().unfinished += 1;
        let served = poll_fn(|context| match asked() {
            Some(_) => takeover.as_mut().poll(context),
            None => Poll::Ready(Err(EtcdError::TIMEOUT)),
        });
        let served = served.await;
        self.model().unfinished -= 1;
        served.map(EtcdReply::Takeover)
    }

    /// Returns true for a takeover, and false for a rehearsal that has found no difference.
    async fn take_over(
        &self,
        member: &EtcdMember,
        source: SourceConnection,
        case: TakeoverCase,
    ) -> EtcdResult<bool> {
        let caller = Caller::default();
        let clock = source.clock.clone();
        let mut rng = SimRng::from_seed(self.model().calls);
        let connect = ready(Ok(source));
        let confirmation = Box::pin(async move {
            clock.sleep(Duration::from_millis(rng.number(0..300))).await;
            if case == TakeoverCase::Restore && !self.model().source.is_fenced() {
                self.model().restore(&mut rng);
            }
            case != TakeoverCase::Rehearsal
        });
        if case == TakeoverCase::Force {
            return member.take_over_by_key(&caller, connect, b"force", None).await.map(|_| true);
        } else if case == TakeoverCase::Put {
            member.take_over_by_key(&caller, connect, b"now", Some(PUT_TIMEOUT)).await?;
        } else {
            let order =
                TakeoverOrder { is_forced: false, timeout: None, report: &|_| (), confirmation };
            if member.take_over(&caller, connect, order).await?.phase() == TakeoverPhase::Planned {
                return Ok(false);
            }
        }
        let view = member.linearizable_view().await?;
        let source = self.model().source.clone();
        assert!(source.is_fenced(), "the takeover says OK, and the source takes writes");
        let keys = view.range(&RangeRequest { revision: source.revision(), ..prefix("") });
        assert_eq!(keys.map(|it| it.kvs), Ok(source.keys.into_values().collect()), "keys");
        assert_eq!(member.auth(&view)?.users, source.users, "users");
        Ok(true)
    }

    async fn write_to_source(self, mut client: WorkloadClient) {
        while self.model().end.is_none() {
            if !self.model().source.is_fenced() {
                let mut model = self.model();
                model.source.change(&mut client.rng);
                if client.rng.happens(Probability::percent(5)) {
                    model.backup = model.source.clone();
                }
            }
            client.clock.sleep(Duration::from_millis(client.rng.number(0..100))).await;
        }
    }

    async fn write_early(self, mut client: WorkloadClient) {
        let put = PutRequest { key: "impatient".into(), ..Default::default() };
        let put = EtcdCall::Kv(Operation::RequestPut(put));
        while self.model().end.is_none() {
            if client.kv.call_etcd(client.rng.next_u64(), put.clone()).await.is_ok() {
                let model = self.model();
                assert!(model.source.is_fenced() || model.disarms > 0, "both clusters take writes");
                return;
            }
            client.clock.sleep(RETRY_PAUSE).await;
        }
    }

    async fn operate(self, mut client: WorkloadClient) {
        for number in 0.. {
            client.clock.sleep(Duration::from_millis(client.rng.number(0..1_000))).await;
            let end = self.ask(&mut client, number).await;
            let mut model = self.model();
            // At times the operator has missed the answer.
            if end.is_some() && (model.is_stopped || client.rng.happens(Probability::percent(60))) {
                model.end = end;
                return;
            }
            match client.rng.index(12) {
                _ if model.is_stopped => {}
                0 => model.restore(&mut client.rng),
                1..6 => model.disarm(),
                _ => {}
            }
        }
    }

    /// Asks a member for the takeover. Returns `None` unless the answer is final.
    async fn ask(&self, client: &mut WorkloadClient, number: u64) -> Option<MigrationEnd> {
        let case = match client.rng.index(12) {
            _ if self.model().is_stopped => TakeoverCase::Command,
            0..2 => TakeoverCase::Put,
            2 => TakeoverCase::Command,
            3..5 => TakeoverCase::Rehearsal,
            5..8 => TakeoverCase::Timeout,
            8..11 => TakeoverCase::TimeoutAtFence,
            _ => TakeoverCase::Restore,
        };
        let patience = match case {
            TakeoverCase::Timeout => Duration::from_millis(client.rng.number(0..600)),
            _ => PUT_TIMEOUT,
        };
        self.model().asking = Some((number, case));
        let call = client.kv.call_etcd(client.rng.next_u64(), EtcdCall::Takeover(number));
        let left = async {
            while self.model().asking.is_some() {
                client.clock.sleep(RETRY_PAUSE).await;
            }
            Err(EtcdError::TIMEOUT)
        };
        let answer = async { select(call, pin!(left)).await.factor_first().0 };
        let answer = with_timeout(&*client.clock, patience, answer).await;
        let mut model = self.model();
        model.asking = None;
        match answer? {
            Ok(EtcdReply::Takeover(is_done)) => is_done.then_some(MigrationEnd::TakenOver),
            Ok(other) => panic!("unexpected reply: {other:?}"),
            Err(error) if error.text.contains("has moved on") => {
                assert!(model.disarms > 0, "the source has stayed fenced: {error}");
                Some(MigrationEnd::Outdated)
            }
            Err(error) if error.text.contains("has stopped following") => {
                assert!(model.restores > 0, "the source is the same: {error}");
                Some(MigrationEnd::Stopped)
            }
            Err(_) => None,
        }
    }

    async fn compare(self, mut client: WorkloadClient) {
        if self.model().end == Some(MigrationEnd::Stopped) {
            self.model().asking = Some((u64::MAX, TakeoverCase::Force));
            insist(&mut client, EtcdCall::Takeover(u64::MAX)).await;
        }
        if self.model().end != Some(MigrationEnd::TakenOver) {
            return;
        }
        let source = self.model().source.clone();
        for (revision, (_, expected)) in (2..).zip(source.revisions) {
            let read =
                EtcdCall::Kv(Operation::RequestRange(RangeRequest { revision, ..prefix("") }));
            let found = insist(&mut client, read).await;
            let EtcdReply::Kv(_, OperationResult::ResponseRange(found)) = found else {
                panic!("unexpected reply: {found:?}")
            };
            assert_eq!(found.kvs, expected, "revision {revision}");
        }
        client.clock.sleep(Duration::from_secs(3 * TTLS[0].unsigned_abs())).await;
        let listed =
            insist(&mut client, EtcdCall::Command(Op::LeaseLeases(Default::default()))).await;
        let EtcdReply::Commands(replies) = listed else { panic!("unexpected reply: {listed:?}") };
        let Some(Outcome::Leases(listed)) = &replies[0].outcome else { panic!("{replies:?}") };
        let mut lasting = source.leases;
        lasting.retain(|_, ttl| *ttl == TTLS[1]);
        assert_eq!(
            BTreeSet::from_iter(listed.leases.iter().map(|it| it.id)),
            lasting.into_keys().collect(),
            "leases"
        );
    }
}

impl Workload for FollowWorkload {
    fn name(&self) -> &'static str {
        "follow"
    }

    fn clients(&self) -> u64 {
        3
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        match client.number {
            0 => Box::pin(self.clone().write_to_source(client)),
            1 => Box::pin(self.clone().operate(client)),
            _ => Box::pin(self.clone().write_early(client)),
        }
    }

    fn stop(&self) {
        self.model().is_stopped = true;
    }

    /// A violation panics, which ends the run.
    fn has_failed(&self) -> bool {
        false
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        Box::pin(self.clone().compare(client))
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let model = self.model();
        let count = |end| u64::from(model.end == Some(end));
        Ok(format!(
            "{} revisions, {} takeovers, {} outdated, {} stopped, {} disarms, {} crashes",
            model.source.revisions.len(),
            count(MigrationEnd::TakenOver),
            count(MigrationEnd::Outdated),
            count(MigrationEnd::Stopped),
            model.disarms,
            model.unfinished,
        ))
    }
}
