//! Stream of timestamp requests, which ends when it is not used.
//!
//! An open stream makes its connection send pings, and servers built on grpc-go close a connection
//! after four pings without a response in between. A new stream costs no round trip.

use std::time::Duration;

use futures_util::stream::{self, Stream};
use kiva_api::wire::decode_timestamps;
use kiva_base::Timestamp;
use kiva_proto::pdpb::{TsoRequest, TsoResponse};
use tokio::sync::mpsc;
use tonic::Streaming;

use super::{call_failed, header};
use crate::grpc::leader::LeaderConnection;
use crate::rpc::SchedulerCallError as Error;
use crate::wire;

/// Time without a request after which the stream ends: enough for two pings.
const IDLE_TIME_MAX: Duration = Duration::from_secs(1);

/// Open stream. At most one request is in flight.
pub(super) struct TsoStream {
    requests: mpsc::Sender<TsoRequest>,
    responses: Streaming<TsoResponse>,
    leader: LeaderConnection,
}

impl TsoStream {
    /// Opens a stream with a request for `count` timestamps.
    pub(super) async fn open(mut leader: LeaderConnection, count: u32) -> Result<Self, Error> {
        let (requests, outgoing) = mpsc::channel(1);
        // Queued first, because a server may send its headers only with the first response.
        requests.try_send(tso_request(&leader, count)).expect("the queue is empty");
        let responses = leader.client.tso(until_idle(outgoing, IDLE_TIME_MAX)).await;
        Ok(Self { requests, responses: responses.map_err(call_failed)?.into_inner(), leader })
    }

    /// Sends a request for `count` timestamps; `None` if the stream has ended.
    pub(super) fn request(self, count: u32) -> Option<Self> {
        self.requests.try_send(tso_request(&self.leader, count)).ok().map(|()| self)
    }

    /// Returns the last of the `count` requested timestamps, and the stream for the next request.
    pub(super) async fn response(mut self, count: u32) -> Result<(Self, Timestamp), Error> {
        let response = self.responses.message().await.map_err(call_failed)?;
        let response = response.ok_or_else(|| Error::Unreachable("the stream has ended".into()))?;
        wire::header(response.header.clone())?;
        Ok((self, decode_timestamps(response, count)?))
    }
}

fn tso_request(leader: &LeaderConnection, count: u32) -> TsoRequest {
    TsoRequest { header: header(leader.cluster), count, ..Default::default() }
}

/// Passes on the messages of a queue, and closes it when none has come for `idle_time`.
fn until_idle<T>(queue: mpsc::Receiver<T>, idle_time: Duration) -> impl Stream<Item = T> {
    stream::unfold(queue, move |mut queue| async move {
        let message = match tokio::time::timeout(idle_time, queue.recv()).await {
            Ok(message) => message,
            Err(_) => {
                // A message that was accepted at the last moment is still sent.
                queue.close();
                queue.recv().await
            }
        };
        Some((message?, queue))
    })
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    #[tokio::test]
    async fn an_idle_stream_ends_and_refuses_later_requests() {
        let (requests, queue) = mpsc::channel(1);
        requests.try_send(1).unwrap();
        assert_eq!(until_idle(queue, Duration::ZERO).collect::<Vec<_>>().await, [1]);
        assert!(requests.try_send(2).is_err());
    }
}
