"""Reads and buffered writes of snapshots and transactions, without I/O."""

import operator
import re
from binascii import a2b_base64
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Generic, Literal, NamedTuple, TypeAlias

from ._calls import Fields, Servers, Steps, expect
from ._codec import Codec, V
from ._errors import InvalidError
from ._keys import Key, Range, encode, to_key

# The first page is short, because a loop that ends early conflicts with all that it has fetched.
# The others are as long as servers allow.
FIRST_PAGE_PAIRS = 128
PAGE_PAIRS_MAX = 1024
# Servers reserve no more ranges than this.
RESERVED_MAX = 64

Isolation: TypeAlias = Literal["snapshot", "serializable"]

_ATOMICS: dict[str, Callable[[int, int], int]] = {"add": operator.add, "min": min, "max": max}


class Pair(NamedTuple, Generic[V]):
    """A key and its value."""

    key: bytes
    value: V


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
    number = int(operator.index(number))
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
            fields["start_ts"] = self.start_ts
            answer = yield from self.servers.call(self.servers.request(method, fields))
            start_ts = int(answer["start_ts"])
            if self.start_ts is None:
                self.start_ts = start_ts
            # Concurrent first requests get different timestamps, and all but one are repeated.
            if self.start_ts == start_ts:
                return answer

    def fetch(self, keys: Collection[bytes]) -> Steps[dict[bytes, bytes]]:
        """Reads stored values."""
        if not keys:
            return {}
        answer = yield from self.read("get", {"keys": list(map(encode, keys))})
        if self.records_reads:
            self.read_keys.update(keys)
        return _decode_pairs(answer)

    def write(self, key: Key, mutation: Mutation) -> None:
        self.check_open()
        if mutation.op in _ATOMICS:
            self.writes.setdefault(to_key(key), []).append(mutation)
        else:
            self.writes[to_key(key)] = [mutation]

    def encode(self) -> Fields:
        """Returns the fields of the commit."""
        mutations = [it.encode(key) for key, own in self.writes.items() for it in own]
        fields: Fields = {"start_ts": self.start_ts, "mutations": mutations}
        if not self.read_keys and not self.scans:
            return fields
        covered = [scan.covered for scan in self.scans if scan.covered]
        if self.isolation == "serializable":
            reads = [{"key": encode(key)} for key in self.read_keys]
            reads += [keys.encode() for keys in covered]
        else:
            reads = [{"key": encode(key)} for key in self._read_atomic_keys(covered)]
        # Under any isolation, a body that takes the first key of a range has to reserve the range.
        scanned = [scan.range.encode() for scan in self.scans[:RESERVED_MAX] if scan.covered]
        return fields | {"reads": reads, "scanned": scanned}

    def contended_keys(self) -> list[bytes]:
        """Returns some keys that rivals are likely to have too. A scan's start stands for it."""
        keys = [scan.range.start for scan in self.scans]
        for key, own in self.writes.items():
            if own[0].op not in _ATOMICS or key in self.read_keys:
                keys.append(key)
        return keys[:RESERVED_MAX]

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
    return {a2b_base64(pair["key"]): a2b_base64(pair["value"]) for pair in answer["pairs"]}


class Lookup:
    """Read of keys, merged with the writes that the transaction had when it began."""

    def __init__(self, state: State, keys: Iterable[Key]) -> None:
        state.check_open()
        if isinstance(keys, (str, bytes)):
            raise TypeError("expected a list of keys, not one key")
        # Keys whose stored values matter.
        self.needed: set[bytes] = set()
        self._wanted: list[tuple[bytes, Sequence[Mutation]]] = []
        for key in map(to_key, keys):
            own = state.writes.get(key, ())[:]
            self._wanted.append((key, own))
            if not own or own[0].op in _ATOMICS:
                self.needed.add(key)

    def values(self, stored: dict[bytes, bytes], codec: Codec[V]) -> list[V | None]:
        values: list[V | None] = []
        for key, own in self._wanted:
            value = _apply(stored.get(key), own)
            values.append(None if value is None else codec.decode(value))
        return values


class Scan:
    """Pages of a range, merged with the writes that the transaction had when the scan began."""

    def __init__(self, state: State, keys: Range, reverse: bool, limit: int | None) -> None:
        state.check_open()
        if limit is not None and operator.index(limit) < 0:
            raise InvalidError("the limit of a scan cannot be negative")
        self.range = keys
        # The part of the range that counts as read.
        self.covered: Range | None = None
        self.is_finished = keys.is_empty() or limit == 0
        self._state = state
        self._reverse = expect("reverse", reverse, bool)
        self._left = limit
        self._rest = keys
        self._own = {key: own[:] for key, own in state.writes.items() if keys.has(key)}
        if state.records_reads:
            state.scans.append(self)

    def next_page(self, codec: Codec[V]) -> Steps[list[Pair[V]]]:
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
        written = [key for key in self._own if page.has(key) and key not in stored]
        for key in sorted([*stored, *written], reverse=self._reverse):
            value = _apply(stored.get(key), self._own.pop(key)) if key in self._own else stored[key]
            if value is not None:
                pairs.append(Pair(key, codec.decode(value)))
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


class Writer(Generic[V]):
    """The writes of a transaction. They are buffered until the commit, so none of them waits."""

    _state: State
    _codec: Codec[V]

    @property
    def commit_ts(self) -> int | None:
        """Commit timestamp, once `run` has committed writes."""
        return self._state.commit_ts

    def put(self, key: Key, value: V | bytes | str | int) -> None:
        """Sets a key. Without a codec, text is stored as UTF-8, and a number in decimal."""
        self._state.write(key, Mutation("put", self._codec.encode(value)))

    def delete(self, key: Key) -> None:
        """Removes a key, if it exists."""
        self._state.write(key, Mutation("delete"))

    def add(self, key: Key, operand: int) -> None:
        """Adds to a number without reading it. An absent key counts as 0."""
        self._state.write(key, Mutation("add", operand=_checked(operand)))

    def min(self, key: Key, operand: int) -> None:
        """Lowers a number to the operand without reading it. An absent key takes the operand."""
        self._state.write(key, Mutation("min", operand=_checked(operand)))

    def max(self, key: Key, operand: int) -> None:
        """Raises a number to the operand without reading it. An absent key takes the operand."""
        self._state.write(key, Mutation("max", operand=_checked(operand)))

    def put_commit_ts(self, key: Key) -> None:
        """Sets a key to the commit timestamp. The transaction cannot read that key any more."""
        self._state.write(key, Mutation("put_commit_ts"))
