//! Timestamps over a stream that stays open. The commits of official clients wait for them.

use futures_channel::mpsc;
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, IgnorePoison, Timestamp};
use kiva_control::error::{SchedulerCallResult, SchedulerClientError};
use kiva_proto::pdpb::{TsoRequest, TsoResponse};
use kiva_scheduler::limits::SCHEDULER_TIMEOUT;
use kiva_server_rpc::clock::SystemClock;
use tokio::time::timeout;
use tonic::Streaming;

use super::{SchedulerConnection, rpc_error};

const TSO_PATH: &str = "/pdpb.PD/Tso";

/// Open stream. A caller owns it until its answer, so a cancelled call closes it, and no later one
/// gets a timestamp from before its request.
pub(super) struct TimestampStream {
    requests: mpsc::UnboundedSender<TsoRequest>,
    answers: Streaming<TsoResponse>,
    /// Number of failovers before it was opened.
    switches: u64,
}

impl SchedulerConnection {
    pub(super) async fn fetch_timestamp(&self) -> SchedulerCallResult<Timestamp> {
        let (stream, ts) = match self.ask_idle_stream().await {
            Some(answered) => answered?,
            None => Box::pin(self.ask_new_stream()).await?,
        };
        *self.idle_timestamps.lock().ignore_poison() = Some(stream);
        Ok(ts)
    }

    /// Returns `None` if there is no stream, or it has ended, as at a change of the leader.
    async fn ask_idle_stream(&self) -> Option<SchedulerCallResult<(TimestampStream, Timestamp)>> {
        let stream = self.idle_timestamps.lock().ignore_poison().take();
        let stream = stream.filter(|it| it.switches == self.channel.members.switches())?;
        let began = SystemClock.now();
        stream.requests.unbounded_send(self.tso_request()).ok()?;
        let answer = |_| timeout(SCHEDULER_TIMEOUT, stream.receive());
        let Ok(answered) = self.channel.members.call(answer, Result::is_err).await else {
            return Some(Err(unanswered()));
        };
        let answered = answered.ok()?;
        self.metrics().on_answer(TSO_PATH, began, SystemClock.now());
        Some(Ok(answered))
    }

    async fn ask_new_stream(&self) -> SchedulerCallResult<(TimestampStream, Timestamp)> {
        let switches = self.channel.members.switches();
        let (requests, outgoing) = mpsc::unbounded();
        // Queued first, because a server may send its headers only with the first answer.
        requests.unbounded_send(self.tso_request()).expect("the receiver is here");
        let mut pd = self.pd();
        let opening: BoxFuture<'_, _> = Box::pin(pd.tso(outgoing));
        let answers = opening.await.map_err(rpc_error("Tso"))?.into_inner();
        let stream = TimestampStream { requests, answers, switches };
        timeout(SCHEDULER_TIMEOUT, stream.receive()).await.map_err(|_| unanswered())?
    }

    fn tso_request(&self) -> TsoRequest {
        TsoRequest { header: self.header(), count: 1, ..Default::default() }
    }
}

impl TimestampStream {
    async fn receive(mut self) -> SchedulerCallResult<(Self, Timestamp)> {
        let answer = self.answers.message().await.map_err(rpc_error("Tso"))?;
        let ts = answer.and_then(|it| it.timestamp).ok_or_else(unanswered)?;
        // 46 and 18 bits.
        Ok((self, Timestamp::new(ts.physical as u64, ts.logical as u64)))
    }
}

fn unanswered() -> SchedulerClientError {
    SchedulerClientError::unanswered("Tso", "no timestamp in time")
}
