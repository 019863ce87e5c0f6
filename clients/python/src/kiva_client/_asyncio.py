"""The client for asyncio."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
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

# Bytes that must move within the allowed silence, so that a slow link is not taken for a dead one.
PIECE_SIZE = 64 * 1024


class AsyncClient:
    """Connections to a cluster for the tasks of one event loop, with the arguments of `Client`."""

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

    async def run(
        self,
        body: "Callable[[AsyncTransaction], Awaitable[T]]",
        *,
        isolation: Isolation = "snapshot",
    ) -> T:
        """Runs `body` in a transaction, commits its writes exactly once, and returns its result.

        The body runs again after a conflict or a failed commit, so it should have no other effects.
        If it raises, nothing is written. A task cancelled after its body may have committed.
        """
        run = Run(self._servers, isolation)
        try:
            while True:
                state = await self._pool.drive(run.begin())
                result = await body(AsyncTransaction(self._pool, state))
                if await self._pool.drive(run.commit()):
                    return result
        finally:
            await self._pool.drive(run.end())

    async def timestamp(self) -> int:
        """Returns a new timestamp, which sees all acknowledged commits."""
        return await self._pool.drive(self._servers.begin())

    def snapshot(self, ts: int | None = None) -> "AsyncSnapshot":
        """Returns the data at a timestamp; by default at the time of the first read."""
        return AsyncSnapshot(self._pool, State(self._servers, ts, isolation=None))

    async def settle(self, start_ts: int, key: Data) -> int | None:
        """Decides an `UnknownOutcomeError`: the commit timestamp, or `None` for a rollback."""
        return await self._pool.drive(self._servers.settle(start_ts, key))

    async def watch(
        self,
        start: Data = b"",
        end: Data = b"",
        *,
        prefix: Data | None = None,
        after: int | None = None,
        snapshot: bool = False,
        old_values: bool = False,
    ) -> AsyncGenerator[Event, None]:
        """Yields each commit in a range once, in commit order, even if servers fail.

        It begins `after` a timestamp, by default when the first event is requested. With `snapshot`
        the pairs of that time come first.
        """
        feed = Feed(self._servers, Range.of(start, end, prefix), after, snapshot, old_values)
        while True:
            request = feed.request()
            try:
                async with self._pool.exchange(request) as connection:
                    while True:
                        for event in feed.on_line(await connection.read_line()):
                            yield event
            except (UnavailableError, UnknownOutcomeError) as error:
                events, pause = feed.on_failure(request, error)
                for event in events:
                    yield event
                await asyncio.sleep(pause)

    async def close(self) -> None:
        """Closes the connections, and refuses further calls."""
        self._servers.is_closed = True
        self._pool.close()
        # Transports close their sockets in the next turn of the loop.
        await asyncio.sleep(0)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncSnapshot:
    """Reads at one timestamp. They may run concurrently."""

    def __init__(self, pool: "_Pool", state: State) -> None:
        self._pool = pool
        self._state = state

    @property
    def start_ts(self) -> int | None:
        """Timestamp of the reads; `None` until the first one has chosen it."""
        return self._state.start_ts

    async def get(self, key: Data) -> bytes | None:
        """Returns the value of a key; `None` if it is absent."""
        return (await self.get_many([key]))[0]

    async def get_int(self, key: Data) -> int:
        """Returns the decimal number in a key; 0 if it is absent."""
        return to_int(await self.get(key))

    async def get_many(self, keys: Iterable[Data]) -> list[bytes | None]:
        """Returns the values of keys in their order, by one request."""
        return await self._pool.drive(self._state.get_many(keys))

    def scan(
        self,
        start: Data = b"",
        end: Data = b"",
        *,
        prefix: Data | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> AsyncIterator[Pair]:
        """Yields the pairs from `start` up to but excluding `end`, or those with a prefix."""
        return self._pairs(Scan(self._state, Range.of(start, end, prefix), reverse, limit))

    async def _pairs(self, scan: Scan) -> AsyncIterator[Pair]:
        while not scan.is_finished:
            for pair in await self._pool.drive(scan.next_page()):
                yield pair


class AsyncTransaction(AsyncSnapshot, Writer):
    """One attempt of `AsyncClient.run`. Its reads see its own writes."""


class _Connection:
    """HTTP/1.1 on a stream, because the standard library has no asynchronous client."""

    def __init__(
        self, address: Address, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.address = address
        self.status = 0
        self.is_reusable = False
        self._reader = reader
        self._writer = writer
        self._silence = 0.0
        self._body = bytearray()
        # Unread bytes of the body, or of its current chunk.
        self._left = 0
        self._has_chunks = False

    async def send(self, request: Request) -> None:
        """Sends a request, and reads the head of its answer."""
        self._silence = request.silence
        head = (
            f"POST {request.path} HTTP/1.1\r\nHost: {request.address}\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(request.body)}\r\n\r\n"
        )
        message = head.encode() + request.body
        for offset in range(0, len(message), PIECE_SIZE):
            self._writer.write(message[offset : offset + PIECE_SIZE])
            await self._wait(self._writer.drain())
        answer = await self._wait(self._reader.readuntil(b"\r\n\r\n"))
        first, *lines = answer.decode("latin-1").lower().splitlines()
        headers = {name: value.strip() for name, _, value in (it.partition(":") for it in lines)}
        self.status = int(first.partition(" ")[2][:3])
        self._has_chunks = headers.get("transfer-encoding") == "chunked"
        self._left = 0 if self._has_chunks else int(headers.get("content-length", 0))
        has_end = self._has_chunks or "content-length" in headers
        self.is_reusable = has_end and headers.get("connection") != "close"

    async def read_body(self) -> bytes:
        while await self._read_piece():
            pass
        return self._take(len(self._body))

    async def read_line(self) -> bytes:
        """Returns the next line of an endless answer; its end is an error."""
        if self.status != 200:
            decode_answer(self.status, await self.read_body())
        searched = 0
        while (end := self._body.find(b"\n", searched)) < 0:
            searched = len(self._body)
            if not await self._read_piece():
                raise EOFError("the server has ended the stream")
        return self._take(end + 1)

    def is_open(self) -> bool:
        return not self._reader.at_eof() and not self._writer.is_closing()

    def close(self) -> None:
        self._writer.transport.abort()

    async def _read_piece(self) -> bool:
        """Reads more of the body; false at its end."""
        if self._has_chunks and not self._left:
            self._left = int((await self._wait(self._reader.readline())).partition(b";")[0], 16)
            self._has_chunks = self._left > 0
            if not self._has_chunks:
                await self._wait(self._reader.readline())
        if not self._left:
            return False
        size = min(self._left, PIECE_SIZE)
        self._body += await self._wait(self._reader.readexactly(size))
        self._left -= size
        if self._has_chunks and not self._left:
            await self._wait(self._reader.readline())
        return True

    def _take(self, size: int) -> bytes:
        taken = bytes(self._body[:size])
        del self._body[:size]
        return taken

    async def _wait(self, operation: Awaitable[T]) -> T:
        async with asyncio.timeout(self._silence):
            return await operation


class _Pool:
    """HTTP connections, which are kept for the next request."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._pools = PerProcess(list[_Connection])
        self._is_closed = False

    async def drive(self, steps: Steps[T]) -> T:
        """Executes the requests and pauses of an operation."""
        try:
            step = next(steps)
            while True:
                try:
                    answer = await self._step(step)
                except KivaError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as stop:
            result: T = stop.value
            return result

    @contextlib.asynccontextmanager
    async def exchange(self, request: Request) -> AsyncIterator[_Connection]:
        connection = self._take_idle(request.address) or await self._connect(request)
        is_kept = False
        try:
            await connection.send(request)
            yield connection
            has_room = not self._is_closed and len(self._idle) < IDLE_CONNECTIONS_MAX
            is_kept = has_room and connection.is_reusable
        except (OSError, EOFError, ValueError, asyncio.LimitOverrunError) as error:
            # The other connections are most likely to the same server, and broken too.
            self._close_idle()
            raise UnknownOutcomeError(f"no answer: {str(error) or 'timed out'}") from error
        finally:
            if is_kept:
                self._idle.append(connection)
            else:
                connection.close()

    def close(self) -> None:
        self._is_closed = True
        self._close_idle()

    @property
    def _idle(self) -> list[_Connection]:
        return self._pools.get()

    async def _step(self, step: Request | float) -> Fields | None:
        if not isinstance(step, Request):
            await asyncio.sleep(step)
            return None
        async with self.exchange(step) as connection:
            status = connection.status
            body = await connection.read_body()
        return decode_answer(status, body)

    def _take_idle(self, address: Address) -> _Connection | None:
        while self._idle:
            connection = self._idle.pop()
            if connection.address == address and connection.is_open():
                return connection
            connection.close()
        return None

    async def _connect(self, request: Request) -> _Connection:
        try:
            async with asyncio.timeout(min(CONNECT_SECONDS, request.silence)):
                streams = await asyncio.open_connection(*request.address, ssl=self._tls)
        except OSError as error:
            raise NotSentError(f"cannot connect: {str(error) or 'timed out'}") from error
        return _Connection(request.address, *streams)

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()
