//! Consistency check: compares the replicas of a region.
//!
//! Every store with a replica returns a checksum of its data and the index of the last applied
//! entry. Replicas are comparable only at the same entry, so the requests are repeated until the
//! indexes agree. Under a heavy write load they rarely do; the result [`ComparisonVerdict::Moving`]
//! is no sign of damage.
//!
//! Data that stores remove on their own is skipped: values that have expired or will expire within
//! [`EXPIRY_MARGIN`], and all MVCC versions but the newest. While a range is being destroyed, its
//! replicas differ.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
pub use kiva_api::placement::{ColumnFamilyDigest, ReplicaDigest};
use kiva_base::{Peer, RegionId, StoreId};

use crate::Client;
use crate::error::SchedulerError;
use crate::rpc::CallError;

/// Minimum remaining TTL of a compared value, longer than the clock skew between machines.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
/// First delay between attempts, doubled each time.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
/// Maximum delay. A follower learns the commit index within a heartbeat.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);
/// Maximum number of attempts while a store is unreachable and the others are idle.
const UNREACHABLE_ATTEMPTS_MAX: u32 = 4;

/// Answer of one store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaAnswer {
    /// Peer on that store.
    pub peer: Peer,
    /// Checksums, or the reason for their absence.
    pub digest: Result<ReplicaDigest, String>,
}

/// Result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ComparisonVerdict {
    /// All replicas are equal.
    Same,
    /// Stores that differ from the first one that answered, at the same applied entry. The
    /// comparison does not show which replica is correct.
    Different(Vec<StoreId>),
    /// No difference found, but some replicas did not answer.
    Incomplete,
    /// The replicas never had the same applied index.
    Moving,
}

/// Comparison of the replicas of one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comparison {
    /// Region id.
    pub region: RegionId,
    /// Leader of the region.
    pub leader: Option<Peer>,
    /// Last answer of each store, the leader's first.
    pub answers: Vec<ReplicaAnswer>,
    /// Result.
    pub verdict: ComparisonVerdict,
}

impl Client {
    /// Compares the replicas of a region; `None` if the region does not exist. Takes as long as
    /// reading the region, and at most about [`Options::timeout`](crate::Options::timeout).
    pub async fn compare_replicas(
        &self,
        id: RegionId,
    ) -> Result<Option<Comparison>, SchedulerError> {
        let core = &self.core;
        let deadline = core.clock.now() + core.timeout;
        let mut pause = RETRY_DELAY_MIN;
        for attempt in 1.. {
            let Some(found) = self.scheduler().region(id).await? else {
                return Ok(None);
            };
            let mut peers = found.region.peers.clone();
            peers.sort_by_key(|peer| (Some(*peer) != found.leader, peer.store));
            let remaining = deadline.since(core.clock.now()).max(RETRY_DELAY_MAX);
            let margin = EXPIRY_MARGIN.as_millis() as u64;
            let readable_at_ms = core.clock.wall_ms().saturating_add(margin);
            let fetch = |peer: Peer| self.fetch_digest(peer, id, readable_at_ms, remaining);
            let answers = join_all(peers.into_iter().map(fetch)).await;
            let verdict = compare_digests(&answers);
            let is_final = match verdict {
                ComparisonVerdict::Same | ComparisonVerdict::Different(_) => true,
                ComparisonVerdict::Incomplete => attempt >= UNREACHABLE_ATTEMPTS_MAX,
                ComparisonVerdict::Moving => false,
            };
            if is_final || core.clock.now() + pause >= deadline {
                let leader = found.leader;
                return Ok(Some(Comparison { region: id, leader, answers, verdict }));
            }
            core.clock.sleep(pause).await;
            pause = (pause * 2).min(RETRY_DELAY_MAX);
        }
        unreachable!("attempts end with their deadline")
    }

    async fn fetch_digest(
        &self,
        peer: Peer,
        region: RegionId,
        readable_at_ms: u64,
        timeout: Duration,
    ) -> ReplicaAnswer {
        let digest_result = async {
            let store = self.scheduler().store(peer.store).await.map_err(|e| e.to_string())?;
            let store = Arc::new(store.ok_or("the scheduler does not know this store")?);
            let digest = self.core.stores.digest(&store, region, readable_at_ms, timeout).await;
            match digest {
                Ok(Some(digest)) => Ok(digest),
                Ok(None) => Err("no data yet".to_owned()),
                Err(CallError::Unserved(_)) => {
                    Err("not supported; the store is older than this client".to_owned())
                }
                Err(error) => Err(error.to_string()),
            }
        };
        ReplicaAnswer { peer, digest: digest_result.await }
    }
}

/// Evaluates the answers of all replicas.
fn compare_digests(answers: &[ReplicaAnswer]) -> ComparisonVerdict {
    let digests: Vec<_> = answers
        .iter()
        .filter_map(|answer| Some((answer.peer.store, answer.digest.as_ref().ok()?)))
        .collect();
    let Some(((_, first), others)) = digests.split_first() else {
        return ComparisonVerdict::Incomplete;
    };
    if others.iter().any(|(_, other)| other.applied != first.applied) {
        return ComparisonVerdict::Moving;
    }
    let different = others.iter().filter(|(_, other)| other != first).map(|(store, _)| *store);
    let different: Vec<_> = different.collect();
    match (different.is_empty(), digests.len() == answers.len()) {
        (false, _) => ComparisonVerdict::Different(different),
        (true, true) => ComparisonVerdict::Same,
        (true, false) => ComparisonVerdict::Incomplete,
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::{Epoch, PeerId, PeerRole, RaftTerm, fixtures};

    use super::*;

    fn answer(store: u64, digest: Result<(u64, u64), &str>) -> ReplicaAnswer {
        let id = PeerId::new(store + 100).unwrap();
        let on = StoreId::new(store).unwrap();
        let peer = Peer { id, store: on, role: PeerRole::Voter };
        let digest = digest.map_err(str::to_owned).map(|(index, hash)| ReplicaDigest {
            region: fixtures::region(2, "", "", Epoch::FIRST, Vec::new()),
            applied: (RaftTerm(5), index),
            families: vec![ColumnFamilyDigest {
                family: "default".into(),
                pairs: 1,
                bytes: 2,
                hash,
            }],
        });
        ReplicaAnswer { peer, digest }
    }

    fn verdict(digests: &[Result<(u64, u64), &str>]) -> ComparisonVerdict {
        let answers = digests.iter().zip(1..).map(|(digest, store)| answer(store, *digest));
        compare_digests(&answers.collect::<Vec<_>>())
    }

    #[test]
    fn only_replicas_at_the_same_entry_are_compared() {
        assert_eq!(verdict(&[Ok((7, 1)), Ok((7, 1)), Ok((7, 1))]), ComparisonVerdict::Same);
        assert_eq!(verdict(&[Ok((7, 1)), Ok((6, 2)), Ok((7, 1))]), ComparisonVerdict::Moving);
        assert_eq!(verdict(&[Ok((7, 1)), Ok((8, 1)), Err("down")]), ComparisonVerdict::Moving);
        let store = |id| StoreId::new(id).unwrap();
        let different = ComparisonVerdict::Different(vec![store(2)]);
        assert_eq!(verdict(&[Ok((7, 1)), Ok((7, 2)), Ok((7, 1))]), different);
    }

    #[test]
    fn an_unreachable_store_is_incomplete_and_hides_no_difference() {
        assert_eq!(verdict(&[Ok((7, 1)), Err("down"), Ok((7, 1))]), ComparisonVerdict::Incomplete);
        assert_eq!(verdict(&[Err("down"), Err("down")]), ComparisonVerdict::Incomplete);
        let different = ComparisonVerdict::Different(vec![StoreId::new(3).unwrap()]);
        assert_eq!(verdict(&[Ok((7, 1)), Err("down"), Ok((7, 2))]), different);
    }

    #[test]
    fn a_replica_with_other_members_at_the_same_entry_differs() {
        let one = answer(1, Ok((7, 1)));
        let mut other = answer(2, Ok((7, 1)));
        other.digest.as_mut().unwrap().region.epoch.conf_ver += 1;
        assert_eq!(
            compare_digests(&[one, other]),
            ComparisonVerdict::Different(vec![StoreId::new(2).unwrap()])
        );
    }
}
