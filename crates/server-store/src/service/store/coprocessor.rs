//! Method `Coprocessor`: queries of TiDB.

use std::sync::Arc;

use kiva_api::wire::encode_lock;
use kiva_base::{KeyError, KeyRange, Timestamp};
use kiva_coprocessor::Error as PlanError;
use kiva_kv::{Error, Refusal};
use kiva_proto::coprocessor::{self, Request, Response};
use kiva_proto::kvrpcpb::{ExecDetailsV2, ScanDetailV2};

use super::Methods;

impl Methods {
    /// Executes a plan. `tasks` for other regions are ignored, and the client sends them again.
    pub(super) async fn coprocessor(self: Arc<Self>, request: Request) -> Result<Response, Error> {
        let Request { context, tp: kind, data: plan, ranges, paging_size, start_ts, .. } = request;
        let ranges = ranges.into_iter().enumerate().map(|(position, range)| {
            KeyRange::new(range.start, range.end).ok_or(Refusal::BackwardRange { position })
        });
        let ranges = ranges.collect::<Result<_, _>>()?;
        let request = kiva_coprocessor::Request { kind, plan, ranges, paging_size };
        let version = Timestamp(start_ts);
        let target = self.read_target(&context, version);
        let command = self.executor.coprocess(request, version);
        // Boxed, or it would enlarge the futures of all commands of a batch.
        Ok(Box::pin(self.executor.read(&target, command)).await?.map_or_else(refusal, response))
    }
}

fn response(result: kiva_coprocessor::Response) -> Response {
    let range = result.range.map(|range| coprocessor::KeyRange {
        start: range.start().clone(),
        end: range.end().clone(),
    });
    // TiDB enforces `tidb_max_keys_read` and the limits of runaway queries with this count.
    let scan = ScanDetailV2 { processed_versions: result.scanned as u64, ..Default::default() };
    let details = ExecDetailsV2 { scan_detail_v2: Some(scan), ..Default::default() };
    Response {
        data: result.data,
        range,
        exec_details_v2: Some(details.into()),
        ..Default::default()
    }
}

fn refusal(error: PlanError) -> Response {
    let other_error = match error {
        PlanError::Key(error) => match *error {
            KeyError::Locked(lock) => {
                return Response { locked: Some(encode_lock(*lock).into()), ..Default::default() };
            }
            // TiDB recognises these words.
            KeyError::Conflict { .. } => "write conflict: a newer version exists".to_owned(),
            other => other.to_string(),
        },
        other => other.to_string(),
    };
    Response { other_error, ..Default::default() }
}
