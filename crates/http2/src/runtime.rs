//! Task, socket and keepalive timer of a connection.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::{has_budget_remaining, unconstrained};
use tokio::time::{Instant, Sleep, sleep};

use crate::connection::{ConnectionRole, Http2Connection, RequestHandler};
use crate::frame::payload_size;
use crate::limits::{
    CLIENT_READ_SIZE, OUTPUT_SIZE_MAX, READ_SIZE, SIGN_OF_LIFE_INTERVAL, SIGN_OF_LIFE_SIZE_MIN,
};
use crate::settings::Keepalive;

/// Payload of a ping whose answer means no more than any other frame.
const KEEPALIVE_PING: [u8; payload_size::PING] = [0; payload_size::PING];

thread_local! {
    /// Read buffer of all connections of a thread, so that an idle one has none.
    static READ_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

pub(crate) struct SocketDriver<S, B> {
    pub(crate) connection: Http2Connection<B>,
    socket: S,
    /// True if the socket will wake the task when more arrives.
    awaits_input: bool,
    pinger: Option<Pinger>,
    started: Instant,
    /// Time of the first read since the last write, and the bytes from then on.
    unanswered: Option<(Instant, usize)>,
}

struct Pinger {
    keepalive: Keepalive,
    timer: Pin<Box<Sleep>>,
    last_read: Instant,
    is_unanswered: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin, B: Body<Data = Bytes> + Unpin> SocketDriver<S, B> {
    pub(crate) fn new(socket: S, connection: Http2Connection<B>) -> Self {
        let pinger = connection.settings.keepalive.map(|keepalive| Pinger {
            keepalive,
            timer: Box::pin(sleep(keepalive.interval)),
            last_read: Instant::now(),
            is_unanswered: false,
        });
        Self {
            connection,
            socket,
            awaits_input: false,
            pinger,
            started: Instant::now(),
            unanswered: None,
        }
    }

    /// Begins a round: reads, and collects the woken streams. Does neither while streams of the
    /// last round have yet to run.
    pub(crate) fn receive(
        &mut self,
        context: &mut Context<'_>,
        handler: RequestHandler<'_, B>,
    ) -> io::Result<()> {
        // This round will collect the wakeups, which therefore need not schedule the task.
        self.connection.wakeups.unpark();
        self.awaits_input = false;
        if self.connection.is_behind() {
            return Ok(());
        }
        let mut result = Ok(());
        if self.may_read() {
            let mut buffer = READ_BUFFER.take();
            result = self.read(&mut buffer, context, handler);
            READ_BUFFER.set(buffer);
        }
        self.connection.collect_wakeups();
        result
    }

    fn may_read(&self) -> bool {
        // Pings, settings and errors each demand an answer that no window limits (§10.5).
        self.connection.output.size() < OUTPUT_SIZE_MAX
    }

    fn read(
        &mut self,
        buffer: &mut Vec<u8>,
        context: &mut Context<'_>,
        handler: RequestHandler<'_, B>,
    ) -> io::Result<()> {
        let is_client = self.connection.role == ConnectionRole::Client;
        let size = if is_client { CLIENT_READ_SIZE } else { READ_SIZE };
        if buffer.len() < size {
            *buffer = vec![0; size];
        }
        let mut input = ReadBuf::new(&mut buffer[..size]);
        let mut result = Ok(());
        // Only a pending read registers the waker, so the task may not sleep before it has had one.
        while result.is_ok()
            && !self.awaits_input
            && let left @ 1.. = input.remaining()
        {
            match always(context, |it| Pin::new(&mut self.socket).poll_read(it, &mut input)) {
                Poll::Pending => self.awaits_input = true,
                Poll::Ready(Ok(())) if input.remaining() == left => {
                    result = Err(io::Error::new(ErrorKind::UnexpectedEof, "closed by the peer"));
                }
                Poll::Ready(read) => result = read,
            }
        }
        if !input.filled().is_empty() {
            self.on_input(input.filled().len());
        }
        // Also after a failed read: the last frames before it may be responses, or say which calls
        // were not processed.
        if let Err(code) = self.connection.receive(input.filled(), handler) {
            // One attempt to tell the reason (§5.4.1). Waiting would let the peer keep the
            // connection.
            self.connection.go_away(code);
            let _ = self.poll_write(context);
            return Err(io::Error::new(ErrorKind::InvalidData, format!("HTTP/2 error: {code:?}")));
        }
        result
    }

    /// Notes that the peer is alive, and lets a client that uploads know that the server is.
    fn on_input(&mut self, size: usize) {
        let now = Instant::now();
        self.connection.window.now = now - self.started;
        if let Some(pinger) = &mut self.pinger {
            // Any bytes count as an answer: that to the ping may be behind much data.
            pinger.last_read = now;
            if std::mem::take(&mut pinger.is_unanswered) {
                pinger.timer.as_mut().reset(now + pinger.keepalive.interval);
            }
        }
        let (since, bytes) = self.unanswered.get_or_insert((now, 0));
        *bytes += size;
        // Servers of other libraries close a connection with frequent pings.
        if self.connection.role == ConnectionRole::Server
            && *bytes >= SIGN_OF_LIFE_SIZE_MIN
            && now - *since >= SIGN_OF_LIFE_INTERVAL
        {
            self.connection.output.ping(KEEPALIVE_PING);
        }
    }

    /// Sends a ping after a silence, and fails if that goes on.
    pub(crate) fn keep_alive(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        // Otherwise the answer may be waiting in the socket.
        let is_silent = self.awaits_input || !self.may_read();
        let Some(pinger) = self.pinger.as_mut().filter(|_| is_silent) else { return Ok(()) };
        let Keepalive { interval, timeout, while_idle } = pinger.keepalive;
        while (while_idle || pinger.is_unanswered || self.connection.awaits_peer())
            && pinger.timer.as_mut().poll(context).is_ready()
        {
            if pinger.is_unanswered {
                return Err(io::Error::new(ErrorKind::TimedOut, "keep-alive timed out"));
            }
            // The timer is not reset by every read, which keeps reads cheap. So it may be early.
            let now = Instant::now();
            let due = pinger.last_read + interval;
            pinger.is_unanswered = now >= due;
            pinger.timer.as_mut().reset(if pinger.is_unanswered { now + timeout } else { due });
            if pinger.is_unanswered {
                self.connection.output.ping(KEEPALIVE_PING);
            }
        }
        Ok(())
    }

    /// Runs the streams, and writes what they produce.
    pub(crate) fn send(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.connection.run(has_budget_remaining);
        if self.connection.output.size() > 0 {
            self.unanswered = None;
        }
        let _is_written = self.poll_write(context)?;
        Ok(())
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        always(context, |it| self.connection.output.poll_write(Pin::new(&mut self.socket), it))
    }

    /// Ends a round. Returns false if another one is due.
    pub(crate) fn park(&self, context: &Context<'_>) -> bool {
        // One of these makes sure that the socket will wake the task: for input, or for room to
        // write.
        (self.awaits_input || !self.may_read())
            && !self.connection.can_run()
            && self.connection.wakeups.park(context.waker())
    }

    /// Writes the last frames, and ends the outgoing direction.
    pub(crate) fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

/// Starts the task of a client's connection.
pub(crate) fn spawn(on: &tokio::runtime::Handle, task: impl Future<Output = ()> + Send + 'static) {
    on.spawn(task);
}

/// Schedules the next round behind other tasks, and behind the runtime's look at other sockets.
pub(crate) fn yield_round(context: &mut Context<'_>) {
    let _ = pin!(tokio::task::yield_now()).poll(context);
}

/// Polls the socket outside of the task's budget, which handlers could use up in every round.
fn always<T>(context: &mut Context<'_>, poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    pin!(unconstrained(poll_fn(poll))).poll(context)
}
