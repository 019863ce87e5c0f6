"""The blocking client."""

import contextlib
import http.client
import inspect
import os
import ssl
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Self

from ._calls import (
    CONNECT_SECONDS,
    IDLE_CONNECTIONS_MAX,
    TIMEOUT_SECONDS,
    Address,
    Data,
    Fields,
    Range,
    Request,
    Servers,
    Steps,
    T,
)
from ._errors import KivaError, NotSentError, UnavailableError, UnknownOutcomeError, decode_answer
from ._feed import Event, Feed
from ._fork import PerProcess
from ._transaction import Isolation, Pair, Run, Scan, State, Writer, to_int


class Client:
    """Connections to a cluster, which threads may share.

    `addresses` are those of scheduler members or stores, as a list or with commas. `timeout` is the
    time in seconds without progress after which an operation fails.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        tls: ssl.SSLContext | None = None,
        keyspace: str = "",
        timeout: float = TIMEOUT_SECONDS,
    ) -> None:
        self._servers = Servers(addresses, keyspace, timeout)
        self._pool = _Pool(tls)

    def run(self, body: "Callable[[Transaction], T]", *, isolation: Isolation = "snapshot") -> T:
        """Runs `body` in a transaction, commits its writes exactly once, and returns its result.

        The body runs again after a conflict or a failed commit, so it should have no other effects.
        If it raises, nothing is written.
        """
        run = Run(self._servers, isolation)
        try:
            while True:
                result = body(Transaction(self._pool, self._pool.drive(run.begin())))
                if inspect.iscoroutine(result):
                    result.close()
                    raise TypeError("an async body needs an AsyncClient")
                if self._pool.drive(run.commit()):
                    return result
        finally:
            self._pool.drive(run.end())

    def timestamp(self) -> int:
        """Returns a new timestamp, which sees all acknowledged commits."""
        return self._pool.drive(self._servers.begin())

    def snapshot(self, ts: int | None = None) -> "Snapshot":
        """Returns the data at a timestamp; by default at the time of the first read."""
        return Snapshot(self._pool, State(self._servers, ts, isolation=None))

    def settle(self, start_ts: int, key: Data) -> int | None:
        """Decides an `UnknownOutcomeError`: the commit timestamp, or `None` for a rollback."""
        return self._pool.drive(self._servers.settle(start_ts, key))

    def watch(
        self,
        start: Data = b"",
        end: Data = b"",
        *,
        prefix: Data | None = None,
        after: int | None = None,
        snapshot: bool = False,
        old_values: bool = False,
    ) -> Generator[Event, None, None]:
        """Yields each commit in a range once, in commit order, even if servers fail.

        It begins `after` a timestamp, by default when the first event is requested. With `snapshot`
        the pairs of that time come first.
        """
        feed = Feed(self._servers, Range.of(start, end, prefix), after, snapshot, old_values)
        while True:
            request = feed.request()
            try:
                with contextlib.closing(self._pool.lines(request)) as lines:
                    for line in lines:
                        yield from feed.on_line(line)
            except (UnavailableError, UnknownOutcomeError) as error:
                events, pause = feed.on_failure(request, error)
                yield from events
                time.sleep(pause)

    def close(self) -> None:
        """Closes the connections, and refuses further calls."""
        self._servers.is_closed = True
        self._pool.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Snapshot:
    """Reads at one timestamp."""

    def __init__(self, pool: "_Pool", state: State) -> None:
        self._pool = pool
        self._state = state

    @property
    def start_ts(self) -> int | None:
        """Timestamp of the reads; `None` until the first one has chosen it."""
        return self._state.start_ts

    def get(self, key: Data) -> bytes | None:
        """Returns the value of a key; `None` if it is absent."""
        return self.get_many([key])[0]

    def get_int(self, key: Data) -> int:
        """Returns the decimal number in a key; 0 if it is absent."""
        return to_int(self.get(key))

    def get_many(self, keys: Iterable[Data]) -> list[bytes | None]:
        """Returns the values of keys in their order, by one request."""
        return self._pool.drive(self._state.get_many(keys))

    def scan(
        self,
        start: Data = b"",
        end: Data = b"",
        *,
        prefix: Data | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Pair]:
        """Yields the pairs from `start` up to but excluding `end`, or those with a prefix."""
        return self._pairs(Scan(self._state, Range.of(start, end, prefix), reverse, limit))

    def _pairs(self, scan: Scan) -> Iterator[Pair]:
        while not scan.is_finished:
            yield from self._pool.drive(scan.next_page())


class Transaction(Snapshot, Writer):
    """One attempt of `Client.run`. Its reads see its own writes."""


class _Pool:
    """HTTP connections, which are kept for the next request."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._lock = PerProcess(threading.Lock)
        self._pools = PerProcess(list[tuple[Address, http.client.HTTPConnection]])
        self._is_closed = False

    def drive(self, steps: Steps[T]) -> T:
        """Executes the requests and pauses of an operation."""
        try:
            step = next(steps)
            while True:
                try:
                    answer = self._step(step)
                except KivaError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as stop:
            result: T = stop.value
            return result

    def lines(self, request: Request) -> Generator[bytes, None, None]:
        """Yields the lines of an endless answer; its end is an error."""
        with self._exchange(request) as response:
            if response.status != 200:
                decode_answer(response.status, response.read())
            process = os.getpid()
            while (line := response.readline()).endswith(b"\n"):
                yield line
                if os.getpid() != process:
                    raise EOFError("the stream belongs to the parent process")
            raise EOFError("the server has ended the stream")

    def close(self) -> None:
        self._is_closed = True
        self._close_idle()

    @property
    def _idle(self) -> list[tuple[Address, http.client.HTTPConnection]]:
        return self._pools.get()

    def _step(self, step: Request | float) -> Fields | None:
        if not isinstance(step, Request):
            time.sleep(step)
            return None
        with self._exchange(step) as response:
            body = response.read()
        return decode_answer(response.status, body)

    @contextlib.contextmanager
    def _exchange(self, request: Request) -> Iterator[http.client.HTTPResponse]:
        connection = self._take_idle(request.address) or self._connect(request)
        is_kept = False
        try:
            connection.sock.settimeout(request.silence)
            headers = {"Content-Type": "application/json"}
            # A server that refuses a request may answer and close before it has read the body.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                connection.request("POST", request.path, request.body, headers)
            with connection.getresponse() as response:
                yield response
            with self._lock.get():
                has_room = not self._is_closed and len(self._idle) < IDLE_CONNECTIONS_MAX
                is_kept = has_room and not response.will_close
                if is_kept:
                    self._idle.append((request.address, connection))
        except (OSError, EOFError, http.client.HTTPException) as error:
            # The other connections are most likely to the same server, and broken too.
            self._close_idle()
            raise UnknownOutcomeError(f"no answer: {error}") from error
        finally:
            if not is_kept:
                connection.close()

    def _take_idle(self, address: Address) -> http.client.HTTPConnection | None:
        with self._lock.get():
            while self._idle:
                peer, connection = self._idle.pop()
                if peer == address:
                    return connection
                connection.close()
        return None

    def _connect(self, request: Request) -> http.client.HTTPConnection:
        host, port = request.address
        timeout = min(CONNECT_SECONDS, request.silence)
        connection = (
            http.client.HTTPSConnection(host, port, timeout=timeout, context=self._tls)
            if self._tls
            else http.client.HTTPConnection(host, port, timeout=timeout)
        )
        try:
            connection.connect()
        except OSError as error:
            connection.close()
            raise NotSentError(f"cannot connect: {error}") from error
        return connection

    def _close_idle(self) -> None:
        with self._lock.get():
            while self._idle:
                self._idle.pop()[1].close()
