"""Events of the change feed, and its resumption, without I/O."""

import math
from binascii import a2b_base64
from collections import deque
from dataclasses import dataclass
from time import monotonic
from typing import TYPE_CHECKING, Generic, TypeAlias

from ._calls import Failover, Fields, Request, Servers, Steps, expect
from ._codec import Codec, V
from ._errors import InvalidError, KivaError, error_of
from ._keys import Range

# Time for which a hold outlasts its last renewal, as with `kiva ctl watch`.
HOLD_TTL_SECONDS = 86_400
# Each renewal is a write of the scheduler.
HOLD_RENEWAL_SECONDS = 10


@dataclass(frozen=True)
class Change(Generic[V]):
    """Write of a key. `value` is `None` for a delete, `old_value` unless it was requested."""

    key: bytes
    value: V | None
    old_value: V | None = None


@dataclass(frozen=True)
class Commit(Generic[V]):
    """All writes of one transaction within the watched range, in key order."""

    start_ts: int
    commit_ts: int
    changes: list[Change[V]]


@dataclass(frozen=True, slots=True)
class Resolved:
    """All commits up to `ts` were delivered, and none above. A watch can resume `after` it."""

    ts: int


@dataclass(frozen=True)
class SnapshotPair(Generic[V]):
    """A pair that exists at `ts`, at the start of a watch or after a `Reset`."""

    ts: int
    key: bytes
    value: V


@dataclass(frozen=True, slots=True)
class Reset:
    """Forget the keys of this range: its pairs follow. An empty `end` is unbounded."""

    start: bytes
    end: bytes


if TYPE_CHECKING:
    Event: TypeAlias = Commit[V] | Resolved | SnapshotPair[V] | Reset
else:
    # `isinstance` takes no classes with parameters.
    Event = Commit | Resolved | SnapshotPair | Reset


class Feed(Generic[V]):
    """Position of a watch across its connections.

    A commit is held back until a resolved timestamp covers it. So a new connection can start at the
    last resolved timestamp, and repeats nothing that the consumer has seen.
    """

    def __init__(
        self,
        servers: Servers,
        codec: Codec[V],
        keys: Range,
        *,
        after: int | None,
        snapshot: bool,
        old_values: bool,
        hold: str | None,
        hold_ttl: float,
    ) -> None:
        if not 0 < hold_ttl < math.inf:
            raise InvalidError("hold_ttl is a number of seconds above zero")
        self._servers = servers
        self._codec = codec
        self._range = keys
        self._after = after
        self._needs_snapshot = expect("snapshot", snapshot, bool)
        self._old_values = expect("old_values", old_values, bool)
        self._has_partial_snapshot = False
        self._unresolved: deque[Commit[V]] = deque()
        self._failover: Failover | None = None
        self._hold = hold
        self._hold_ttl = math.ceil(hold_ttl)
        self._next_renewal = -math.inf
        self._at_last_renewal = after

    def request(self) -> Request:
        fields = {
            "range": self._range.encode(),
            "after": self._after,
            "snapshot": self._needs_snapshot,
            "old_values": self._old_values,
        }
        return self._servers.request("watch", fields)

    def renew_hold(self) -> Steps[None]:
        """Renews the GC barrier if that is due. The consumer has received all events so far.

        It moves to the position of the last renewal, so the consumer has that long to save one.
        """
        if self._hold is None or monotonic() < self._next_renewal:
            return
        if self._after is None:
            self._after = self._at_last_renewal = yield from self._servers.timestamp()
        yield from self._servers.hold(self._hold, self._at_last_renewal, self._hold_ttl)
        self._at_last_renewal = self._after
        self._next_renewal = monotonic() + min(HOLD_RENEWAL_SECONDS, self._hold_ttl / 4)

    def on_line(self, fields: Fields) -> "list[Event[V]]":
        self._servers.check_open()
        match fields.get("type"):
            case "commit":
                self._add_commit(fields)
            case "resolved":
                return self._resolve(int(fields["ts"]))
            case "snapshot":
                ts = int(fields["ts"])
                self._failover = None
                if self._needs_snapshot:
                    self._after = ts
                    self._has_partial_snapshot = True
                return [SnapshotPair(ts, a2b_base64(fields["key"]), self._value(fields["value"]))]
            case "reset":
                return [Reset(a2b_base64(fields["start"]), a2b_base64(fields["end"]))]
            case "error":
                raise error_of(200, fields)
        return []

    def on_failure(self, request: Request, error: KivaError) -> tuple[list[Reset], float]:
        """Returns the events and the pause before the next request; raises after the timeout."""
        self._unresolved.clear()
        deadline = monotonic() + self._servers.timeout
        self._failover = self._failover or Failover(self._servers, deadline)
        pause = self._failover.on_failure(request.address, error)
        # The rest of a snapshot would miss an import into the part that was delivered.
        events = [Reset(*self._range)] if self._has_partial_snapshot else []
        self._has_partial_snapshot = False
        return events, pause

    def _value(self, text: str) -> V:
        return self._codec.decode(a2b_base64(text))

    def _add_commit(self, fields: Fields) -> None:
        start_ts = int(fields["start_ts"])
        # A large transaction comes in consecutive parts.
        if not self._unresolved or self._unresolved[-1].start_ts != start_ts:
            self._unresolved.append(Commit(start_ts, int(fields["commit_ts"]), []))
        for change in fields["changes"]:
            texts = (change["value"], change.get("old_value"))
            values = (None if text is None else self._value(text) for text in texts)
            self._unresolved[-1].changes.append(Change(a2b_base64(change["key"]), *values))

    def _resolve(self, ts: int) -> "list[Event[V]]":
        if ts != self._after:
            self._failover = None
        self._after = ts
        self._needs_snapshot = self._has_partial_snapshot = False
        events: list[Event[V]] = []
        while self._unresolved and self._unresolved[0].commit_ts <= ts:
            events.append(self._unresolved.popleft())
        return [*events, Resolved(ts)]
