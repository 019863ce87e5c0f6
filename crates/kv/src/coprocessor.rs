//! Coprocessor requests as read commands. The plans are executed in `kiva_coprocessor`.

use bytes::Bytes;
use kiva_base::api_version::KeyMode;
use kiva_base::{Key, KeyError, LockInfo, Timestamp};
use kiva_coprocessor::{Error as PlanError, Request, Response, ScanPage, ScanRequest, Snapshot};
use kiva_txn::{Get, Pair, ReadRules, Scan, TxnError};

use crate::command::{Command, KeyAccess, KeyVisitor, ReadCommand, ReadStats, RegionView};
use crate::error::Error;
use crate::txn::check_read_ts;

/// Plan that is executed on the data of one region at a timestamp.
#[derive(Clone, Debug)]
pub struct Coprocess {
    /// Plan and ranges. The ranges must lie in the region.
    pub request: Request,
    /// Read timestamp.
    pub version: Timestamp,
}

impl Command for Coprocess {
    /// Never [`PlanError::Storage`], which fails the command.
    type Reply = Result<Response, PlanError>;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        self.request.ranges.iter().try_for_each(|range| {
            check(KeyAccess::WholeRange(&Key(range.start().clone()), &Key(range.end().clone())))
        })
    }

    fn max_ts(&self) -> Option<Timestamp> {
        Some(self.version).filter(|version| *version != Timestamp::MAX)
    }

    fn start_ts(&self) -> Timestamp {
        self.version
    }

    fn visit_locks(reply: &Self::Reply, visit: &mut dyn FnMut(&LockInfo)) {
        if let Err(PlanError::Key(error)) = reply
            && let KeyError::Locked(lock) = &**error
        {
            visit(lock);
        }
    }
}

impl ReadCommand for Coprocess {
    fn is_long(&self) -> bool {
        !self.request.is_short()
    }

    fn stats(reply: &Self::Reply) -> ReadStats {
        match reply {
            Ok(response) => {
                ReadStats { pairs: response.scanned, bytes: response.data.len(), met_lock: false }
            }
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
        let response_size_max = Some(view.response_size_max);
        let rules = ReadRules { response_size_max, ..view.rules.clone() };
        let snapshot = VersionedView { view, rules, version: self.version };
        match kiva_coprocessor::execute(&snapshot, &self.request, self.version.0 ^ view.now_s) {
            Err(PlanError::Storage(error)) => match error.downcast::<TxnError>() {
                Ok(error) => Err((*error).into()),
                Err(other) => Ok(Err(PlanError::Storage(other))),
            },
            // As an error of the region, the client would send it again and again.
            Ok(response) if response.data.len() > view.response_size_max => {
                Ok(Err(PlanError::TooLarge { what: "result", limit: view.response_size_max }))
            }
            reply => Ok(reply),
        }
    }
}

/// Committed pairs of a region at a timestamp. A lock that blocks a read ends the plan.
struct VersionedView<'a> {
    view: &'a RegionView<'a>,
    rules: ReadRules,
    version: Timestamp,
}

fn flatten<T>(result: Result<Result<T, KeyError>, TxnError>) -> Result<T, PlanError> {
    result.map_err(|it| PlanError::Storage(it.into()))?.map_err(|it| PlanError::Key(it.into()))
}

impl Snapshot for VersionedView<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, PlanError> {
        let get = Get { key: Key(key.clone()), version: self.version };
        flatten(kiva_txn::get(self.view.snapshot, &get, &self.rules))
    }

    fn scan(&self, request: &ScanRequest) -> Result<ScanPage, PlanError> {
        let mut scan = Scan {
            start: Key(request.range.start().clone()),
            end: Key(request.range.end().clone()),
            order: request.order,
            limit: request.limit,
            version: self.version,
            key_only: request.key_only,
            sample_step: 0,
        };
        let pairs = loop {
            match kiva_txn::scan(self.view.snapshot, &scan, self.view.range, &self.rules) {
                Err(TxnError::ResponseTooLarge { .. }) if scan.limit > 1 => scan.limit /= 2,
                result => break flatten(result)?,
            }
        };
        let has_more = pairs.len() == scan.limit;
        let pairs = pairs.into_iter().map(|pair| match pair {
            Pair::Value { key, value, .. } => Ok((key.0, value)),
            Pair::Locked(lock) => Err(PlanError::Key(KeyError::Locked(lock).into())),
        });
        Ok(ScanPage { pairs: pairs.collect::<Result<_, _>>()?, has_more })
    }
}
