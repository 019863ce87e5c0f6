"""Calls of the transaction service, with failover and without I/O.

An operation is a generator. It yields a `Request` or a pause in seconds, and a pool resumes it with
the answer or throws the error into it.
"""

import json
import operator
import random
import re
import ssl
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from os import PathLike
from time import monotonic
from typing import Any, Literal, NamedTuple, TypeAlias, TypeVar

from ._errors import (
    SERVER_FAILURES,
    BusyError,
    InvalidError,
    KivaError,
    NotSentError,
    TooLargeError,
    UnavailableError,
    WrongClusterError,
    decode_answer,
)
from ._http import Response
from ._keys import Key, encode, to_key

# Half of it is the silence after which a server is left. That outlasts the ten seconds in which a
# server gives up by itself, and names the reason.
TIMEOUT_SECONDS = 30.0
# A host that is down answers nothing, and should not use up the timeout.
CONNECT_SECONDS = 3.0
# Pauses double from about the time of a commit to a fraction of an election.
PAUSE_SECONDS_MIN = 0.002
PAUSE_SECONDS_MAX = 0.5
# Enough to keep a process busy over some milliseconds of latency, and far below 1,024 open files.
CONNECTIONS_MAX = 64
# The servers' limit. Their refusal can be lost, because they close the connection with it.
REQUEST_SIZE_MAX = 16 * 1024 * 1024

T = TypeVar("T")
Fields: TypeAlias = dict[str, Any]
Path: TypeAlias = str | PathLike[str]

# Share of a pool. Commits, and requests for a turn, may wait in the server for a transaction that
# has its turn. If they could take all connections, that transaction would wait for them.
Lane: TypeAlias = Literal["commits", "turns", "others"]

_to_json = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode


class Address(NamedTuple):
    host: str
    port: int
    text: str

    @classmethod
    def parse(cls, text: str) -> "Address":
        pattern = r"(?:([\w.-]+)|\[([0-9a-fA-F:.]+)\]):(\d+)"
        match = re.fullmatch(pattern, expect("an address", text, str).strip(), re.ASCII)
        if not match or not 0 < int(match[3]) < 2**16:
            raise InvalidError(f"{text!r} is no address: expected HOST:PORT")
        return cls(match[1] or match[2], int(match[3]), match[0])


@dataclass(slots=True)
class Request:
    method: str
    body: str
    lane: Lane
    # Seconds without a byte from the server, after which the request has failed.
    silence: float
    # Time at which it stops waiting for a connection, and trying further servers.
    deadline: float
    # Chosen when it is sent, because the server may fail while it waits.
    address: Address
    is_cut_off: bool = False
    # Keys for which it waits behind rivals.
    contended: Sequence[bytes] = ()

    def cut_off(self, deadline: float) -> None:
        """Sets a deadline that also ends the wait for an answer."""
        self.deadline = deadline
        self.is_cut_off = True


Steps: TypeAlias = Generator[Request | float, Any, T]


def tls_context(ca: Path, cert: Path, key: Path) -> ssl.SSLContext:
    """Returns a context that trusts only the CA, and shows a client certificate; all in PEM."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    context.load_cert_chain(cert, key)
    return context


def expect(name: str, value: object, kind: type[T]) -> T:
    """Returns an argument if it has this type."""
    if not isinstance(value, kind):
        raise TypeError(f"{name} must be {kind.__name__}, not {type(value).__name__}")
    return value


class Backoff:
    """Growing pauses, until a deadline."""

    def __init__(self, deadline: float, pause_max: float = PAUSE_SECONDS_MAX) -> None:
        self._deadline = deadline
        self._pause = PAUSE_SECONDS_MIN
        self._pause_max = pause_max

    def next_pause(self, error: KivaError) -> float:
        """Returns the next pause, or raises `error` if that would end after the deadline."""
        self._pause = min(2 * self._pause, self._pause_max)
        pause = random.uniform(self._pause / 2, self._pause)
        if monotonic() + pause >= self._deadline:
            raise error
        return pause


class Servers:
    """The addresses and settings of a client. All calls go to one server until it fails."""

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        tls: ssl.SSLContext | None,
        keyspace: str,
        timeout: float,
        max_connections: int,
        cluster_id: int | None,
    ) -> None:
        texts = addresses.split(",") if isinstance(addresses, str) else addresses
        self.addresses = list(dict.fromkeys(map(Address.parse, texts)))
        if not self.addresses or not timeout > 0:
            raise InvalidError("a client needs an address, and a timeout above zero")
        if operator.index(max_connections) < 3:
            raise InvalidError("max_connections must be at least 3")
        turns = max(1, max_connections // 8)
        commits = (max_connections - turns) // 2
        others = max_connections - turns - commits
        self.lanes: dict[Lane, int] = {"turns": turns, "commits": commits, "others": others}
        self.tls = expect("tls", tls, ssl.SSLContext) if tls else None
        self.timeout = timeout
        self.cluster = None if cluster_id is None else operator.index(cluster_id)
        self.is_closed = False
        self._current = self.addresses[0]
        # End of every body.
        self._common = '"encoding":"base64"}'
        if keyspace:
            name = _to_json(expect("keyspace", keyspace, str))
            self._common = f'"keyspace":{name},{self._common}'

    def check_open(self) -> None:
        if self.is_closed:
            raise InvalidError("the client is closed")

    def request(self, method: str, fields: Fields, lane: Lane = "others") -> Request:
        return self._request(method, _to_json(fields)[1:-1] + ",", lane)

    def _request(self, method: str, members: str, lane: Lane = "others") -> Request:
        """Takes members of a JSON object, each with its comma. Starting the encoder is slow."""
        body = f"{{{members}{self._common}"
        if len(body) > REQUEST_SIZE_MAX:
            raise TooLargeError(f"a request may have {REQUEST_SIZE_MAX} bytes: send less at once")
        deadline = monotonic() + self.timeout
        return Request(method, body, lane, self.timeout / 2, deadline, self._current)

    def route(self, request: Request) -> bytes:
        """Directs a request to the current server, and returns its message."""
        self.check_open()
        request.address = self._current
        if request.is_cut_off:
            left = max(request.deadline - monotonic(), PAUSE_SECONDS_MIN)
            request.silence = min(request.silence, left)
        cluster = "" if self.cluster is None else f"Kiva-Cluster: {self.cluster}\r\n"
        return (
            f"POST /kiva/v1/txn/{request.method} HTTP/1.1\r\nHost: {request.address.text}\r\n"
            f"{cluster}Content-Type: application/json\r\n"
            f"Content-Length: {len(request.body)}\r\n\r\n{request.body}"
        ).encode()

    def decode(self, response: Response, body: bytearray) -> Fields:
        """Returns the fields of an answer, or of one of its lines. The first sets the cluster."""
        fields = decode_answer(response.status, body)
        if self.cluster is None:
            self.cluster = response.cluster
        elif response.cluster not in (self.cluster, None):
            raise WrongClusterError(f"it belongs to cluster {response.cluster}, not {self.cluster}")
        return fields

    def leave(self, address: Address) -> None:
        """Moves on from a server that has failed, unless a concurrent call has done that."""
        if self._current is address:
            after = self.addresses.index(address) + 1
            self._current = self.addresses[after % len(self.addresses)]

    def call(self, request: Request) -> Steps[Fields]:
        """Tries the servers in turn until the deadline. A commit is executed at most once."""
        failover = None
        while True:
            try:
                answer: Fields = yield request
                return answer
            except BusyError:
                raise
            except SERVER_FAILURES as error:
                may_have_run = not isinstance(error, NotSentError | WrongClusterError)
                if may_have_run and request.method == "commit":
                    self.leave(request.address)
                    raise
                failover = failover or Failover(self, request.deadline)
                pause = failover.on_failure(request.address, error)
            yield pause

    def get(self, key: Key) -> Steps[Fields]:
        """Reads one key at a new timestamp."""
        return self.call(self._request("get", f'"keys":["{encode(to_key(key))}"],'))

    def timestamp(self) -> Steps[int]:
        answer = yield from self.call(self._request("begin", ""))
        return int(answer["start_ts"])

    def settle(self, start_ts: int, key: Key) -> Steps[int | None]:
        fields = {"start_ts": start_ts, "key": encode(to_key(key))}
        answer = yield from self.call(self.request("settle", fields))
        return int(answer["commit_ts"]) if answer["committed"] else None

    def hold(self, name: str, ts: int | None, ttl: int) -> Steps[Fields]:
        """Sets a GC barrier; removes it with a TTL of zero."""
        fields = {"name": expect("hold", name, str), "ts": ts, "ttl_seconds": ttl}
        return self.call(self.request("hold", fields))


class Failover:
    """Search for a server that serves a call."""

    def __init__(self, servers: Servers, deadline: float) -> None:
        self._servers = servers
        self._backoff = Backoff(deadline)
        self._foreign: dict[Address, KivaError] = {}

    def on_failure(self, address: Address, cause: KivaError) -> float:
        """Leaves a server, and returns the pause before the next. Raises if it is time to stop."""
        self._servers.leave(address)
        message = f"{address.text}: {cause}"
        if isinstance(cause, WrongClusterError):
            self._foreign[address] = WrongClusterError(message)
        # A new cluster at one address is the likely reason why the others are dead.
        error = next(iter(self._foreign.values()), UnavailableError(message))
        if len(self._foreign) == len(self._servers.addresses):
            raise error
        return self._backoff.next_pause(error)
