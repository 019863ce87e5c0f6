//! Method `Coprocessor`: queries of TiDB.

use std::sync::Arc;

use kiva_api::wire::encode_lock;
use kiva_base::{KeyError, KeyRange, Timestamp};
use kiva_coprocessor::Error as PlanError;
use kiva_kv::{Error, Refusal};
use kiva_proto::coprocessor::{self, Request, Response};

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
        // Boxed, or it would enlarge the futures of all commands of a batch.
        Ok(
            match Box::pin(self.executor.read(&target, self.executor.coprocess(request, version)))
                .await?
            {
                Ok(result) => {
                    let range = result.range.map(|range| coprocessor::KeyRange {
                        start: range.start().clone(),
                        end: range.end().clone(),
                    });
                    Response { data: result.data, range, ..Default::default() }
                }
                Err(error) => refusal(error),
            },
        )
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
