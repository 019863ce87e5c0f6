//! Memory budget of incoming large requests.
//!
//! A request may have megabytes, and many may arrive concurrently. So a large message is counted by
//! the size in its gRPC header: that of a unary call until it is answered, that of a stream until
//! the next one is read. Beyond the budget the call is refused after its remaining bytes have been
//! discarded, because a client that gets many early responses closes the connection.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::BoxError;
use axum::body::{Body, BodyDataStream};
use axum::http::Request;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tonic::Status;

use crate::grpc_message::HEADER_SIZE;
use crate::limits::{COUNTED_MESSAGE_SIZE_MIN, INCOMING_SIZE_MAX, REQUEST_SIZE_MAX};

/// Bytes in use. Clones share the budget.
#[derive(Clone, Default)]
pub(crate) struct RequestBudget(Arc<AtomicUsize>);

/// Part of the budget in use by one message, released on drop.
struct BudgetShare {
    budget: RequestBudget,
    size: usize,
}

/// Reservation of one request, held until its last clone is dropped.
#[derive(Clone, Default)]
pub(crate) struct RequestReservation(Arc<Mutex<Option<BudgetShare>>>);

impl RequestBudget {
    /// Adds accounting to a request, and returns its reservation.
    pub(crate) fn track(
        &self,
        request: Request<Body>,
        is_stream: bool,
    ) -> (Request<Body>, RequestReservation) {
        let reservation = RequestReservation::default();
        let request = request.map(|body| {
            let tracked = BudgetedBody {
                chunks: body.into_data_stream(),
                budget: self.clone(),
                reservation: reservation.clone(),
                is_stream,
                header: [0; HEADER_SIZE],
                header_read: 0,
                message_left: 0,
            };
            Body::from_stream(stream::try_unfold(tracked, BudgetedBody::next))
        });
        (request, reservation)
    }

    fn take(&self, size: usize) -> Option<BudgetShare> {
        let grow = |taken: usize| taken.checked_add(size).filter(|&sum| sum <= INCOMING_SIZE_MAX);
        let taken = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grow);
        taken.ok().map(|_| BudgetShare { budget: self.clone(), size })
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.size, Ordering::Relaxed);
    }
}

impl RequestReservation {
    fn held(&self) -> MutexGuard<'_, Option<BudgetShare>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Request body that is counted while it is read.
struct BudgetedBody {
    chunks: BodyDataStream,
    budget: RequestBudget,
    reservation: RequestReservation,
    is_stream: bool,
    /// Header of the current message, and the number of its bytes read so far.
    header: [u8; HEADER_SIZE],
    header_read: usize,
    /// Remaining bytes of the current message.
    message_left: usize,
}

impl BudgetedBody {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, BoxError> {
        if self.is_stream && self.message_left == 0 {
            // A stream is read further only after its last message has been processed.
            *self.reservation.held() = None;
        }
        let Some(chunk) = self.chunks.next().await else { return Ok(None) };
        let chunk = chunk?;
        if let Err(refused) = self.read(&chunk) {
            while self.chunks.next().await.is_some_and(|chunk| chunk.is_ok()) {}
            return Err(refused.into());
        }
        Ok(Some((chunk, self)))
    }

    /// Parses the messages of a chunk, and reserves memory for each large one that starts there.
    fn read(&mut self, mut chunk: &[u8]) -> Result<(), Status> {
        while !chunk.is_empty() {
            let passed = self.message_left.min(chunk.len());
            self.message_left -= passed;
            chunk = &chunk[passed..];
            let new = chunk.len().min(HEADER_SIZE - self.header_read);
            self.header[self.header_read..][..new].copy_from_slice(&chunk[..new]);
            self.header_read += new;
            chunk = &chunk[new..];
            if self.header_read == HEADER_SIZE {
                let [_, size @ ..] = self.header;
                let size = u32::from_be_bytes(size) as usize;
                (self.header_read, self.message_left) = (0, size);
                // The service refuses a larger message as soon as it has the header.
                if (COUNTED_MESSAGE_SIZE_MIN..=REQUEST_SIZE_MAX).contains(&size) {
                    let held = self.budget.take(size).ok_or_else(|| {
                        Status::resource_exhausted("too many large requests in progress: try again")
                    })?;
                    *self.reservation.held() = Some(held);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(size: usize) -> Bytes {
        let header = [&[0][..], &(size as u32).to_be_bytes()[..]].concat();
        [header, vec![7; size]].concat().into()
    }

    /// Content of a request as its service receives it, or the refusal.
    async fn read(request: Request<Body>) -> Result<Vec<u8>, String> {
        let mut chunks = request.into_body().into_data_stream();
        let mut whole = Vec::new();
        while let Some(chunk) = chunks.next().await {
            whole.extend_from_slice(&chunk.map_err(|error| error.to_string())?);
        }
        Ok(whole)
    }

    fn request(chunks: Vec<Bytes>) -> Request<Body> {
        let chunks = stream::iter(chunks).map(Ok::<_, BoxError>);
        Request::new(Body::from_stream(chunks))
    }

    #[tokio::test]
    async fn large_requests_hold_memory_until_they_are_answered() {
        let budget = RequestBudget::default();
        let taken = || budget.0.load(Ordering::Relaxed);
        let many = INCOMING_SIZE_MAX / REQUEST_SIZE_MAX;
        let mut reservations = Vec::new();
        for _ in 0..many {
            let (request, reservation) =
                budget.track(request(vec![message(REQUEST_SIZE_MAX)]), false);
            assert_eq!(read(request).await.map(|it| it.len()), Ok(HEADER_SIZE + REQUEST_SIZE_MAX));
            reservations.push(reservation);
        }
        assert_eq!(taken(), many * REQUEST_SIZE_MAX);
        let (large, _reservation) =
            budget.track(request(vec![message(COUNTED_MESSAGE_SIZE_MIN)]), false);
        assert!(read(large).await.unwrap_err().contains("too many large requests"));
        let (small, _reservation) = budget.track(request(vec![message(100)]), false);
        assert_eq!(
            read(small).await.map(|it| it.len()),
            Ok(HEADER_SIZE + 100),
            "small requests reserve no memory"
        );
        drop(reservations);
        assert_eq!(taken(), 0);
    }

    #[tokio::test]
    async fn messages_of_a_stream_are_counted_one_at_a_time_in_any_chunks() {
        let budget = RequestBudget::default();
        let sizes = [20_000, 0, 3, 30_000, 16];
        let whole = sizes.map(message).concat();
        let chunks = whole.chunks(4_099).map(Bytes::copy_from_slice).collect();
        let (request, _reservation) = budget.track(request(chunks), true);
        let mut chunks = request.into_body().into_data_stream();
        let (mut read, mut most) = (Vec::new(), 0);
        while let Some(chunk) = chunks.next().await {
            read.extend_from_slice(&chunk.unwrap());
            most = most.max(budget.0.load(Ordering::Relaxed));
        }
        assert_eq!((read, most), (whole, 30_000));
        assert_eq!(budget.0.load(Ordering::Relaxed), 0);
    }
}
