"""Events of the change feed, and its resumption, without I/O."""

from collections import deque
from dataclasses import dataclass
from typing import TypeAlias

from ._calls import Backoff, Fields, Range, Request, Servers, decode
from ._errors import KivaError, UnavailableError, decode_answer, error_of


@dataclass(frozen=True, slots=True)
class Change:
    """Write of a key. `value` is `None` for a delete, `old_value` unless it was requested."""

    key: bytes
    value: bytes | None
    old_value: bytes | None = None


@dataclass(frozen=True, slots=True)
class Commit:
    """All writes of one transaction within the watched range, in key order."""

    start_ts: int
    commit_ts: int
    changes: list[Change]


@dataclass(frozen=True, slots=True)
class Resolved:
    """All commits up to `ts` were delivered, and none above. A watch can resume `after` it."""

    ts: int


@dataclass(frozen=True, slots=True)
class SnapshotPair:
    """A pair that exists at `ts`, at the start of a watch or after a `Reset`."""

    ts: int
    key: bytes
    value: bytes


@dataclass(frozen=True, slots=True)
class Reset:
    """Forget the keys of this range: its pairs follow. An empty `end` is unbounded."""

    start: bytes
    end: bytes


Event: TypeAlias = Commit | Resolved | SnapshotPair | Reset


class Feed:
    """Position of a watch across its connections.

    A commit is held back until a resolved timestamp covers it. So a new connection can start at the
    last resolved timestamp, and repeats nothing that the consumer has seen.
    """

    def __init__(
        self, servers: Servers, keys: Range, after: int | None, snapshot: bool, old_values: bool
    ) -> None:
        self._servers = servers
        self._range = keys
        self._after = after
        self._needs_snapshot = snapshot
        self._old_values = old_values
        self._has_partial_snapshot = False
        self._held: deque[Commit] = deque()
        self._backoff: Backoff | None = None

    def request(self) -> Request:
        fields = {
            "range": self._range.encode(),
            "after": self._after,
            "snapshot": self._needs_snapshot,
            "old_values": self._old_values,
        }
        return self._servers.request("watch", fields)

    def on_line(self, line: bytes) -> list[Event]:
        self._servers.check_open()
        fields = decode_answer(200, line)
        match fields.get("type"):
            case "commit":
                self._hold(fields)
            case "resolved":
                return self._resolve(int(fields["ts"]))
            case "snapshot":
                pair = SnapshotPair(
                    int(fields["ts"]), decode(fields["key"]), decode(fields["value"])
                )
                self._backoff = None
                if self._needs_snapshot:
                    self._after = pair.ts
                    self._has_partial_snapshot = True
                return [pair]
            case "reset":
                return [Reset(decode(fields["start"]), decode(fields["end"]))]
            case "error":
                raise error_of(200, fields)
        return []

    def on_failure(self, request: Request, error: KivaError) -> tuple[list[Event], float]:
        """Returns the events and the pause before the next request; raises after the timeout."""
        self._servers.leave(request.address)
        self._held.clear()
        self._backoff = self._backoff or Backoff(self._servers.timeout)
        pause = self._backoff.next_pause(UnavailableError(f"{request.address}: {error}"))
        # The rest of a snapshot would miss an import into the part that was delivered.
        events: list[Event] = [Reset(*self._range)] if self._has_partial_snapshot else []
        self._has_partial_snapshot = False
        return events, pause

    def _hold(self, fields: Fields) -> None:
        start_ts = int(fields["start_ts"])
        # A large transaction comes in consecutive parts.
        if not self._held or self._held[-1].start_ts != start_ts:
            self._held.append(Commit(start_ts, int(fields["commit_ts"]), []))
        for change in fields["changes"]:
            texts = (change["value"], change.get("old_value"))
            values = (None if text is None else decode(text) for text in texts)
            self._held[-1].changes.append(Change(decode(change["key"]), *values))

    def _resolve(self, ts: int) -> list[Event]:
        if ts != self._after:
            self._backoff = None
        self._after = ts
        self._needs_snapshot = self._has_partial_snapshot = False
        events: list[Event] = []
        while self._held and self._held[0].commit_ts <= ts:
            events.append(self._held.popleft())
        return [*events, Resolved(ts)]
