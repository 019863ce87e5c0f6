"""Calls of the transaction service, with failover and without I/O.

An operation is a generator. It yields a `Request` or a pause in seconds, and the client resumes it
with the answer or throws the error into it.
"""

import base64
import json
import random
import re
import ssl
import time
from collections.abc import Generator, Sequence
from os import PathLike
from typing import Any, NamedTuple, TypeAlias, TypeVar

from ._errors import (
    InvalidError,
    KivaError,
    NotSentError,
    TooLargeError,
    UnavailableError,
    UnknownOutcomeError,
)

# Half of it is the silence after which a server is left. That outlasts the ten seconds in which a
# server gives up by itself, and names the reason.
TIMEOUT_SECONDS = 30.0
# A host that is down answers nothing, and should not use up the timeout.
CONNECT_SECONDS = 3.0
# Pauses double from about the time of a commit to a fraction of an election.
PAUSE_SECONDS_MIN = 0.002
PAUSE_SECONDS_MAX = 0.5
# Connections that are kept after a burst of calls.
IDLE_CONNECTIONS_MAX = 64
# The servers' limit. Their refusal can be lost, because they close the connection with it.
REQUEST_SIZE_MAX = 16 * 1024 * 1024

T = TypeVar("T")
Data: TypeAlias = bytes | str
Fields: TypeAlias = dict[str, Any]
Path: TypeAlias = str | PathLike[str]


class Address(NamedTuple):
    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> "Address":
        match = re.fullmatch(r"(?:([\w.-]+)|\[([0-9a-fA-F:.]+)\]):(\d+)", text.strip(), re.ASCII)
        if not match or not 0 < int(match[3]) < 2**16:
            raise InvalidError(f"{text!r} is no address: expected HOST:PORT")
        return cls(match[1] or match[2], int(match[3]))

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Request(NamedTuple):
    address: Address
    path: str
    body: bytes
    # Seconds without a byte from the server, after which the request has failed.
    silence: float


Steps: TypeAlias = Generator[Request | float, Any, T]


def tls_context(ca: Path, cert: Path, key: Path) -> ssl.SSLContext:
    """Returns a context that trusts only the CA, and shows a client certificate; all in PEM."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    context.load_cert_chain(cert, key)
    return context


def to_bytes(data: Data) -> bytes:
    # NB: `bytes(7)` would be seven zeros.
    return data.encode() if isinstance(data, str) else bytes(memoryview(data))


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def decode(text: str) -> bytes:
    return base64.b64decode(text)


class Range(NamedTuple):
    """Keys from `start` up to but excluding `end`. An empty `end` is unbounded."""

    start: bytes
    end: bytes

    @classmethod
    def of(cls, start: Data, end: Data, prefix: Data | None) -> "Range":
        if prefix is None:
            return cls(to_bytes(start), to_bytes(end))
        if start or end:
            raise InvalidError("a range has either a prefix, or a start and an end")
        stem = to_bytes(prefix).rstrip(b"\xff")
        return cls(to_bytes(prefix), stem and stem[:-1] + bytes([stem[-1] + 1]))

    def has(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)

    def is_empty(self) -> bool:
        return not self.has(self.start)

    def encode(self) -> Fields:
        return {"start": encode(self.start), "end": encode(self.end)}


class Backoff:
    """Growing pauses, until a deadline."""

    def __init__(self, timeout: float, pause_max: float = PAUSE_SECONDS_MAX) -> None:
        self.deadline = time.monotonic() + timeout
        self._pause = PAUSE_SECONDS_MIN
        self._pause_max = pause_max

    def next_pause(self, error: KivaError) -> float:
        """Returns the next pause, or raises `error` after the deadline."""
        if time.monotonic() >= self.deadline:
            raise error
        self._pause = min(2 * self._pause, self._pause_max)
        return random.uniform(self._pause / 2, self._pause)


class Servers:
    """The addresses of a client. All calls go to one of them until it fails."""

    def __init__(self, addresses: str | Sequence[str], keyspace: str, timeout: float) -> None:
        texts = addresses.split(",") if isinstance(addresses, str) else addresses
        self._addresses = [Address.parse(text) for text in texts]
        if not self._addresses or not timeout > 0:
            raise InvalidError("a client needs an address, and a timeout above zero")
        self._current = 0
        self._common = {"encoding": "base64"} | ({"keyspace": keyspace} if keyspace else {})
        self.timeout = timeout
        self.is_closed = False

    def check_open(self) -> None:
        if self.is_closed:
            raise InvalidError("the client is closed")

    def request(self, method: str, fields: Fields) -> Request:
        """Returns a request to the current server, without the fields that are `None`."""
        self.check_open()
        present = {name: value for name, value in fields.items() if value is not None}
        body = json.dumps(self._common | present, separators=(",", ":")).encode()
        if len(body) > REQUEST_SIZE_MAX:
            raise TooLargeError(f"a request may have {REQUEST_SIZE_MAX} bytes: send less at once")
        address = self._addresses[self._current]
        return Request(address, f"/kiva/v1/txn/{method}", body, self.timeout / 2)

    def leave(self, address: Address) -> None:
        """Moves on from a server that has failed, unless a concurrent call has done that."""
        current = self._current
        if self._addresses[current] == address:
            self._current = (current + 1) % len(self._addresses)

    def call(self, method: str, fields: Fields) -> Steps[Fields]:
        """Tries the servers in turn until the timeout. A commit is sent at most once."""
        backoff = Backoff(self.timeout)
        while True:
            request = self.request(method, fields)
            try:
                answer: Fields = yield request
                return answer
            except (UnavailableError, UnknownOutcomeError) as error:
                self.leave(request.address)
                if method == "commit" and not isinstance(error, NotSentError):
                    raise
                pause = backoff.next_pause(UnavailableError(f"{request.address}: {error}"))
            yield pause

    def begin(self, retry: str | None = None) -> Steps[int]:
        answer = yield from self.call("begin", {"retry": retry})
        return int(answer["start_ts"])

    def settle(self, start_ts: int, key: Data) -> Steps[int | None]:
        fields = {"start_ts": start_ts, "key": encode(to_bytes(key))}
        answer = yield from self.call("settle", fields)
        return int(answer["commit_ts"]) if answer["committed"] else None
