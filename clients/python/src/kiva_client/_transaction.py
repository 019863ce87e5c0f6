"""Reads, buffered writes and the attempts of a transaction, without I/O."""

import contextlib
import operator
import re
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Literal, NamedTuple, TypeAlias, get_args

from ._calls import Backoff, Data, Fields, Range, Servers, Steps, decode, encode, to_bytes
from ._errors import ConflictError, InvalidError, KivaError, UnavailableError, UnknownOutcomeError

# The first page is short, because a loop that ends early conflicts with all that it has fetched.
# The others are as long as servers allow.
FIRST_PAGE_PAIRS = 128
PAGE_PAIRS_MAX = 1024
# The servers order rivals, and a reservation holds the others up during this pause.
CONFLICT_PAUSE_SECONDS_MAX = 0.05
# A reservation expires after some seconds, so a longer wait for its release gains nothing.
RELEASE_SECONDS = 1.0

Isolation: TypeAlias = Literal["snapshot", "serializable"]

_ATOMICS: dict[str, Callable[[int, int], int]] = {"add": operator.add, "min": min, "max": max}


class Pair(NamedTuple):
    """A key and its value."""

    key: bytes
    value: bytes


class Mutation(NamedTuple):
    op: str
    value: bytes | None = None
    operand: int = 0

    def encode(self, key: bytes) -> Fields:
        fields = {"op": self.op, "key": encode(key)}
        if self.value is not None:
            fields["value"] = encode(self.value)
        if self.op in _ATOMICS:
            fields["operand"] = str(self.operand)
        return fields


def to_int(value: bytes | None) -> int:
    """Returns the number in a value; 0 for an absent key."""
    if value is None:
        return 0
    if not re.fullmatch(rb"[+-]?[0-9]{1,20}", value):
        raise InvalidError("the value is no decimal number of 64 bits")
    return int(value)


def _checked(number: int) -> int:
    if not -(2**63) <= number < 2**63:
        raise InvalidError("the number does not fit into 64 bits with a sign")
    return number


def _apply(value: bytes | None, mutations: Iterable[Mutation]) -> bytes | None:
    for op, new_value, operand in mutations:
        if op == "put_commit_ts":
            raise InvalidError("a commit timestamp can only be read after the commit")
        if op not in _ATOMICS:
            value = new_value
        elif value is None:
            value = b"%d" % operand
        else:
            value = b"%d" % _checked(_ATOMICS[op](to_int(value), operand))
    return value


class State:
    """What a snapshot, or one attempt of a transaction, has read and written."""

    def __init__(self, servers: Servers, start_ts: int | None, isolation: Isolation | None) -> None:
        self.servers = servers
        self.start_ts = start_ts
        self.commit_ts: int | None = None
        # A snapshot has no isolation level, and may live for long.
        self.isolation = isolation
        self.records_reads = isolation is not None
        self.has_ended = False
        # Only the first mutation of a key can be other than atomic.
        self.writes: dict[bytes, list[Mutation]] = {}
        self.read_keys: set[bytes] = set()
        self.scans: list[Scan] = []

    def check_open(self) -> None:
        if self.has_ended:
            raise InvalidError("the transaction has ended: use it only within the body of `run`")

    def read(self, method: str, fields: Fields) -> Steps[Fields]:
        """Reads at the start timestamp, which the first answer sets."""
        while True:
            self.check_open()
            answer = yield from self.servers.call(method, fields | {"start_ts": self.start_ts})
            if self.start_ts is None:
                self.start_ts = int(answer["start_ts"])
            # Concurrent first reads get different timestamps, and all but one are repeated.
            if self.start_ts == int(answer["start_ts"]):
                return answer

    def get_many(self, keys: Iterable[Data]) -> Steps[list[bytes | None]]:
        self.check_open()
        if isinstance(keys, str):
            raise TypeError("expected several keys, not one string")
        wanted = [(key, self.writes.get(key, [])[:]) for key in map(to_bytes, keys)]
        needed = {key for key, own in wanted if not own or own[0].op in _ATOMICS}
        stored = {}
        if needed:
            answer = yield from self.read("get", {"keys": [encode(key) for key in needed]})
            stored = _decode_pairs(answer)
            if self.records_reads:
                self.read_keys |= needed
        return [_apply(stored.get(key), own) for key, own in wanted]

    def write(self, key: Data, mutation: Mutation) -> None:
        self.check_open()
        if mutation.op in _ATOMICS:
            _checked(operator.index(mutation.operand))
            self.writes.setdefault(to_bytes(key), []).append(mutation)
        else:
            self.writes[to_bytes(key)] = [mutation]

    def encode(self) -> Fields:
        """Returns the fields of the commit."""
        mutations = [it.encode(key) for key, own in self.writes.items() for it in own]
        covered = [scan.covered for scan in self.scans if scan.covered]
        if self.isolation == "serializable":
            reads = [{"key": encode(key)} for key in self.read_keys]
            reads += [keys.encode() for keys in covered]
            scanned = [scan.range.encode() for scan in self.scans if scan.covered]
        else:
            reads = [{"key": encode(key)} for key in self._read_atomic_keys(covered)]
            scanned = []
        return {
            "start_ts": self.start_ts,
            "mutations": mutations,
            "reads": reads or None,
            "scanned": scanned or None,
        }

    def _read_atomic_keys(self, covered: list[Range]) -> Iterator[bytes]:
        """Yields the keys whose atomic operations may rest on what was read of them."""
        ranges = sorted(covered, key=lambda keys: keys.start, reverse=True)
        atomic = (key for key, own in self.writes.items() if own[0].op not in ("put", "delete"))
        for key in sorted(atomic):
            while ranges and ranges[-1].end and ranges[-1].end <= key:
                ranges.pop()
            if key in self.read_keys or (ranges and ranges[-1].has(key)):
                yield key


def _decode_pairs(answer: Fields) -> dict[bytes, bytes]:
    return {decode(pair["key"]): decode(pair["value"]) for pair in answer["pairs"]}


class Scan:
    """Pages of a range, merged with the writes that the transaction had when the scan began."""

    def __init__(self, state: State, keys: Range, reverse: bool, limit: int | None) -> None:
        state.check_open()
        if limit is not None and limit < 0:
            raise InvalidError("the limit of a scan cannot be negative")
        self.range = keys
        # The part of the range that counts as read.
        self.covered: Range | None = None
        self.is_finished = keys.is_empty() or limit == 0
        self._state = state
        self._reverse = reverse
        self._left = limit
        self._rest = keys
        self._own = {key: own[:] for key, own in state.writes.items() if keys.has(key)}
        if state.records_reads:
            state.scans.append(self)

    def next_page(self) -> Steps[list[Pair]]:
        size = PAGE_PAIRS_MAX if self.covered else FIRST_PAGE_PAIRS
        if self._left is not None:
            # Each own write may hide a stored pair.
            size = min(size, self._left + len(self._own))
        fields = {"range": self._rest.encode(), "limit": size, "reverse": self._reverse}
        answer = yield from self._state.read("scan", fields)
        stored = _decode_pairs(answer)
        last = next(reversed(stored)) if answer["more"] else None
        page = self._up_to(last)
        pairs = []
        for key in sorted(stored.keys() | filter(page.has, self._own), reverse=self._reverse):
            value = _apply(stored.get(key), self._own.pop(key, ()))
            if value is not None:
                pairs.append(Pair(key, value))
                if len(pairs) == self._left:
                    last = key
                    break
        if self._left is not None:
            self._left -= len(pairs)
        self.covered = self._up_to(last)
        if self._reverse:
            self._rest = Range(self.range.start, self.covered.start)
        else:
            self._rest = Range(self.covered.end, self.range.end)
        self.is_finished = self.covered == self.range or self._left == 0
        return pairs

    def _up_to(self, last: bytes | None) -> Range:
        """Returns the range from where the scan began, to this key or else to its end."""
        if last is None:
            return self.range
        if self._reverse:
            return Range(last, self.range.end)
        return Range(self.range.start, last + b"\0")


class Run:
    """The attempts of one transaction: `begin` and `commit` until that returns true, then `end`."""

    def __init__(self, servers: Servers, isolation: Isolation) -> None:
        if isolation not in get_args(Isolation):
            raise InvalidError('the isolation is "snapshot" or "serializable"')
        self._servers = servers
        self._state = State(servers, None, isolation)
        self._retry: str | None = None
        self._is_reserved = False
        self._backoff: Backoff | None = None
        self._body_began = 0.0

    def begin(self) -> Steps[State]:
        start_ts = None
        if self._retry:
            self._is_reserved = True
            start_ts = yield from self._servers.begin(self._retry)
        self._state = State(self._servers, start_ts, self._state.isolation)
        self._body_began = time.monotonic()
        return self._state

    def commit(self) -> Steps[bool]:
        """Returns false if the attempt has certainly not committed, and another should follow."""
        state = self._state
        state.has_ended = True
        if not state.writes:
            return True
        if self._backoff:
            # A body that runs makes progress.
            self._backoff.deadline += time.monotonic() - self._body_began
        if state.start_ts is None:
            # A commit without a start timestamp could not be settled.
            state.start_ts = yield from self._servers.begin()
        failure: KivaError
        try:
            fields = state.encode() | {"retry": self._retry}
            answer = yield from self._servers.call("commit", fields)
            state.commit_ts = int(answer["commit_ts"])
            self._is_reserved = False
            return True
        except ConflictError as error:
            self._retry = error._retry or self._retry
            failure = error
        except UnavailableError as error:
            failure = error
        except UnknownOutcomeError as error:
            state.commit_ts = yield from self._settle(state.start_ts, next(iter(state.writes)))
            if state.commit_ts is not None:
                return True
            failure = UnavailableError(f"the commit was rolled back after a failure: {error}")
        self._backoff = self._backoff or Backoff(self._servers.timeout, CONFLICT_PAUSE_SECONDS_MAX)
        yield self._backoff.next_pause(failure)
        return False

    def end(self) -> Steps[None]:
        """Releases the reservation, if no commit has. It expires if that fails."""
        self._state.has_ended = True
        if self._is_reserved:
            with contextlib.suppress(KivaError):
                request = self._servers.request("commit", {"mutations": [], "retry": self._retry})
                yield request._replace(silence=RELEASE_SECONDS)

    def _settle(self, start_ts: int, key: bytes) -> Steps[int | None]:
        try:
            return (yield from self._servers.settle(start_ts, key))
        except KivaError as cause:
            error = UnknownOutcomeError(f"the commit may have happened; settle it later: {cause}")
            error.start_ts = start_ts
            error.key = key
            raise error from cause


class Writer:
    """The writes of a transaction. They are buffered until the commit, so none of them waits."""

    _state: State

    @property
    def commit_ts(self) -> int | None:
        """Commit timestamp, once `run` has committed writes."""
        return self._state.commit_ts

    def put(self, key: Data, value: Data | int) -> None:
        """Sets a key. Text is stored as UTF-8, and a number in decimal."""
        data = b"%d" % value if isinstance(value, int) else to_bytes(value)
        self._state.write(key, Mutation("put", data))

    def delete(self, key: Data) -> None:
        """Removes a key, if it exists."""
        self._state.write(key, Mutation("delete"))

    def add(self, key: Data, operand: int) -> None:
        """Adds to a number without reading it. An absent key counts as 0."""
        self._state.write(key, Mutation("add", operand=operand))

    def min(self, key: Data, operand: int) -> None:
        """Lowers a number to the operand without reading it. An absent key takes the operand."""
        self._state.write(key, Mutation("min", operand=operand))

    def max(self, key: Data, operand: int) -> None:
        """Raises a number to the operand without reading it. An absent key takes the operand."""
        self._state.write(key, Mutation("max", operand=operand))

    def put_commit_ts(self, key: Data) -> None:
        """Sets a key to the commit timestamp. The transaction cannot read that key any more."""
        self._state.write(key, Mutation("put_commit_ts"))
