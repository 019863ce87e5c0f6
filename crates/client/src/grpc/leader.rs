//! Search for the leader of the scheduler, within one cluster.
//!
//! The first member that answers determines the cluster of the client for good. A cluster that is
//! created later at the same addresses has other data and other timestamps: following it would mix
//! two histories in a feed, a backup or an application.

use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::time::Duration;

use futures_util::future::WeakShared;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kiva_base::IgnorePoison;
use kiva_net::{ChannelActivity, Dialer, Http2Channel};
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{GetMembersRequest, GetMembersResponse};
use tonic::Code;

use super::{channel, describe};
use crate::limits::MESSAGE_SIZE_MAX;
use crate::rpc::{SchedulerCallError as Error, SchedulerFuture};
use crate::wire;

/// Timeout of a call, or of the silence in a large one. A scheduler answers from memory.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Head start of each address over the next one in a search. A healthy member answers within it,
/// and the others are not called.
const HEAD_START: Duration = Duration::from_millis(100);

/// Id of the client's cluster, set by the first answer of a member.
pub(crate) type PinnedCluster = Arc<OnceLock<u64>>;

/// Connection to the leader of the scheduler, or to a member that forwards to it.
#[derive(Clone)]
pub(super) struct LeaderConnection {
    pub(super) client: PdClient<Http2Channel>,
    pub(super) channel: Http2Channel,
    pub(super) cluster: u64,
    /// Second connection, for large messages. It opens with the first of them.
    bulk: (Http2Channel, Arc<ChannelActivity>),
}

impl LeaderConnection {
    /// Makes a call whose messages may be large. It has a separate connection, so that no timestamp
    /// waits behind it, and times out only after a silence.
    pub(super) async fn call_in_bulk<T, F: Future<Output = Result<T, Error>>>(
        self,
        call: impl FnOnce(Self) -> F,
    ) -> Result<T, Error> {
        let (channel, activity) = self.bulk.clone();
        let called = call(Self { client: pd_client(&channel), channel, ..self });
        activity.unless_silent(CALL_TIMEOUT, called).await.unwrap_or_else(|| Err(no_answer()))
    }

    /// Returns a client of the service that only Kiva's schedulers have.
    pub(super) fn cluster_client(&self) -> ClusterClient<Http2Channel> {
        ClusterClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_SIZE_MAX)
    }
}

type LeaderSearch = SchedulerFuture<LeaderConnection>;

/// Known members of the scheduler, and the connection to their leader.
pub(super) struct LeaderFinder {
    dialer: Dialer,
    cluster: PinnedCluster,
    /// Member addresses: first the configured ones, then those reported by members.
    addresses: Mutex<Vec<String>>,
    leader: RwLock<Option<LeaderConnection>>,
    /// Search in progress, which all callers share.
    search: Mutex<Option<WeakShared<LeaderSearch>>>,
}

/// Reason why an address does not lead to the leader.
enum MemberFailure {
    Failed(Error),
    /// The address belongs to another cluster; with the message for the user.
    OtherCluster(String),
}

impl From<Error> for MemberFailure {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl LeaderFinder {
    pub(super) fn new(dialer: Dialer, addresses: Vec<String>, cluster: PinnedCluster) -> Self {
        let addresses = Mutex::new(addresses);
        Self { dialer, cluster, addresses, leader: RwLock::default(), search: Mutex::default() }
    }

    /// Returns the connection to the leader, after a search if there is none.
    pub(super) async fn leader(self: &Arc<Self>) -> Result<LeaderConnection, Error> {
        let cached = self.leader.read().ignore_poison().clone();
        if let Some(leader) = cached {
            return Ok(leader);
        }
        let search = {
            let mut slot = self.search.lock().ignore_poison();
            let running = slot.as_ref().and_then(WeakShared::upgrade);
            let search = running.filter(|search| search.peek().is_none()).unwrap_or_else(|| {
                let finder = self.clone();
                async move { finder.search().await }.boxed().shared()
            });
            *slot = search.downgrade();
            search
        };
        search.await
    }

    /// Runs a call. After a failure the next call looks for the leader again.
    pub(super) async fn attempt<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let outcome = call.await;
        if matches!(outcome, Err(Error::Unreachable(_))) {
            *self.leader.write().ignore_poison() = None;
        }
        outcome
    }

    /// Asks the members concurrently, because each one without a majority takes seconds to refuse.
    async fn search(&self) -> Result<LeaderConnection, Error> {
        let addresses = self.addresses.lock().ignore_poison().clone();
        let ask = |(position, address): (u32, String)| async move {
            if position > 0 {
                tokio::time::sleep(HEAD_START * position.min(5)).await;
            }
            (position, self.leader_through(&address).await)
        };
        let mut answers: FuturesUnordered<_> = (0..).zip(addresses).map(ask).collect();
        let mut failures = Vec::new();
        while let Some((position, answer)) = answers.next().await {
            match answer {
                Ok(leader) => {
                    *self.leader.write().ignore_poison() = Some(leader.clone());
                    return Ok(leader);
                }
                Err(failure) => failures.push((position, failure)),
            }
        }
        failures.sort_by_key(|(position, _)| *position);
        Err(search_error(failures.into_iter().map(|(_, failure)| failure)))
    }

    /// Asks one member for the leader, and connects to that.
    async fn leader_through(&self, address: &str) -> Result<LeaderConnection, MemberFailure> {
        let (member, answer) = self.fetch_members(address).await?;
        let Some(leader) = answer.leader else {
            return Err(Error::Unreachable(format!("{address} reports no leader")).into());
        };
        if !leader.client_urls.iter().any(|url| is_same_address(url, address)) {
            for url in &leader.client_urls {
                if let Ok((leader, _)) = self.fetch_members(url).await {
                    return Ok(leader);
                }
            }
        }
        // A follower forwards calls to a leader that this client cannot reach.
        Ok(member)
    }

    /// Asks a member for the list of members, and learns their addresses. Returns the connection
    /// as well, for reuse.
    async fn fetch_members(
        &self,
        address: &str,
    ) -> Result<(LeaderConnection, GetMembersResponse), MemberFailure> {
        let new_channel =
            || channel(&self.dialer, address).map_err(|error| Error::Refused(error.to_string()));
        let (channel, activity) = new_channel()?;
        let mut client = pd_client(&channel);
        let request = GetMembersRequest::default();
        let answer = activity.unless_silent(CALL_TIMEOUT, client.get_members(request)).await;
        let answer = answer.ok_or_else(no_answer)?.map_err(|status| {
            let reason = format!("{address}: {}", describe(&status));
            match status.code() {
                Code::Unauthenticated | Code::PermissionDenied => Error::Refused(reason),
                _ => Error::Unreachable(reason),
            }
        })?;
        let answer = answer.into_inner();
        wire::header(answer.header.clone())?;
        let cluster = answer.header.as_ref().map_or(0, |header| header.cluster_id);
        let own = *self.cluster.get_or_init(|| cluster);
        if cluster != own {
            return Err(MemberFailure::OtherCluster(format!(
                "{address} belongs to cluster {cluster}, but this client has connected to cluster \
                 {own}: restart the client if the cluster was replaced on purpose"
            )));
        }
        let mut addresses = self.addresses.lock().ignore_poison();
        for url in answer.members.iter().flat_map(|member| &member.client_urls) {
            if !addresses.iter().any(|address| is_same_address(address, url)) {
                addresses.push(url.clone());
            }
        }
        Ok((LeaderConnection { client, channel, cluster, bulk: new_channel()? }, answer))
    }
}

/// Combines the failures of all addresses. Another cluster is final only if it has all of them:
/// otherwise it may have inherited the address of one member while the rest elect a leader.
fn search_error(failures: impl Iterator<Item = MemberFailure>) -> Error {
    let mut reasons = Vec::new();
    let mut may_recover = false;
    for failure in failures {
        match failure {
            MemberFailure::OtherCluster(reason) => reasons.push(reason),
            MemberFailure::Failed(Error::Unreachable(reason)) => {
                may_recover = true;
                reasons.push(reason);
            }
            MemberFailure::Failed(refusal) => return refusal,
        }
    }
    if may_recover {
        return Error::Unreachable(reasons.join("; "));
    }
    Error::Refused(reasons.into_iter().next().unwrap_or_else(|| "no address".into()))
}

fn pd_client(channel: &Http2Channel) -> PdClient<Http2Channel> {
    PdClient::new(channel.clone()).max_decoding_message_size(MESSAGE_SIZE_MAX)
}

/// Runs a call with small messages.
pub(super) async fn with_timeout<T>(
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(CALL_TIMEOUT, call).await.unwrap_or_else(|_| Err(no_answer()))
}

fn no_answer() -> Error {
    Error::Unreachable(format!("no answer in {} ms", CALL_TIMEOUT.as_millis()))
}

/// True if two addresses differ only in notation.
fn is_same_address(one: &str, other: &str) -> bool {
    kiva_net::without_scheme(one) == kiva_net::without_scheme(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_spellings_of_an_address_are_equal() {
        assert!(is_same_address("http://127.0.0.1:2379/", "127.0.0.1:2379"));
        assert!(!is_same_address("127.0.0.1:2379", "127.0.0.1:2380"));
    }

    #[test]
    fn another_cluster_is_final_only_at_all_addresses() {
        let other = || MemberFailure::OtherCluster("other".into());
        assert_eq!(search_error([other(), other()].into_iter()), Error::Refused("other".into()));
        let down = Error::Unreachable("down".into()).into();
        let error = search_error([other(), down].into_iter());
        assert_eq!(error, Error::Unreachable("other; down".into()));
    }
}
