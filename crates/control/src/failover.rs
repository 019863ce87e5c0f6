//! Failover of a store between the members of the scheduler.
//!
//! Every member accepts every call, because followers forward it to the leader. A store stays with
//! one member until a call fails, or until the others name a new leader while it is silent. A
//! member that is only slow is kept: the others forward to it, and name it.
//!
//! A stream stays on the connection on which it was opened. Its owner opens it again when
//! [`MemberFailover::superseded`] returns.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::future::select;
use futures_util::stream::FuturesUnordered;
use kiva_base::clock::with_timeout;
use kiva_base::{Clock, ClusterId, IgnorePoison};
use kiva_scheduler::limits::SCHEDULER_TIMEOUT;

use crate::error::{SchedulerCallResult, SchedulerClientError};
use crate::limits::SCHEDULER_SLOW_CALL;
use crate::signal::Signal;

const CALL: &str = "GetMembers";

/// Port to single members.
#[async_trait]
pub trait MemberLookup: Send + Sync {
    /// Asks the member at `url` for all members. Fails unless it reaches a leader.
    async fn members_at(&self, url: &str) -> SchedulerCallResult<MemberUrls>;
}

/// Members of a scheduler, as one of them lists them.
pub struct MemberUrls {
    /// Id of their cluster.
    pub cluster: u64,
    /// Member id of the leader.
    pub leader: u64,
    /// URLs for clients.
    pub urls: Vec<String>,
}

/// Choice of the member that gets the calls of a store.
pub struct MemberFailover {
    cluster: ClusterId,
    lookup: Arc<dyn MemberLookup>,
    clock: Arc<dyn Clock>,
    known: Mutex<KnownMembers>,
    switched: Signal,
    /// Notified when a call has waited for [`SCHEDULER_SLOW_CALL`].
    slow_call: Signal,
}

struct KnownMembers {
    /// Never empty, and never shrinks.
    urls: Vec<String>,
    /// Position of the member in use.
    active: usize,
    switches: u64,
}

/// Member that has answered for the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ServingMember {
    position: usize,
    /// Member id of the leader.
    leader: u64,
}

impl MemberFailover {
    /// Starts with the member of `cluster` at `url`.
    pub fn new(
        cluster: ClusterId,
        url: String,
        lookup: Arc<dyn MemberLookup>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let known = Mutex::new(KnownMembers { urls: vec![url], active: 0, switches: 0 });
        Self {
            cluster,
            lookup,
            clock,
            known,
            switched: Signal::default(),
            slow_call: Signal::default(),
        }
    }

    /// Returns the cluster of the members.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns how often the member in use has changed.
    pub fn switches(&self) -> u64 {
        self.known().switches
    }

    /// Adds members.
    pub fn add(&self, urls: impl IntoIterator<Item = String>) {
        let mut known = self.known();
        for url in urls {
            if !known.urls.contains(&url) {
                known.urls.push(url);
            }
        }
    }

    /// Runs `call` with the URL of the member in use. After a failure, switches to the next member
    /// unless another call has switched already.
    pub async fn call<F: Future>(
        &self,
        call: impl FnOnce(String) -> F,
        is_failure: impl FnOnce(&F::Output) -> bool,
    ) -> F::Output {
        let active = self.known().active;
        let url = self.known().urls[active].clone();
        let mut call = pin!(call(url));
        let answer = match with_timeout(&*self.clock, SCHEDULER_SLOW_CALL, &mut call).await {
            Some(answer) => answer,
            None => {
                self.slow_call.notify();
                call.await
            }
        };
        let known = self.known();
        if is_failure(&answer) && known.active == active {
            self.switch_to((active + 1) % known.urls.len(), known);
        }
        answer
    }

    /// Fetches the current members through the one in use, and adds them. Fails if that belongs to
    /// another cluster.
    pub async fn refresh(&self) -> SchedulerCallResult<()> {
        self.call(|url| self.ask(url), Result::is_err).await.map(drop)
    }

    /// Switches to the first member that answers for a leader.
    pub(crate) async fn choose(&self) -> SchedulerCallResult<ServingMember> {
        let member = self.ask_all().await?;
        self.switch_to(member.position, self.known());
        Ok(member)
    }

    /// Returns when streams that were opened to `member` have to be opened again: it is no longer
    /// in use, or the scheduler has another leader. For one caller at a time.
    pub(crate) async fn superseded(&self, member: ServingMember) {
        let switched = pin!(async {
            while self.known().active == member.position {
                self.switched.notified().await;
            }
        });
        let new_leader = pin!(async {
            loop {
                self.slow_call.notified().await;
                if let Ok(other) = self.ask_all().await
                    && other.leader != member.leader
                {
                    return self.switch_to(other.position, self.known());
                }
            }
        });
        select(switched, new_leader).await;
    }

    /// Asks all members at once, because each one that is gone or lacks a majority takes seconds.
    async fn ask_all(&self) -> SchedulerCallResult<ServingMember> {
        let urls = self.known().urls.clone();
        let ask = |(position, url)| async move { (position, self.ask(url).await) };
        let mut answers =
            FuturesUnordered::from_iter(urls.clone().into_iter().enumerate().map(ask));
        let mut is_refused = false;
        let mut reasons = Vec::new();
        while let Some((position, answer)) = answers.next().await {
            let error = match answer {
                Ok(leader) => return Ok(ServingMember { position, leader }),
                Err(error) => error,
            };
            is_refused |= !error.is_temporary();
            reasons.push(format!("{}: {}", urls[position], error.into_reason()));
        }
        let error = if is_refused {
            SchedulerClientError::refused
        } else {
            SchedulerClientError::unanswered
        };
        Err(error(CALL, reasons.join("; ")))
    }

    /// Adds the members that the one at `url` knows, and returns the id of their leader.
    async fn ask(&self, url: String) -> SchedulerCallResult<u64> {
        let list =
            with_timeout(&*self.clock, SCHEDULER_TIMEOUT, self.lookup.members_at(&url)).await;
        let MemberUrls { cluster, leader, urls } =
            list.ok_or_else(|| SchedulerClientError::unanswered(CALL, "no answer in time"))??;
        if cluster != self.cluster.get() {
            let own = self.cluster;
            let reason =
                format!("it belongs to cluster {cluster}, and this store to cluster {own}");
            return Err(SchedulerClientError::refused(CALL, reason));
        }
        self.add(urls);
        Ok(leader)
    }

    fn switch_to(&self, position: usize, mut known: MutexGuard<'_, KnownMembers>) {
        if std::mem::replace(&mut known.active, position) != position {
            known.switches += 1;
            self.switched.notify();
        }
    }

    fn known(&self) -> MutexGuard<'_, KnownMembers> {
        self.known.lock().ignore_poison()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use kiva_base::ManualClock;

    use super::*;
    use Behaviour::*;

    const OURS: u64 = 7;

    #[derive(Clone, Copy)]
    enum Behaviour {
        Answers { cluster: u64, leader: u64 },
        Refuses,
        Silent,
    }

    const fn names(leader: u64) -> Behaviour {
        Answers { cluster: OURS, leader }
    }

    /// Members whose URLs are their positions.
    #[async_trait]
    impl MemberLookup for Mutex<Vec<Behaviour>> {
        async fn members_at(&self, url: &str) -> SchedulerCallResult<MemberUrls> {
            let behaviour = self.lock().unwrap()[url.parse::<usize>().unwrap()];
            match behaviour {
                Answers { cluster, leader } => Ok(MemberUrls { cluster, leader, urls: Vec::new() }),
                Refuses => Err(SchedulerClientError::unanswered(CALL, "not leader")),
                Silent => std::future::pending().await,
            }
        }
    }

    /// Chooses one of the members `before`, which then behave like `after`.
    fn choose(
        before: &[Behaviour],
        after: &[Behaviour],
    ) -> (MemberFailover, ServingMember, Arc<ManualClock>) {
        let members = Arc::new(Mutex::new(before.to_vec()));
        let clock = Arc::new(ManualClock::default());
        let cluster = ClusterId::new(OURS).unwrap();
        let failover = MemberFailover::new(cluster, "0".into(), members.clone(), clock.clone());
        failover.add((0..before.len()).map(|it| it.to_string()));
        let member = failover.choose().now_or_never().unwrap().unwrap();
        *members.lock().unwrap() = after.to_vec();
        (failover, member, clock)
    }

    #[test]
    fn the_majority_is_found_behind_silent_members_and_another_cluster() {
        let other = Answers { cluster: 8, leader: 1 };
        let (failover, member, _) =
            choose(&[other, Silent, Refuses, names(4)], &[other, Refuses, Refuses, Refuses]);
        assert_eq!(member, ServingMember { position: 3, leader: 4 });
        let error = failover.choose().now_or_never().unwrap().unwrap_err();
        assert!(!error.is_temporary());
        assert!(error.to_string().contains("to cluster 8, and this store to cluster 7"), "{error}");
    }

    #[test]
    fn streams_follow_when_any_call_switches_the_member() {
        let (failover, member, _) = choose(&[names(1), Refuses], &[Refuses, Refuses]);
        assert!(failover.superseded(member).now_or_never().is_none());
        failover.refresh().now_or_never().unwrap().unwrap_err();
        assert!(failover.superseded(member).now_or_never().is_some());
    }

    #[test]
    fn a_slow_member_is_left_before_its_call_fails_only_for_a_new_leader() {
        for (leader, active) in [(3, 2), (1, 0)] {
            let (failover, member, clock) =
                choose(&[names(1), Refuses, Refuses], &[Silent, Refuses, names(leader)]);
            let mut call = pin!(failover.refresh());
            for _ in 0..2 {
                assert!(call.as_mut().now_or_never().is_none());
                clock.advance(SCHEDULER_SLOW_CALL);
            }
            assert_eq!(failover.superseded(member).now_or_never().is_some(), leader != 1);
            assert_eq!(failover.known().active, active);
        }
    }
}
