//! Connections of the [official clients](crate::workload::official), and their commands on a store.

use kiva_api::store::{CheckStatus, Cleanup, KvReply, KvRequest};
use kiva_base::clock::{BoxFuture, with_timeout};
use kiva_base::{Key, RegionError, RegionId};
use kiva_kv::{CommandContext, Dispatch, Error, Executor, KeyMode, WaitPolicy};
use kiva_raftstore::limits::PROPOSAL_TIMEOUT_TICKS;
use kiva_raftstore::options::Options;

use super::client_ports::SimPorts;
use super::keys;
use super::message::{RequestBody, StoreReply, StoreRequest};
use crate::sim::Host;
use crate::store_service::{self, request_version};
use crate::workload::official::{Dialect, OfficialPorts, StoreError};

impl OfficialPorts for SimPorts {
    fn wire_key(&self, key: &Key) -> Key {
        keys::wire(self.api, KeyMode::Txn, key)
    }

    fn call_as(
        &self,
        dialect: Dialect,
        target: CommandContext,
        request: KvRequest,
    ) -> BoxFuture<'static, Result<KvReply, StoreError>> {
        let store = Host::store(target.store);
        let target = CommandContext { api: request_version(self.api), ..target };
        let body = RequestBody::Official(dialect, Box::new(request));
        let reply = self.call_host(store, StoreRequest { target, body }, dialect.timeout());
        Box::pin(async move {
            match reply.await.map_err(|_| StoreError::Transport)? {
                StoreReply::Official(reply) => *reply,
                reply => panic!("unexpected reply to a command: {reply:?}"),
            }
        })
    }
}

/// Returns the request by which an older client has met the same lock just before, for some checks.
pub(super) fn earlier_cleanup(request: &KvRequest) -> Option<Cleanup> {
    let KvRequest::CheckStatus(check) = request else { return None };
    let CheckStatus { lock_ts: start_ts, current_ts, .. } = *check;
    // Such clients know no pessimistic locks, whose primary may have changed.
    (start_ts.0 % 4 == 1 && !check.resolving_pessimistic_lock).then(|| Cleanup {
        key: check.primary.clone(),
        start_ts,
        current_ts,
    })
}

/// Executes a command, and checks that an unknown outcome has a reason.
pub(super) async fn execute(
    executor: &Executor,
    dialect: Dialect,
    target: CommandContext,
    request: KvRequest,
) -> Result<KvReply, StoreError> {
    let clock = executor.clock();
    let began = clock.now();
    let deadline = dialect.time_limit().map(|limit| began + limit);
    let target = &CommandContext { deadline, client: dialect.capabilities(), ..target };
    let leadership = || {
        let info = executor.router().read_delegate(RegionId::new(target.region)?)?.info();
        info.is_leader().then_some((info.term, info.region.epoch))
    };
    let before = leadership();
    let command = Box::pin(async {
        if let Some(cleanup) = earlier_cleanup(&request) {
            // The status check finds whatever it has done.
            let _ = executor.write(target, cleanup).await;
        }
        match request {
            KvRequest::PessimisticLock(lock) => (lock, WaitPolicy::DEFAULT)
                .dispatch(executor, target)
                .await
                .map(KvReply::PessimisticLock),
            request => store_service::execute(executor, target, &[], request).await,
        }
    });
    let reply = with_timeout(clock, dialect.timeout(), command).await;
    let waited = clock.now().since(began);
    let tick = Options::new(0).tick;
    // A loop that was late makes up for its ticks.
    let may_time_out = waited >= tick * PROPOSAL_TIMEOUT_TICKS as u32 / 2;
    let has_led = || before.is_some() && before == leadership();
    if matches!(reply, Some(Err(Error::Unknown))) && !may_time_out && has_led() {
        // A leader that applies its own removal answers before its loop publishes that.
        clock.sleep(tick).await;
        assert!(!has_led(), "a leader reports an unknown outcome after {waited:?}");
    }
    reply.ok_or(StoreError::Transport)?.map_err(|error| match error {
        Error::Region(error) => StoreError::Region(error),
        Error::Failed(error) => StoreError::Region(RegionError::Other(error.to_string())),
        Error::Refused(refusal) => StoreError::Refused(refusal.to_string()),
        Error::Unknown => StoreError::Undetermined,
    })
}
