//! Deadlines for opening a connection: one for the name lookup, and one for the handshakes.
//!
//! The deadline of the handshakes is short, so that callers turn away from a lost machine soon. A
//! distant or overloaded server misses it too. To tell them apart, an attempt that has timed out
//! goes on in the background. If it gets an answer, the next attempts have twice the time that it
//! took. A lost machine never answers, so its deadline stays short.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::listener::ByteStream;
use crate::runtime;

/// Timeout of a name lookup. A resolver waits five seconds for each of two name servers that are
/// down, before it asks the third.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(15);

/// Time to which the deadline of the handshakes can grow. Servers wait no longer either.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);

/// Longest time for opening a connection.
pub const OPEN_TIME_MAX: Duration = LOOKUP_TIME_MAX.saturating_add(HANDSHAKE_TIME_MAX);

/// Time for which a slow handshake lengthens the deadline. Its cause may have been a lost packet.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// Head start of each IP address of a name over the next one, as in RFC 8305.
const HEAD_START: Duration = Duration::from_millis(250);

/// Recent handshakes by address. They belong to the process, because callers replace a channel
/// that has failed.
static HANDSHAKES: Mutex<BTreeMap<String, RecentHandshake>> = Mutex::new(BTreeMap::new());

struct RecentHandshake {
    /// Duration of the last one that got an answer.
    took: Duration,
    expires: Instant,
    /// Deadline of the attempt in the background. An address has one at a time.
    measures_until: Option<Instant>,
}

/// Looks up a server, and gives `handshake` at least `deadline` to connect to what was found.
pub(crate) async fn open_in_time<A, S: 'static>(
    address: &str,
    deadline: Duration,
    lookup: impl Future<Output = io::Result<A>>,
    handshake: impl FnOnce(A) -> BoxFuture<'static, io::Result<S>>,
) -> io::Result<S> {
    let timed_out = |what| io::Error::new(io::ErrorKind::TimedOut, what);
    let found = timeout(LOOKUP_TIME_MAX, lookup).await;
    let mut attempt = handshake(found.map_err(|_| timed_out("name lookup timed out"))??);
    let began = runtime::instant();
    let deadline = deadline.max(lengthened_deadline(address, began));
    if let Ok(outcome) = timeout(deadline, &mut attempt).await {
        remember(address, began);
        return outcome;
    }
    measure_in_background(address, began, attempt);
    Err(timed_out("connect timed out"))
}

fn lengthened_deadline(address: &str, now: Instant) -> Duration {
    let took = handshakes().get(address).filter(|it| now < it.expires).map(|it| it.took);
    (2 * took.unwrap_or_default()).min(HANDSHAKE_TIME_MAX)
}

/// Records a handshake that has ended now.
fn remember(address: &str, began: Instant) {
    let now = runtime::instant();
    let recent =
        RecentHandshake { took: now - began, expires: now + REMEMBERED_FOR, measures_until: None };
    let mut handshakes = handshakes();
    handshakes.retain(|_, it| now < it.expires || Some(now) < it.measures_until);
    handshakes.insert(address.to_owned(), recent);
}

/// Continues an attempt that has timed out, only to learn how long it takes.
fn measure_in_background<S: 'static>(
    address: &str,
    began: Instant,
    attempt: BoxFuture<'static, io::Result<S>>,
) {
    let now = runtime::instant();
    let until = began + HANDSHAKE_TIME_MAX;
    let unknown = RecentHandshake { took: Duration::ZERO, expires: now, measures_until: None };
    let mut table = handshakes();
    let recent = table.entry(address.to_owned()).or_insert(unknown);
    if Some(now) < recent.measures_until {
        return;
    }
    recent.measures_until = Some(until);
    drop(table);
    let address = address.to_owned();
    runtime::spawn(async move {
        let has_ended = timeout_at(until, attempt).await.is_ok();
        // If a later attempt has ended first, this one has only waited for the server to return.
        let is_newest = handshakes().get(&address).and_then(|it| it.measures_until) == Some(until);
        if has_ended && is_newest {
            remember(&address, began);
        }
    });
}

fn handshakes() -> MutexGuard<'static, BTreeMap<String, RecentHandshake>> {
    HANDSHAKES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the IP addresses of `HOST:PORT`.
pub(crate) async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(lookup_host(address).await?.collect())
}

/// Opens a socket to the first of `targets` that accepts it. The next one is tried as soon as one
/// fails, or has had its head start.
pub(crate) async fn connect_tcp(targets: &[SocketAddr]) -> io::Result<ByteStream> {
    let mut untried = targets.iter().copied();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no IP address");
    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        let outcome = tokio::select! {
            outcome = attempts.next() => outcome,
            () = sleep(HEAD_START), if untried.len() > 0 => continue,
        };
        match outcome {
            Some(Ok(socket)) => {
                crate::socket::configure(&socket)?;
                return Ok(ByteStream::Tcp(socket));
            }
            Some(Err(error)) => last_error = error,
            None => return Err(last_error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::net::TcpListener;

    use tokio::sync::oneshot;

    use super::*;

    const SHORT: Duration = Duration::from_millis(1);

    async fn open(
        address: &str,
        handshake: impl Future<Output = io::Result<()>> + Send + 'static,
    ) -> io::Result<()> {
        open_in_time(address, SHORT, ready(Ok(())), |()| Box::pin(handshake)).await
    }

    /// Lets an attempt time out. The sender answers it in the background.
    async fn time_out(address: &str) -> oneshot::Sender<oneshot::Sender<()>> {
        let (answer, answered) = oneshot::channel::<oneshot::Sender<()>>();
        let handshake = async { answered.await.map(drop).map_err(io::Error::other) };
        assert_eq!(open(address, handshake).await.unwrap_err().to_string(), "connect timed out");
        answer
    }

    /// Answers an attempt in the background, and waits until its task has ended.
    async fn answer_late(answer: oneshot::Sender<oneshot::Sender<()>>) {
        let (guard, dropped) = oneshot::channel();
        answer.send(guard).expect("the attempt goes on");
        dropped.await.unwrap_err();
    }

    fn deadline_of(address: &str) -> Duration {
        lengthened_deadline(address, runtime::instant())
    }

    #[tokio::test]
    async fn a_lookup_may_outlast_the_deadline_of_the_handshake() {
        // It lasts as long as a whole attempt that times out.
        let lookup = async { open("other", pending()).await.or(Ok(())) };
        let opened = open_in_time("slow name", SHORT, lookup, |()| Box::pin(ready(Ok(()))));
        opened.await.unwrap();
    }

    #[tokio::test]
    async fn a_late_answer_lengthens_the_deadline_for_a_while() {
        answer_late(time_out("distant").await).await;
        assert!(deadline_of("distant") >= 2 * SHORT);
        let later = runtime::instant() + REMEMBERED_FOR;
        assert_eq!(lengthened_deadline("distant", later), Duration::ZERO);
    }

    #[tokio::test]
    async fn a_silent_server_keeps_its_deadline_and_one_attempt_in_the_background() {
        let first = time_out("lost").await;
        for _ in 0..5 {
            assert!(time_out("lost").await.is_closed());
        }
        assert!(!first.is_closed());
        assert_eq!(deadline_of("lost"), Duration::ZERO);
    }

    #[tokio::test]
    async fn the_wait_for_a_returning_server_is_not_its_handshake_time() {
        let waiting = time_out("returning").await;
        open("returning", ready(Ok(()))).await.unwrap();
        let deadline = deadline_of("returning");
        answer_late(waiting).await;
        assert_eq!(deadline_of("returning"), deadline);
    }

    #[tokio::test]
    async fn the_next_address_of_a_name_is_tried_after_a_refusal() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let gone = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        assert!(connect_tcp(&[gone, listener.local_addr().unwrap()]).await.is_ok());
        let refused = connect_tcp(&[gone]).await.err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
