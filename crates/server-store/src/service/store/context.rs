//! Context of a request: its target region and flags.

use std::time::Duration;

use kiva_base::{Clock, Epoch, Timestamp};
use kiva_kv::{ApiVersion, CommandContext};
use kiva_proto::kvrpcpb::{self, Context, IsolationLevel};
use kiva_txn::{Isolation, ReadRules};
use tonic::Status;

use super::Methods;
use super::client::{ClientKind, GrpcLibrary};

impl Methods {
    /// Refuses a request for another cluster. Requests without a cluster id are accepted.
    pub(super) fn check_cluster(&self, context: &Option<Context>) -> Result<(), Status> {
        self.check_cluster_id(context.as_ref().map_or(0, |context| context.cluster_id))
    }

    /// Does the same for a request without a context.
    pub(super) fn check_cluster_id(&self, cluster_id: u64) -> Result<(), Status> {
        match cluster_id {
            0 => Ok(()),
            id if id == self.cluster.get() => Ok(()),
            id => Err(Status::invalid_argument(format!(
                "the request is for cluster {id}, this is cluster {}",
                self.cluster
            ))),
        }
    }

    pub(super) fn client(&self, context: &Option<Context>) -> ClientKind {
        context.as_ref().map_or(ClientKind::Unknown, |it| ClientKind::of(self.library, it))
    }

    /// Target region as the client knows it. The request's deadline starts now.
    pub(super) fn target(&self, context: &Option<Context>) -> CommandContext {
        context.as_ref().map_or_else(CommandContext::default, |it| {
            target(it, self.library, self.executor.clock())
        })
    }

    /// Target region of a read at `version`, with the rules for the locks that it meets: from the
    /// context, and from the store's cache of transaction statuses.
    pub(super) fn read_target(
        &self,
        context: &Option<Context>,
        version: Timestamp,
    ) -> CommandContext {
        let mut target = self.target(context);
        let rules = &mut target.rules;
        if let Some(context) = context {
            rules.isolation = match IsolationLevel::try_from(context.isolation_level) {
                Ok(IsolationLevel::Rc) => Isolation::ReadCommitted,
                Ok(IsolationLevel::RcCheckTs) => Isolation::ReadCommittedCheckTs,
                // The strictest level for unknown values.
                Ok(IsolationLevel::Si) | Err(_) => Isolation::Snapshot,
            };
            rules.resolved_locks.extend(context.resolved_locks.iter().copied().map(Timestamp));
            rules.committed_locks.extend(context.committed_locks.iter().copied().map(Timestamp));
        }
        self.executor.concurrency_manager().txn_status_cache().skip_locks(version, rules);
        target
    }
}

fn target(context: &Context, library: GrpcLibrary, clock: &dyn Clock) -> CommandContext {
    let client = ClientKind::of(library, context);
    client.log_once();
    let (peer, store) = context.peer.as_ref().map_or((0, 0), |peer| (peer.id, peer.store_id));
    let wait = Duration::from_millis(context.max_execution_duration_ms);
    CommandContext {
        region: context.region_id,
        epoch: context
            .region_epoch
            .as_ref()
            .map(|epoch| Epoch { conf_ver: epoch.conf_ver, version: epoch.version }),
        peer,
        store,
        term: context.term,
        deadline: (!wait.is_zero()).then(|| clock.now() + wait),
        api: match kvrpcpb::ApiVersion::try_from(context.api_version) {
            Ok(kvrpcpb::ApiVersion::V1) => ApiVersion::V1,
            Ok(kvrpcpb::ApiVersion::V1ttl) => ApiVersion::V1Ttl,
            // An unknown version is refused like every other mismatch.
            Ok(kvrpcpb::ApiVersion::V2) | Err(_) => ApiVersion::V2,
        },
        replica_read: context.replica_read,
        stale_read: context.stale_read,
        rules: ReadRules::default(),
        flashback: Timestamp::ZERO,
        client: client.capabilities(context),
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::{ManualClock, Moment};
    use kiva_kv::ClientCapabilities;
    use kiva_proto::metapb::{Peer, RegionEpoch};

    use super::*;

    #[test]
    fn the_whole_context_of_a_request_is_converted() {
        let clock = ManualClock::new(Moment::default(), 0);
        let sent = Context {
            region_id: 2,
            region_epoch: Some(RegionEpoch { conf_ver: 3, version: 4 }),
            peer: Some(Peer { id: 5, store_id: 6, ..Default::default() }),
            term: 7,
            max_execution_duration_ms: 8,
            api_version: kvrpcpb::ApiVersion::V2.into(),
            replica_read: true,
            stale_read: true,
            asks_for_less: true,
            awaits_commit_ts: true,
            ..Default::default()
        };
        let expected = CommandContext {
            region: 2,
            epoch: Some(Epoch { conf_ver: 3, version: 4 }),
            peer: 5,
            store: 6,
            term: 7,
            deadline: Some(Moment::default() + Duration::from_millis(8)),
            api: ApiVersion::V2,
            replica_read: true,
            stale_read: true,
            rules: ReadRules::default(),
            flashback: Timestamp::ZERO,
            client: ClientCapabilities {
                asks_for_less: true,
                awaits_commit_ts: true,
                ..ClientCapabilities::STANDARD
            },
        };
        assert_eq!(
            format!("{:?}", target(&sent, GrpcLibrary::Tonic, &clock)),
            format!("{expected:?}")
        );
        let empty = target(&Context::default(), GrpcLibrary::Unknown, &clock);
        assert_eq!(format!("{empty:?}"), format!("{:?}", CommandContext::default()));
    }
}
