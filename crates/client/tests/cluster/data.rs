//! Storage of the test cluster: one map for all stores, with the transaction rules of the product.

use std::cell::Cell;

use kiva_api::store::{KvReply, KvRequest, ResolveLocks};
use kiva_base::api_version::ApiVersion;
use kiva_base::{Key, KeyRange, LockInfo, Timestamp};
use kiva_client::rpc::Context;
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_kv::command::{ReadCommand, RegionView, WriteCommand};
use kiva_kv::error::Error;
use kiva_txn as txn;

/// Transactional data.
#[derive(Default)]
pub(crate) struct Data {
    engine: MemoryEngine,
    /// Largest timestamp of a read.
    max_ts: Cell<Timestamp>,
}

impl Data {
    /// Executes a command on the region with this range.
    pub(crate) fn execute(
        &self,
        range: &KeyRange,
        context: &Context,
        command: KvRequest,
    ) -> KvReply {
        let region = InRegion { data: self, range };
        region.execute(context, command).expect("clients send what can be served")
    }

    /// Returns up to 99 locks.
    pub(crate) fn locks(&self) -> Vec<LockInfo> {
        let request =
            txn::ScanLock { max_version: Timestamp::MAX, limit: 99, ..Default::default() };
        txn::scan_lock(&*self.engine.snapshot(), &request, &KeyRange::ALL)
            .expect("memory can be read")
    }

    /// Removes a lock, as if its prewrite had been lost.
    pub(crate) fn drop_lock(&self, key: &Key) {
        let mut batch = WriteBatch::new();
        batch.delete(Cf::Lock, key.encode().as_bytes());
        self.write(&batch);
    }

    /// Rolls a transaction back on one key.
    pub(crate) fn roll_back(&self, key: Key, start_ts: Timestamp) {
        let request = txn::Rollback { keys: vec![key], start_ts };
        let outcome = txn::rollback(&*self.engine.snapshot(), &request);
        self.write(&outcome.expect("memory can be read").batch);
    }

    fn write(&self, batch: &WriteBatch) {
        self.engine.write(batch).expect("memory can be written");
    }
}

struct InRegion<'a> {
    data: &'a Data,
    range: &'a KeyRange,
}

impl InRegion<'_> {
    fn with_view<T>(&self, rules: &txn::ReadRules, at: impl FnOnce(&RegionView<'_>) -> T) -> T {
        at(&RegionView {
            snapshot: &*self.data.engine.snapshot(),
            range: self.range,
            api: ApiVersion::V1,
            cluster_version: kiva_base::ClusterVersion::CURRENT,
            now_s: 0,
            max_ts: self.data.max_ts.get(),
            gc_watermark: Timestamp::ZERO,
            response_size_max: usize::MAX,
            rules,
        })
    }

    fn execute(&self, context: &Context, command: KvRequest) -> Result<KvReply, Error> {
        let resolved_locks = context.resolved_locks.iter().copied().collect();
        let rules = txn::ReadRules { resolved_locks, ..Default::default() };
        Ok(match command {
            KvRequest::Get(it) => KvReply::Get(self.read(it, rules)?),
            KvRequest::BatchGet(it) => KvReply::Pairs(self.read(it, rules)?),
            KvRequest::Scan(it) => KvReply::Pairs(self.read(it, rules)?),
            KvRequest::Prewrite(it) => KvReply::Prewrite(self.write(it)?),
            KvRequest::PessimisticRollback(it) => KvReply::Rollback(self.write(it)?),
            KvRequest::Commit(it) => KvReply::Commit(self.write(it)?),
            KvRequest::Rollback(it) => KvReply::Rollback(self.write(it)?),
            KvRequest::CheckStatus(it) => KvReply::CheckStatus(self.write(it)?),
            KvRequest::CheckSecondaries(it) => KvReply::CheckSecondaries(self.write(it)?),
            KvRequest::Heartbeat(it) => KvReply::Heartbeat(self.write(it)?),
            KvRequest::PessimisticLock(it) => KvReply::PessimisticLock(self.write(it)?),
            KvRequest::ResolveLocks(ResolveLocks { decisions, keys }) => {
                KvReply::ResolveLocks(match decisions.first_key_value() {
                    Some((start_ts, decision)) if !keys.is_empty() => {
                        self.write(txn::Resolve::for_txn(*start_ts, *decision, keys))?
                    }
                    _ => self.resolve(txn::FindLocks { decisions, range: KeyRange::ALL })?,
                })
            }
            KvRequest::BufferBatchGet(it) => KvReply::BufferBatchGet(self.read(it, rules)?),
            KvRequest::ScanLock(it) => KvReply::ScanLock(Ok(self.read(it, rules)?)),
            raw => panic!("{} is not a transactional command", raw.name()),
        })
    }

    fn read<C: ReadCommand>(&self, command: C, rules: txn::ReadRules) -> Result<C::Reply, Error> {
        let read_at = command.max_ts().unwrap_or_default();
        self.data.max_ts.set(self.data.max_ts.get().max(read_at));
        self.with_view(&rules, |view| command.read(view))
    }

    fn write<C: WriteCommand>(&self, command: C) -> Result<C::Reply, Error> {
        let outcome = self.with_view(&Default::default(), |view| command.decide(view))?;
        self.data.write(&outcome.batch);
        Ok(outcome.reply)
    }

    fn resolve(&self, find: txn::FindLocks) -> Result<txn::KeyResult<()>, Error> {
        let found = self.with_view(&Default::default(), |view| find.read(view))?;
        match found {
            Ok(found) => self.write(found.resolve),
            Err(error) => Ok(Err(error)),
        }
    }
}
