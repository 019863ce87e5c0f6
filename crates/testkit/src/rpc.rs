//! Executes the client's commands on a store, without protobuf and sockets.
//!
//! [`execute`] maps each command to its rule in `kiva_txn`. The data comes from a
//! [`RegionExecutor`]: the product's executor on a simulated store, or a map in a test.

use std::time::Duration;

use kiva_api::store::{KeyResult, KvReply, KvRequest, LockedKey, PessimisticLock, ResolveLocks};
use kiva_base::{KeyRange, Timestamp};
use kiva_client::ReadFrom;
use kiva_client::rpc::Context;
use kiva_kv::command::{ReadCommand, WriteCommand};
use kiva_kv::{CommandContext, Error, Executor};
use kiva_txn::{FindLocks, ReadRules, Resolve};

/// Executes commands on the data of one region.
pub trait RegionExecutor {
    /// Executes a read, with rules for the locks that it meets.
    fn read<C: ReadCommand>(
        &self,
        command: C,
        rules: ReadRules,
    ) -> impl Future<Output = Result<C::Reply, Error>>;

    /// Executes a write.
    fn write<C: WriteCommand>(&self, command: C) -> impl Future<Output = Result<C::Reply, Error>>;

    /// Acquires pessimistic locks; may wait for a single one.
    fn lock(
        &self,
        command: PessimisticLock,
    ) -> impl Future<Output = Result<KeyResult<Vec<LockedKey>>, Error>> {
        self.write(command)
    }

    /// Adds the cached statuses of large transactions to the rules of a read at this timestamp.
    fn add_txn_status(&self, _version: Timestamp, _rules: &mut ReadRules) {}

    /// Resolves all locks of the given transactions in the region.
    fn resolve(&self, find: FindLocks) -> impl Future<Output = Result<KeyResult<()>, Error>>;
}

/// Executor of a store, for one region.
pub struct StoreExecutor<'a> {
    /// Executor of the store.
    pub executor: &'a Executor,
    /// Region that the client addresses.
    pub target: &'a CommandContext,
}

impl RegionExecutor for StoreExecutor<'_> {
    async fn read<C: ReadCommand>(&self, command: C, rules: ReadRules) -> Result<C::Reply, Error> {
        let target = CommandContext { rules, ..self.target.clone() };
        self.executor.read(&target, command).await
    }

    async fn write<C: WriteCommand>(&self, command: C) -> Result<C::Reply, Error> {
        self.executor.write(self.target, command).await
    }

    async fn lock(&self, command: PessimisticLock) -> Result<KeyResult<Vec<LockedKey>>, Error> {
        // The product's client requests the same.
        let wait_limit = match command.is_forced {
            true => kiva_kv::limits::LOCK_WAIT_MAX,
            false => Duration::ZERO,
        };
        self.executor.lock(self.target, command, wait_limit).await
    }

    fn add_txn_status(&self, version: Timestamp, rules: &mut ReadRules) {
        self.executor.concurrency_manager().txn_status_cache().skip_locks(version, rules);
    }

    async fn resolve(&self, find: FindLocks) -> Result<KeyResult<()>, Error> {
        self.executor.resolve_region(self.target, find).await
    }
}

/// Converts the client's context into the executor's target.
pub fn target(context: &Context) -> CommandContext {
    CommandContext {
        region: context.region.get(),
        epoch: Some(context.epoch),
        peer: context.peer.id.get(),
        store: context.peer.store.get(),
        api: context.api_version,
        replica_read: context.read_from == ReadFrom::AnyReplica,
        stale_read: context.read_from == ReadFrom::StaleReplica,
        ..CommandContext::default()
    }
}

/// Executes a command of a transaction.
///
/// # Panics
///
/// When the command is a raw one.
pub async fn execute(
    executor: &impl RegionExecutor,
    context: &Context,
    command: KvRequest,
) -> Result<KvReply, Error> {
    let rules = |version| {
        let resolved_locks = context.resolved_locks.iter().copied().collect();
        let mut rules = ReadRules { resolved_locks, ..Default::default() };
        executor.add_txn_status(version, &mut rules);
        rules
    };
    Ok(match command {
        KvRequest::Get(it) => {
            let rules = rules(it.version);
            KvReply::Get(executor.read(it, rules).await?)
        }
        KvRequest::BatchGet(it) => {
            let rules = rules(it.version);
            KvReply::Pairs(executor.read(it, rules).await?)
        }
        KvRequest::Scan(it) => {
            let rules = rules(it.version);
            KvReply::Pairs(executor.read(it, rules).await?)
        }
        KvRequest::Prewrite(it) => KvReply::Prewrite(executor.write(it).await?),
        KvRequest::PessimisticRollback(it) => KvReply::Rollback(executor.write(it).await?),
        KvRequest::Commit(it) => KvReply::Commit(executor.write(it).await?),
        KvRequest::Rollback(it) => KvReply::Rollback(executor.write(it).await?),
        KvRequest::CheckStatus(it) => KvReply::CheckStatus(executor.write(it).await?),
        KvRequest::CheckSecondaries(it) => KvReply::CheckSecondaries(executor.write(it).await?),
        KvRequest::Heartbeat(it) => KvReply::Heartbeat(executor.write(it).await?),
        KvRequest::PessimisticLock(it) => KvReply::PessimisticLock(executor.lock(it).await?),
        KvRequest::ResolveLocks(ResolveLocks { decisions, keys }) => {
            KvReply::ResolveLocks(match decisions.first_key_value() {
                Some((start_ts, decision)) if !keys.is_empty() => {
                    executor.write(Resolve::for_txn(*start_ts, *decision, keys)).await?
                }
                _ => executor.resolve(FindLocks { decisions, range: KeyRange::ALL }).await?,
            })
        }
        KvRequest::BufferBatchGet(it) => {
            KvReply::BufferBatchGet(executor.read(it, ReadRules::default()).await?)
        }
        KvRequest::ScanLock(it) => {
            KvReply::ScanLock(Ok(executor.read(it, ReadRules::default()).await?))
        }
        raw => panic!("{} is not a transactional command", raw.name()),
    })
}
