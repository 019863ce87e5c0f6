"""The attempts of a transaction, without I/O."""

import contextlib
import inspect
from time import monotonic
from types import AsyncGeneratorType, CoroutineType, GeneratorType

from ._calls import Backoff, Lane, Servers, Steps
from ._errors import ConflictError, InvalidError, KivaError, UnavailableError, UnknownOutcomeError
from ._transaction import Isolation, State

# The servers order rivals, and a reservation holds the others up during this pause.
CONFLICT_PAUSE_SECONDS_MAX = 0.05
# A reservation expires after some seconds, so a longer wait for its release gains nothing.
RELEASE_SECONDS = 1.0


class Run:
    """One transaction: the body runs on `state` until `commit` returns true. `end` follows."""

    # Token of the last conflict.
    _retry: str | None = None
    _is_reserved = False
    _backoff: Backoff | None = None

    def __init__(self, servers: Servers, isolation: Isolation, timeout: float | None) -> None:
        if isolation not in ("snapshot", "serializable"):
            raise InvalidError('the isolation is "snapshot" or "serializable"')
        if timeout is not None and not timeout >= 0:
            raise InvalidError("the timeout cannot be negative")
        self.state = State(servers, None, isolation)
        self._servers = servers
        self._deadline = monotonic() + (servers.timeout if timeout is None else timeout)

    def commit(self) -> Steps[bool]:
        """Returns false if the attempt has certainly not committed, and another has begun."""
        state = self.state
        servers = self._servers
        state.has_ended = True
        if not state.writes:
            return True
        if state.start_ts is None:
            # A commit without a start timestamp could not be settled.
            state.start_ts = yield from servers.timestamp()
        failure: KivaError
        try:
            fields = state.encode()
            if self._retry:
                fields["retry"] = self._retry
            request = servers.request("commit", fields, self._lane("commits"))
            answer = yield from servers.call(request)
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
        self._backoff = self._backoff or Backoff(self._deadline, CONFLICT_PAUSE_SECONDS_MAX)
        yield self._backoff.next_pause(failure)
        start_ts = (yield from self._wait_for_turn(failure)) if self._retry else None
        self.state = State(servers, start_ts, state.isolation)
        return False

    def end(self) -> Steps[None] | None:
        """Returns the release of the reservation, if no commit has ended it."""
        self.state.has_ended = True
        return self._release() if self._is_reserved else None

    def _lane(self, without_turn: Lane) -> Lane:
        return "others" if self._is_reserved else without_turn

    def _wait_for_turn(self, failure: KivaError) -> Steps[int]:
        """Returns the next start timestamp, or raises `failure` at the deadline."""
        request = self._servers.request("begin", {"retry": self._retry}, self._lane("turns"))
        request.cut_off(self._deadline)
        if not self._is_reserved:
            request.contended = self.state.contended_keys()
        self._is_reserved = True
        try:
            answer = yield from self._servers.call(request)
        except UnavailableError as cause:
            raise failure from cause
        return int(answer["start_ts"])

    def _release(self) -> Steps[None]:
        # The reservation expires if this fails.
        with contextlib.suppress(KivaError):
            request = self._servers.request("commit", {"mutations": [], "retry": self._retry})
            request.cut_off(monotonic() + RELEASE_SECONDS)
            yield request

    def _settle(self, start_ts: int, key: bytes) -> Steps[int | None]:
        try:
            return (yield from self._servers.settle(start_ts, key))
        except KivaError as cause:
            error = UnknownOutcomeError(f"the commit may have happened; settle it later: {cause}")
            error.start_ts = start_ts
            error.key = key
            raise error from cause


def check_body(body: object, result: object) -> None:
    """Refuses a body whose call has only created an object, and has not run its statements."""
    if not isinstance(result, (CoroutineType, GeneratorType, AsyncGeneratorType)):
        return
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("an async body needs an AsyncClient, and has to await its reads")
    if inspect.isgeneratorfunction(body) or inspect.isasyncgenfunction(body):
        raise TypeError("a body cannot yield: return a list instead")
