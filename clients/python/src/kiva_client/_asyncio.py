"""The client for asyncio."""

import asyncio
import contextlib
import inspect
import ssl
from binascii import a2b_base64
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Generic, Self, overload

from ._asyncio_pool import Pool
from ._calls import CONNECTIONS_MAX, TIMEOUT_SECONDS, Servers, T, expect
from ._codec import BYTES, Codec, V
from ._errors import SERVER_FAILURES, DeniedError, KivaError, TooLargeError
from ._feed import HOLD_TTL_SECONDS, Event, Feed
from ._keys import Key, Range
from ._run import Run, check_body
from ._transaction import Isolation, Lookup, Pair, Scan, State, Writer, to_int

# Keys of merged gets. Values of 4 KiB then fill the largest response.
BATCH_KEYS_MAX = 4000


class AsyncClient(Generic[V]):
    """Connections to a cluster for asyncio, with the arguments of `Client`."""

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        tls: ssl.SSLContext | None = None,
        keyspace: str = "",
        timeout: float = TIMEOUT_SECONDS,
        codec: Codec[V] = BYTES,
        max_connections: int = CONNECTIONS_MAX,
        cluster_id: int | None = None,
    ) -> None:
        self._servers = Servers(
            addresses,
            tls=tls,
            keyspace=keyspace,
            timeout=timeout,
            max_connections=max_connections,
            cluster_id=cluster_id,
        )
        self._pool = Pool(self._servers)
        expect("codec", codec, Codec)
        self._codec = codec

    @property
    def cluster_id(self) -> int | None:
        """Cluster that the client stays with; `None` until a server has named it."""
        return self._servers.cluster

    async def get(self, key: Key) -> V | None:
        """Returns the current value of a key; `None` if it is absent."""
        pairs = (await self._pool.drive(self._servers.get(key)))["pairs"]
        return self._codec.decode(a2b_base64(pairs[0]["value"])) if pairs else None

    async def get_int(self, key: Key) -> int:
        """Returns the current number in a key; 0 if it is absent."""
        return await self.snapshot().get_int(key)

    async def get_many(self, keys: Iterable[Key]) -> list[V | None]:
        """Returns the values of keys at one moment, in their order."""
        return await self.snapshot().get_many(keys)

    def scan(
        self,
        start: Key = b"",
        end: Key = b"",
        *,
        prefix: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> AsyncIterator[Pair[V]]:
        """Yields the pairs of a range at one moment."""
        return self.snapshot().scan(start, end, prefix=prefix, reverse=reverse, limit=limit)

    async def put(self, key: Key, value: V | bytes | str | int) -> None:
        """Sets a key, in a transaction of its own."""
        await self.run(lambda txn: txn.put(key, value))

    async def delete(self, key: Key) -> None:
        """Removes a key, in a transaction of its own."""
        await self.run(lambda txn: txn.delete(key))

    async def add(self, key: Key, operand: int) -> None:
        """Adds to a number exactly once, in a transaction of its own."""
        await self.run(lambda txn: txn.add(key, operand))

    @overload
    async def run(
        self,
        body: "Callable[[AsyncTransaction[V]], Awaitable[T]]",
        *,
        isolation: Isolation = ...,
        timeout: float | None = ...,
    ) -> T: ...

    @overload
    async def run(
        self,
        body: "Callable[[AsyncTransaction[V]], T]",
        *,
        isolation: Isolation = ...,
        timeout: float | None = ...,
    ) -> T: ...

    async def run(
        self,
        body: "Callable[[AsyncTransaction[V]], object]",
        *,
        isolation: Isolation = "snapshot",
        timeout: float | None = None,
    ) -> object:
        """Runs `body` in a transaction, commits its writes exactly once, and returns its result.

        The body runs again after a conflict or a failed commit, so it should have no other effects.
        No attempt begins more than `timeout` seconds after the call, by default the client's. If
        the body raises, nothing is written. A task cancelled after its body may have committed.
        """
        run = Run(self._servers, isolation, timeout)
        try:
            while True:
                result = body(AsyncTransaction(self._pool, run.state, self._codec))
                if result is not None and inspect.isawaitable(result):
                    result = await result
                check_body(body, result)
                if await self._pool.drive(run.commit()):
                    return result
        finally:
            if release := run.end():
                await self._pool.drive(release)

    async def timestamp(self) -> int:
        """Returns a new timestamp, which sees all acknowledged commits."""
        return await self._pool.drive(self._servers.timestamp())

    def snapshot(self, ts: int | None = None) -> "AsyncSnapshot[V]":
        """Returns the data at a timestamp; by default at the time of the first read."""
        start_ts = None if ts is None else expect("a timestamp", ts, int)
        return AsyncSnapshot(self._pool, State(self._servers, start_ts, None), self._codec)

    async def settle(self, start_ts: int, key: Key) -> int | None:
        """Decides an `UnknownOutcomeError`: the commit timestamp, or `None` for a rollback."""
        return await self._pool.drive(self._servers.settle(start_ts, key))

    async def watch(
        self,
        start: Key = b"",
        end: Key = b"",
        *,
        prefix: Key | None = None,
        after: int | None = None,
        snapshot: bool = False,
        old_values: bool = False,
        hold: str | None = None,
        hold_ttl: float = HOLD_TTL_SECONDS,
    ) -> "AsyncGenerator[Event[V], None]":
        """Yields each commit in a range once, in commit order, even if servers fail.

        It begins `after` a timestamp, by default when the first event is requested. With `snapshot`
        the pairs of that time come first. `hold` names a GC barrier, which lets the consumer pause
        or stop for `hold_ttl` seconds.
        """
        feed = Feed(
            self._servers,
            self._codec,
            Range.of(start, end, prefix),
            after=after,
            snapshot=snapshot,
            old_values=old_values,
            hold=hold,
            hold_ttl=hold_ttl,
        )
        await self._pool.drive(feed.renew_hold())
        while True:
            request = feed.request()
            try:
                async with contextlib.aclosing(self._pool.lines(request)) as lines:
                    async for line in lines:
                        for event in feed.on_line(line):
                            yield event
                        await self._pool.drive(feed.renew_hold())
            except SERVER_FAILURES as error:
                resets, pause = feed.on_failure(request, error)
                for event in resets:
                    yield event
                await asyncio.sleep(pause)

    async def release(self, hold: str) -> None:
        """Removes the GC barrier of a watch that will not resume."""
        await self._pool.drive(self._servers.hold(hold, None, 0))

    async def close(self) -> None:
        """Closes the connections, and refuses further calls."""
        self._pool.close()
        # Transports close their sockets in the next turn of the loop.
        await asyncio.sleep(0)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncSnapshot(Generic[V]):
    """Reads at one timestamp. Gets that begin together are sent as one request."""

    def __init__(self, pool: Pool, state: State, codec: Codec[V]) -> None:
        self._pool = pool
        self._state = state
        self._codec = codec
        self._batch: _Batch | None = None

    @property
    def start_ts(self) -> int | None:
        """Timestamp of the reads; `None` until the first one has chosen it."""
        return self._state.start_ts

    async def get(self, key: Key) -> V | None:
        """Returns the value of a key; `None` if it is absent."""
        return (await self._read([key], self._codec))[0]

    async def get_int(self, key: Key) -> int:
        """Returns the decimal number in a key; 0 if it is absent."""
        return to_int((await self._read([key], BYTES))[0])

    async def get_many(self, keys: Iterable[Key]) -> list[V | None]:
        """Returns the values of keys in their order, by one request."""
        return await self._read(keys, self._codec)

    def scan(
        self,
        start: Key = b"",
        end: Key = b"",
        *,
        prefix: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> AsyncIterator[Pair[V]]:
        """Yields the pairs from `start` up to but excluding `end`, or those with a prefix."""
        return self._pairs(Scan(self._state, Range.of(start, end, prefix), reverse, limit))

    async def _pairs(self, scan: Scan) -> AsyncIterator[Pair[V]]:
        while not scan.is_finished:
            for pair in await self._pool.drive(scan.next_page(self._codec)):
                yield pair

    async def _read(self, keys: Iterable[Key], codec: Codec[T]) -> list[T | None]:
        lookup = Lookup(self._state, keys)
        return lookup.values(await self._fetch(lookup.needed) if lookup.needed else {}, codec)

    async def _fetch(self, keys: set[bytes]) -> dict[bytes, bytes]:
        """Reads stored values, together with those that other tasks need in this turn."""
        while True:
            batch = self._batch
            if batch and len(batch.keys) + len(keys) <= BATCH_KEYS_MAX:
                batch.keys |= keys
                await batch.ended.wait()
            else:
                batch = await self._send_batch(keys)
            if isinstance(batch.result, dict):
                return batch.result
            if isinstance(batch.result, TooLargeError | DeniedError) and batch.keys != keys:
                # The keys of the others may be the reason.
                return await self._pool.drive(self._state.fetch(keys))
            if batch.result:
                raise batch.result

    async def _send_batch(self, keys: set[bytes]) -> "_Batch":
        batch = self._batch = _Batch(keys)
        try:
            try:
                await asyncio.sleep(0)
            finally:
                if self._batch is batch:
                    self._batch = None
            batch.result = await self._pool.drive(self._state.fetch(batch.keys))
        except KivaError as error:
            batch.result = error
        finally:
            batch.ended.set()
        return batch


class AsyncTransaction(AsyncSnapshot[V], Writer[V]):
    """One attempt of `AsyncClient.run`. Its reads see its own writes."""


class _Batch:
    """Gets of several tasks, which the first of them sends."""

    def __init__(self, keys: set[bytes]) -> None:
        self.keys = set(keys)
        self.ended = asyncio.Event()
        # Stays `None` if that task is cancelled. The others then start again.
        self.result: dict[bytes, bytes] | KivaError | None = None
