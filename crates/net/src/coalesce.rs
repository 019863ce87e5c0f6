//! Write coalescing: one system call for all that a connection writes in one poll.
//!
//! The `h2` crate flushes after every data frame of 256 bytes or more. A busy connection would make
//! one system call for each message, and wake its peer as often. Here a flush only takes effect
//! when the task of the connection yields, so nothing waits for a timer.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Most buffered bytes of a connection: four frames of the usual size, with their headers.
const BUFFER_SIZE_MAX: usize = 65 * 1024;
/// Capacity that an idle connection keeps.
const BUFFER_SIZE_KEPT: usize = 4 * 1024;

/// Stream whose writes are sent by its [`Flusher`].
#[derive(Debug)]
pub struct CoalescedStream<S>(Arc<Mutex<Buffered<S>>>);

/// Sender of the writes to a [`CoalescedStream`].
#[derive(Debug)]
pub struct Flusher<S>(CoalescedStream<S>);

#[derive(Debug)]
struct Buffered<S> {
    stream: S,
    buffer: Vec<u8>,
    /// Bytes of the buffer that are sent.
    sent: usize,
}

/// Buffers the writes to a stream.
pub fn coalesce_writes<S>(stream: S) -> (CoalescedStream<S>, Flusher<S>) {
    let shared = Arc::new(Mutex::new(Buffered { stream, buffer: Vec::new(), sent: 0 }));
    (CoalescedStream(shared.clone()), Flusher(CoalescedStream(shared)))
}

impl<S: AsyncWrite + Unpin> Flusher<S> {
    /// Drives the future that owns the stream, and sends its writes after each poll. Ends early if
    /// that fails. Only a shutdown of the stream waits for the last bytes.
    pub async fn drive<T>(self, connection: impl Future<Output = T>) -> io::Result<T> {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            let polled = connection.as_mut().poll(context);
            let buffered = &mut *self.0.lock();
            match (polled, buffered.poll_send(context)) {
                (Poll::Ready(output), _) => return Poll::Ready(Ok(output)),
                (Poll::Pending, Poll::Ready(sent)) => sent?,
                (Poll::Pending, Poll::Pending) => return Poll::Pending,
            }
            if buffered.buffer.capacity() > BUFFER_SIZE_KEPT {
                buffered.buffer = Vec::new();
            }
            let _is_flushed = Pin::new(&mut buffered.stream).poll_flush(context)?;
            Poll::Pending
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.buffer.len() {
            let rest = &self.buffer[self.sent..];
            match ready!(Pin::new(&mut self.stream).poll_write(context, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                size => self.sent += size,
            }
        }
        self.buffer.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S> CoalescedStream<S> {
    fn lock(&self) -> MutexGuard<'_, Buffered<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (buffered, size) = (&mut *self.lock(), slices.iter().map(|it| it.len()).sum::<usize>());
        let is_large = size > BUFFER_SIZE_MAX / 2;
        if is_large || buffered.buffer.len() + size > BUFFER_SIZE_MAX {
            ready!(buffered.poll_send(context))?;
        }
        if is_large {
            return Pin::new(&mut buffered.stream).poll_write_vectored(context, slices);
        }
        let buffer = &mut buffered.buffer;
        if buffer.len() + size > buffer.capacity() {
            let is_small = buffer.len() + size <= BUFFER_SIZE_KEPT;
            let capacity = if is_small { BUFFER_SIZE_KEPT } else { BUFFER_SIZE_MAX };
            buffer.reserve_exact(capacity - buffer.len());
        }
        slices.iter().for_each(|slice| buffer.extend_from_slice(slice));
        Poll::Ready(Ok(size))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let buffered = &mut *self.lock();
        ready!(buffered.poll_send(context))?;
        Pin::new(&mut buffered.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    fn poll_once<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn flushed_writes_are_sent_together_when_the_task_yields() {
        let (near, far) = duplex(100);
        let (far, (mut stream, flusher)) = (Mutex::new(far), coalesce_writes(near));
        let received = || {
            let (mut far, mut bytes) = (far.lock().unwrap(), Vec::new());
            let _ = poll_once(pin!(far.read_buf(&mut bytes)));
            bytes
        };
        let connection = async {
            for message in [b"one", b"two"] {
                stream.write_all(message).await.unwrap();
                stream.flush().await.unwrap();
                assert_eq!(received(), b"");
            }
            std::future::pending::<()>().await;
        };
        assert!(poll_once(pin!(flusher.drive(connection))).is_pending());
        assert_eq!(received(), b"onetwo");
    }

    #[tokio::test]
    async fn a_slow_reader_gets_all_bytes_in_order_and_bounds_the_buffer() {
        let (near, mut far) = duplex(1_000);
        let (mut stream, flusher) = coalesce_writes(near);
        let sizes = [1, 5_000, 30_000, 30_000, 30_000, 200_000, 7, 20_000];
        let messages = Vec::from_iter(sizes.iter().zip(0..).map(|(size, byte)| vec![byte; *size]));
        let connection = async {
            for message in &messages {
                stream.write_all(message).await.unwrap();
                assert!(stream.lock().buffer.capacity() <= BUFFER_SIZE_MAX);
            }
            stream.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        let (sent, read) = tokio::join!(flusher.drive(connection), far.read_to_end(&mut received));
        assert!(sent.is_ok() && read.is_ok() && received == messages.concat());
    }

    #[tokio::test]
    async fn a_failed_write_ends_the_connection() {
        let (mut stream, flusher) = coalesce_writes(duplex(10).0);
        let connection = async {
            stream.write_all(b"lost").await.unwrap();
            std::future::pending::<()>().await;
        };
        assert_eq!(flusher.drive(connection).await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
