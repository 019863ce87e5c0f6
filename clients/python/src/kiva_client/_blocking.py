"""The blocking client."""

import contextlib
import ssl
import time
from binascii import a2b_base64
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Generic, Self

from ._blocking_pool import Pool
from ._calls import CONNECTIONS_MAX, TIMEOUT_SECONDS, Servers, T, expect
from ._codec import BYTES, Codec, V
from ._errors import SERVER_FAILURES
from ._feed import HOLD_TTL_SECONDS, Event, Feed
from ._keys import Key, Range
from ._run import Run, check_body
from ._transaction import Isolation, Lookup, Pair, Scan, State, Writer, to_int


class Client(Generic[V]):
    """Connections to a cluster, which threads and forked processes may share.

    `addresses` are those of scheduler members or stores, as a list or with commas. `timeout` is the
    time in seconds without progress after which an operation fails. The client stays with the
    cluster that answers first, or with that of `cluster_id`.
    """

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

    def get(self, key: Key) -> V | None:
        """Returns the current value of a key; `None` if it is absent."""
        pairs = self._pool.drive(self._servers.get(key))["pairs"]
        return self._codec.decode(a2b_base64(pairs[0]["value"])) if pairs else None

    def get_int(self, key: Key) -> int:
        """Returns the current number in a key; 0 if it is absent."""
        return self.snapshot().get_int(key)

    def get_many(self, keys: Iterable[Key]) -> list[V | None]:
        """Returns the values of keys at one moment, in their order."""
        return self.snapshot().get_many(keys)

    def scan(
        self,
        start: Key = b"",
        end: Key = b"",
        *,
        prefix: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Pair[V]]:
        """Yields the pairs of a range at one moment."""
        return self.snapshot().scan(start, end, prefix=prefix, reverse=reverse, limit=limit)

    def put(self, key: Key, value: V | bytes | str | int) -> None:
        """Sets a key, in a transaction of its own."""
        self.run(lambda txn: txn.put(key, value))

    def delete(self, key: Key) -> None:
        """Removes a key, in a transaction of its own."""
        self.run(lambda txn: txn.delete(key))

    def add(self, key: Key, operand: int) -> None:
        """Adds to a number exactly once, in a transaction of its own."""
        self.run(lambda txn: txn.add(key, operand))

    def run(
        self,
        body: "Callable[[Transaction[V]], T]",
        *,
        isolation: Isolation = "snapshot",
        timeout: float | None = None,
    ) -> T:
        """Runs `body` in a transaction, commits its writes exactly once, and returns its result.

        The body runs again after a conflict or a failed commit, so it should have no other effects.
        No attempt begins more than `timeout` seconds after the call, by default the client's. If
        the body raises, nothing is written.
        """
        run = Run(self._servers, isolation, timeout)
        try:
            while True:
                result = body(Transaction(self._pool, run.state, self._codec))
                check_body(body, result)
                if self._pool.drive(run.commit()):
                    return result
        finally:
            if release := run.end():
                self._pool.drive(release)

    def timestamp(self) -> int:
        """Returns a new timestamp, which sees all acknowledged commits."""
        return self._pool.drive(self._servers.timestamp())

    def snapshot(self, ts: int | None = None) -> "Snapshot[V]":
        """Returns the data at a timestamp; by default at the time of the first read."""
        start_ts = None if ts is None else expect("a timestamp", ts, int)
        return Snapshot(self._pool, State(self._servers, start_ts, None), self._codec)

    def settle(self, start_ts: int, key: Key) -> int | None:
        """Decides an `UnknownOutcomeError`: the commit timestamp, or `None` for a rollback."""
        return self._pool.drive(self._servers.settle(start_ts, key))

    def watch(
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
    ) -> "Generator[Event[V], None, None]":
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
        self._pool.drive(feed.renew_hold())
        while True:
            request = feed.request()
            try:
                with contextlib.closing(self._pool.lines(request)) as lines:
                    for line in lines:
                        yield from feed.on_line(line)
                        self._pool.drive(feed.renew_hold())
            except SERVER_FAILURES as error:
                resets, pause = feed.on_failure(request, error)
                yield from resets
                time.sleep(pause)

    def release(self, hold: str) -> None:
        """Removes the GC barrier of a watch that will not resume."""
        self._pool.drive(self._servers.hold(hold, None, 0))

    def close(self) -> None:
        """Closes the connections, and refuses further calls."""
        self._pool.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Snapshot(Generic[V]):
    """Reads at one timestamp."""

    def __init__(self, pool: Pool, state: State, codec: Codec[V]) -> None:
        self._pool = pool
        self._state = state
        self._codec = codec

    @property
    def start_ts(self) -> int | None:
        """Timestamp of the reads; `None` until the first one has chosen it."""
        return self._state.start_ts

    def get(self, key: Key) -> V | None:
        """Returns the value of a key; `None` if it is absent."""
        return self._read([key], self._codec)[0]

    def get_int(self, key: Key) -> int:
        """Returns the decimal number in a key; 0 if it is absent."""
        return to_int(self._read([key], BYTES)[0])

    def get_many(self, keys: Iterable[Key]) -> list[V | None]:
        """Returns the values of keys in their order, by one request."""
        return self._read(keys, self._codec)

    def scan(
        self,
        start: Key = b"",
        end: Key = b"",
        *,
        prefix: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Pair[V]]:
        """Yields the pairs from `start` up to but excluding `end`, or those with a prefix."""
        return self._pairs(Scan(self._state, Range.of(start, end, prefix), reverse, limit))

    def _pairs(self, scan: Scan) -> Iterator[Pair[V]]:
        while not scan.is_finished:
            yield from self._pool.drive(scan.next_page(self._codec))

    def _read(self, keys: Iterable[Key], codec: Codec[T]) -> list[T | None]:
        lookup = Lookup(self._state, keys)
        return lookup.values(self._pool.drive(self._state.fetch(lookup.needed)), codec)


class Transaction(Snapshot[V], Writer[V]):
    """One attempt of `Client.run`. Its reads see its own writes."""
