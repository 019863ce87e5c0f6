//! Detection of a member that runs on the wrong directory.
//!
//! **An older copy** has forgotten votes and acknowledged entries, so it must not take part. A
//! directory has a *generation*, a number in both of its Raft logs. The member saves the next one
//! at intervals, and then registers it in the member list. So no list, however outdated, is ever
//! ahead of the right directory. The next generation follows only once the leader has accepted the
//! present one: a copy never catches up, however often it is started.
//!
//! **An empty directory** makes a member that began alone create a second cluster. The nodes of the
//! first one keep calling its address, and that refuses the directory for good.
//!
//! Members tell each other what their lists say, because a wrong directory may be the one that
//! completes a majority, before there is a leader to refuse it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::future::join_all;
use kiva_base::clock::with_timeout;
use kiva_base::{Clock, ClusterId, PeerId};
use kiva_engine::{Engine, EngineError, WriteBatch};
use kiva_kv::BlockingPool;
use kiva_raftlog::{Log, LogBatch, LogWriteError, OpenedLog, Tombstone};
use kiva_raftstore::meta::{StoreIdent, load_ident};
use kiva_scheduler::limits::SCHEDULER_RETRY_PAUSE;
use kiva_scheduler::members::{Member, Members};
use kiva_scheduler::recovery::REFUSED_BY;
use kiva_scheduler::replica::{REGION, load_unless_damaged};
use kiva_scheduler::state::load_members;

use super::bootstrap::MemberError;
use super::port::{ClaimAnswer, MemberCalls, MemberClaim};
use crate::limits::MEMBER_CHECK_WAIT_MAX;

/// Facts in the Raft logs of a starting member.
#[derive(Clone, Copy, Default)]
pub struct MemberLogFacts {
    generation: u64,
    tombstone: Option<Tombstone>,
}

impl MemberLogFacts {
    /// Reads the logs of the scheduler's group and of etcd's, if that exists yet.
    pub fn read(scheduler: &OpenedLog, etcd: Option<&OpenedLog>) -> Self {
        let generation = |log: &OpenedLog| {
            let saved = log.ident.as_deref().and_then(|bytes| bytes.try_into().ok());
            saved.map_or(0, u64::from_be_bytes)
        };
        Self {
            generation: generation(scheduler).min(etcd.map_or(0, generation)),
            tombstone: scheduler.tombstones.get(&REGION).copied(),
        }
    }
}

/// Directory of a member, and what other nodes have said about it.
///
/// Invariant: both logs durably have `generation`, or a later one.
pub struct MemberDirectory {
    name: String,
    engine: Arc<dyn Engine>,
    tombstone: Option<Tombstone>,
    generation: AtomicU64,
    /// True once another member has known a later generation.
    is_older_copy: AtomicBool,
    /// Other cluster that has a member of this name at this address.
    rival: OnceLock<ClusterId>,
}

impl MemberDirectory {
    pub(super) fn new(name: String, engine: Arc<dyn Engine>, logs: MemberLogFacts) -> Self {
        Self {
            name,
            engine,
            tombstone: logs.tombstone,
            generation: logs.generation.into(),
            is_older_copy: false.into(),
            rival: OnceLock::new(),
        }
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    pub(super) fn rival(&self) -> Option<ClusterId> {
        self.rival.get().copied()
    }

    /// Handles what another member knows about this one, and answers in kind.
    pub fn on_claim(&self, claim: &MemberClaim) -> Result<ClaimAnswer, MemberError> {
        let view = self.engine.snapshot();
        let Some(ident) = load_ident(&*view)?.filter(|it| it.cluster == claim.cluster) else {
            if claim.name == self.name {
                self.rival.get_or_init(|| claim.cluster);
            }
            return Ok(ClaimAnswer::default());
        };
        let members = load_members(&*view)?;
        let sender = members.get(claim.sender);
        // A recovery may continue from an older copy on purpose. It removes all who know better.
        if sender.is_none() && members.knows(claim.sender) {
            return Ok(ClaimAnswer::default());
        }
        let is_older_copy = claim.member == ident.store && claim.generation > self.generation();
        self.is_older_copy.fetch_or(is_older_copy, Ordering::SeqCst);
        Ok(ClaimAnswer { claim: sender.map(|it| claim_about(it, ident)), is_older_copy })
    }

    /// Refuses a directory that shows by itself that it must not be used.
    pub(super) fn check(&self, ident: StoreIdent) -> Result<(), MemberError> {
        self.check_not_refused(Some(ident))?;
        let peer = PeerId::new(ident.store.get()).expect("ids are not zero");
        if self.tombstone.is_some_and(|it| it.covers(peer)) {
            return Err(MemberError::Removed);
        }
        // The logs may be older than the data beside them.
        let members = self.members()?;
        if members.get(ident.store).is_some_and(|own| own.generation > self.generation()) {
            return Err(MemberError::older_copy(ident.store));
        }
        Ok(())
    }

    /// Asks the other members before the replicas open. Waits while one of them is an older copy,
    /// which stops once it has heard that.
    pub(super) async fn verify(
        &self,
        ident: StoreIdent,
        calls: &dyn MemberCalls,
        clock: &dyn Clock,
    ) -> Result<(), MemberError> {
        let mut has_warned = false;
        loop {
            let copies = self.exchange_claims(ident, calls, clock, MEMBER_CHECK_WAIT_MAX).await?;
            if copies.is_empty() {
                return Ok(());
            }
            if !std::mem::replace(&mut has_warned, true) {
                let members = copies.join(", ");
                tracing::warn!(members, "waiting for members on older copies to stop");
            }
            clock.sleep(SCHEDULER_RETRY_PAUSE).await;
        }
    }

    /// Exchanges claims with the members that answer within `limit`. Fails if this one is an older
    /// copy, and returns the names of the others that are.
    pub(super) async fn exchange_claims(
        &self,
        ident: StoreIdent,
        calls: &dyn MemberCalls,
        clock: &dyn Clock,
        limit: Duration,
    ) -> Result<Vec<String>, MemberError> {
        let members = self.members()?;
        let others = members.present().filter(|it| it.id != ident.store);
        let answers = join_all(others.map(|other| async move {
            let call = calls.check_member(&other.peer_address, claim_about(other, ident));
            (other, with_timeout(clock, limit, call).await.flatten().unwrap_or_default())
        }));
        let mut copies = Vec::new();
        for (other, answer) in answers.await {
            if let Some(claim) = &answer.claim {
                self.on_claim(claim)?;
            }
            if answer.is_older_copy {
                copies.push(other.name.clone());
            }
        }
        if self.is_older_copy.load(Ordering::SeqCst) {
            return Err(MemberError::older_copy(ident.store));
        }
        Ok(copies)
    }

    /// Returns the member list, which is empty while it is repaired.
    fn members(&self) -> Result<Members, MemberError> {
        Ok(load_unless_damaged(&*self.engine.snapshot(), load_members)?.unwrap_or_default())
    }

    /// Saves the next generation. A failure of a disk stops the member elsewhere.
    pub(super) async fn advance(&self, logs: [Log; 2], pool: &dyn BlockingPool) {
        let next = self.generation().saturating_add(1);
        let engine = self.engine.clone();
        let (done, saved) = oneshot::channel();
        pool.run(Box::new(move || {
            // The generations of the others have to be known before the log is replayed.
            let is_saved = engine.flush().is_ok() && save_generation(&logs, next).is_ok();
            let _ = done.send(is_saved);
        }));
        if saved.await == Ok(true) {
            self.generation.store(next, Ordering::SeqCst);
        }
    }

    /// Repeats a refusal that an earlier start has saved.
    pub(super) fn check_not_refused(&self, ident: Option<StoreIdent>) -> Result<(), MemberError> {
        let (family, key) = REFUSED_BY;
        let saved = self.engine.snapshot().get(family, key)?;
        let saved = saved.as_deref().and_then(|bytes| bytes.try_into().ok());
        match (saved.map(u64::from_be_bytes).and_then(ClusterId::new), ident) {
            (None, _) => Ok(()),
            (Some(by), Some(own)) if by == own.cluster => Err(MemberError::older_copy(own.store)),
            (Some(by), _) => Err(MemberError::SecondCluster(by)),
        }
    }

    /// Saves that the nodes of a cluster refuse this directory: the next start may not hear them.
    pub(super) fn save_refusal(&self, by: ClusterId) -> Result<(), EngineError> {
        let (family, key) = REFUSED_BY;
        let mut batch = WriteBatch::new();
        batch.put(family, key, &by.get().to_be_bytes());
        self.engine.write(&batch)?;
        self.engine.flush()
    }
}

fn claim_about(member: &Member, sender: StoreIdent) -> MemberClaim {
    MemberClaim {
        cluster: sender.cluster,
        sender: sender.store,
        member: member.id,
        name: member.name.clone(),
        generation: member.generation,
    }
}

fn save_generation(logs: &[Log], generation: u64) -> Result<(), LogWriteError> {
    let mut batch = LogBatch::new();
    batch.save_ident(&generation.to_be_bytes());
    logs.iter().try_for_each(|log| log.sync(&log.write(&batch)?))
}

#[cfg(test)]
mod tests {
    use kiva_base::StoreId;
    use kiva_engine::memory::MemoryEngine;
    use kiva_raftstore::meta::save_ident;
    use kiva_scheduler::ApiVersion;
    use kiva_scheduler::state::StateCommand;

    use super::*;

    fn ident(cluster: u64, member: u64) -> StoreIdent {
        let cluster = ClusterId::new(cluster).unwrap();
        StoreIdent { cluster, store: StoreId::new(member).unwrap(), api: ApiVersion::V1 }
    }

    fn member(id: u64, generation: u64) -> Member {
        let founder = Member::founder(format!("m{id}"), String::new(), String::new());
        Member { id: StoreId::new(id).unwrap(), generation, is_removed: id == 3, ..founder }
    }

    /// Member 1 of cluster 7, whose list has generation 5 for all. Member 3 was removed.
    fn directory(generation: u64) -> MemberDirectory {
        let engine = Arc::new(MemoryEngine::new());
        let mut batch =
            StateCommand::PutMembers([1, 2, 3].map(|id| member(id, 5)).into()).records();
        save_ident(&ident(7, 1), &mut batch);
        engine.write(&batch).unwrap();
        MemberDirectory::new("m1".into(), engine, MemberLogFacts { generation, tombstone: None })
    }

    #[test]
    fn only_a_later_generation_from_a_member_of_the_cluster_shows_an_older_copy() {
        let is_older = |about, sender| {
            directory(5).on_claim(&claim_about(&about, sender)).unwrap().is_older_copy
        };
        assert!(is_older(member(1, 6), ident(7, 2)));
        assert!(is_older(member(1, 6), ident(7, 4)), "the sender has joined after the copy");
        assert!(!is_older(member(1, 5), ident(7, 2)));
        assert!(!is_older(member(1, 6), ident(7, 3)), "the sender was removed");
        assert!(!is_older(member(4, 6), ident(7, 2)), "the address had another member");
        assert!(!is_older(member(1, 6), ident(8, 2)));
    }

    #[test]
    fn logs_that_are_older_than_the_data_are_refused() {
        directory(5).check(ident(7, 1)).unwrap();
        assert!(matches!(directory(4).check(ident(7, 1)), Err(MemberError::OlderCopy(_))));
    }

    #[test]
    fn another_cluster_is_a_rival_only_for_a_member_of_the_same_name() {
        let directory = directory(5);
        directory.on_claim(&claim_about(&member(2, 0), ident(8, 4))).unwrap();
        directory.on_claim(&claim_about(&member(1, 0), ident(7, 2))).unwrap();
        assert_eq!(directory.rival(), None);
        directory.on_claim(&claim_about(&member(1, 0), ident(8, 4))).unwrap();
        assert_eq!(directory.rival(), ClusterId::new(8));
    }
}
