//! Coprocessor requests as read commands. The plans are executed in `kiva_coprocessor`.

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::api_version::KeyMode;
use kiva_base::clock::Clock;
use kiva_base::{Key, KeyError, KeyRange, LockInfo, RegionError, Timestamp};
use kiva_coprocessor::{
    Environment, Error as PlanError, PairStream, Request, Response, ScanRequest, Snapshot,
};
use kiva_txn::{Get, Scan, ScanStream, TxnError};

use crate::command::{
    Command, KeyAccess, KeyVisitor, PairVisitor, ReadCommand, ReadStats, RegionView,
};
use crate::error::Error;
use crate::metrics::CommandKind;
use crate::txn::{check_read_ts, lock_of};

/// Plan that is executed on the data of one region at a timestamp.
#[derive(Clone)]
pub struct Coprocess {
    /// Plan and ranges. The ranges must lie in the region.
    pub request: Request,
    /// Read timestamp.
    pub version: Timestamp,
    /// Clock of the store.
    pub clock: Arc<dyn Clock>,
}

impl Command for Coprocess {
    /// Never [`PlanError::Storage`] or [`PlanError::ResultTooLarge`], which fail the command.
    type Reply = Result<Response, PlanError>;
    const MODE: KeyMode = KeyMode::Txn;

    fn kind(&self) -> CommandKind {
        CommandKind::Coprocess
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        if self.request.has_index_lookup() {
            check(KeyAccess::Region)?;
        }
        self.request.ranges.iter().try_for_each(|range| {
            check(KeyAccess::WholeRange(&Key(range.start().clone()), &Key(range.end().clone())))
        })
    }

    fn max_ts(&self) -> Option<Timestamp> {
        kiva_txn::raises_max_ts(self.version)
    }

    fn start_ts(&self) -> Timestamp {
        self.version
    }

    fn visit_locks(reply: &Self::Reply, visit: &mut dyn FnMut(&LockInfo)) {
        if let Err(PlanError::Key(error)) = reply {
            lock_of(Some(error), visit);
        }
    }
}

impl ReadCommand for Coprocess {
    fn is_long(&self) -> bool {
        !self.request.is_short()
    }

    fn stats(reply: &Self::Reply) -> ReadStats {
        match reply {
            Ok(response) => ReadStats {
                scanned: response.scanned,
                bytes: response.data.len(),
                ..Default::default()
            },
            Err(error) => {
                ReadStats { met_lock: matches!(error, PlanError::Key(_)), ..Default::default() }
            }
        }
    }

    fn stale_read_ts(&self) -> Option<Timestamp> {
        Some(self.version)
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        if let Err(error) = check_read_ts(self.version, view) {
            return Ok(Err(PlanError::Key(error.into())));
        }
        let snapshot = VersionedView { view, version: self.version };
        // The requests of one statement have the same version, and need different seeds.
        let seed = self.version.0.rotate_left(32) ^ self.clock.now().elapsed().as_nanos() as u64;
        let environment =
            Environment { clock: &*self.clock, seed, result_size_max: view.response_size_max };
        match kiva_coprocessor::execute(&snapshot, &self.request, environment) {
            Err(PlanError::Storage(error)) => match error.downcast::<TxnError>() {
                Ok(error) => Err((*error).into()),
                Err(other) => Ok(Err(PlanError::Storage(other))),
            },
            Err(PlanError::ResultTooLarge) => {
                Err(RegionError::ResponseTooLarge { limit: view.response_size_max as u64 })?
            }
            reply => Ok(reply),
        }
    }

    fn visit_pairs(
        &self,
        view: &RegionView<'_>,
        range: &KeyRange,
        visit: PairVisitor<'_>,
    ) -> Result<(), Error> {
        let scan = Scan { version: self.version, ..Scan::default() };
        scan.visit_pairs(view, range, visit)
    }
}

/// Committed pairs of a region at a timestamp. A lock that blocks a read ends the plan.
struct VersionedView<'a> {
    view: &'a RegionView<'a>,
    version: Timestamp,
}

fn flatten<T>(result: Result<Result<T, KeyError>, TxnError>) -> Result<T, PlanError> {
    result.map_err(|it| PlanError::Storage(it.into()))?.map_err(|it| PlanError::Key(it.into()))
}

impl Snapshot for VersionedView<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, PlanError> {
        let get = Get { key: Key(key.clone()), version: self.version };
        flatten(kiva_txn::get(self.view.snapshot, &get, self.view.rules))
    }

    fn get_if_local(&self, key: &Bytes) -> Result<Option<Bytes>, PlanError> {
        if !self.view.range.contains(Key(key.clone()).encode().as_bytes()) {
            return Ok(None);
        }
        match self.get(key) {
            Err(PlanError::Key(_)) => Ok(None),
            found => found,
        }
    }

    fn scan(&self, request: ScanRequest) -> Result<Box<dyn PairStream + '_>, PlanError> {
        let scan = Scan {
            start: Key(request.range.start().clone()),
            end: Key(request.range.end().clone()),
            order: request.order,
            limit: usize::MAX,
            version: self.version,
            key_only: request.key_only,
            sample_step: 0,
        };
        let stream = ScanStream::open(self.view.snapshot, &scan, self.view.range, self.view.rules);
        Ok(Box::new(VersionedStream(flatten(stream.map(Ok))?)))
    }
}

struct VersionedStream<'a>(ScanStream<'a>);

impl PairStream for VersionedStream<'_> {
    fn read(
        &mut self,
        limit: usize,
        size: usize,
        pairs: &mut Vec<(Bytes, Bytes)>,
    ) -> Result<bool, PlanError> {
        flatten(self.0.read(limit, size, pairs))
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::api_version::ApiVersion;
    use kiva_engine::Engine;
    use kiva_engine::memory::MemoryEngine;
    use kiva_txn::{Commit, Mutation, MutationOp, Prewrite, ReadRules};

    use super::*;

    #[test]
    fn a_lookup_gets_neither_a_locked_row_nor_one_of_another_region() {
        let engine = MemoryEngine::new();
        let start_ts = Timestamp(1);
        let keys = ["committed", "locked", "outside"].map(Key::from);
        let put =
            |key| Mutation { key, op: MutationOp::Put("row".into()), assertion: <_>::default() };
        let mutations = keys.clone().map(put).into();
        let prewrite = Prewrite { mutations, primary: keys[0].clone(), start_ts, ..<_>::default() };
        let locked = kiva_txn::prewrite(&*engine.snapshot(), &prewrite, Timestamp::ZERO);
        engine.write(&locked.expect("memory").batch).expect("memory");
        let committed = vec![keys[0].clone(), keys[2].clone()];
        let commit = Commit { keys: committed, start_ts, commit_ts: Timestamp(2) };
        let committed = kiva_txn::commit(&*engine.snapshot(), &commit);
        engine.write(&committed.expect("memory").batch).expect("memory");

        let view = RegionView {
            client: <_>::default(),
            snapshot: &*engine.snapshot(),
            range: &KeyRange::new("", Key::from("m").encode().0).expect("ascending"),
            api: ApiVersion::V1,
            cluster_version: kiva_base::ClusterVersion::CURRENT,
            now_s: 0,
            max_ts: Timestamp::ZERO,
            gc_watermark: Timestamp::ZERO,
            response_size_max: usize::MAX,
            rules: &ReadRules::default(),
        };
        let snapshot = VersionedView { view: &view, version: Timestamp(3) };
        let rows = keys.map(|key| snapshot.get_if_local(&key.0).expect("no error"));
        assert_eq!(rows, [Some("row".into()), None, None]);
    }
}
