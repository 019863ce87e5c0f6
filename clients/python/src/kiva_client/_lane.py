"""The places in a lane of a pool, and the order of those who wait for them."""

import asyncio
import contextlib
import threading
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from typing import TypeAlias

Signal: TypeAlias = threading.Event | asyncio.Event


class Places:
    """A semaphore for threads or tasks. A released place goes straight to the next waiter.

    Those who contend for the same key form a line, and the lines take turns. Otherwise a conflict
    on any other key would wait behind all rivals for a hot one.
    """

    def __init__(self, size: int) -> None:
        self._free = size
        self._lock = threading.Lock()
        # No line is empty.
        self._lines: OrderedDict[bytes, OrderedDict[Signal, None]] = OrderedDict()
        self._waiters_by_key: Counter[bytes] = Counter()

    def try_take(self) -> bool:
        with self._lock:
            if not self._free:
                return False
            self._free -= 1
            return True

    @contextlib.contextmanager
    def waiting(self, granted: Signal, keys: Sequence[bytes]) -> Iterator[None]:
        """Queues a caller, who has a place once `granted` is set, unless it then raises."""
        with self._lock:
            self._waiters_by_key.update(keys)
            line = max(keys, key=self._waiters_by_key.__getitem__, default=b"")
            if self._free:
                self._free -= 1
                granted.set()
            else:
                self._lines.setdefault(line, OrderedDict())[granted] = None
        try:
            yield
        except BaseException:
            with self._lock:
                if not granted.is_set():
                    self._leave(line, granted)
            if granted.is_set():
                self.release()
            raise
        finally:
            with self._lock:
                for key in keys:
                    self._waiters_by_key[key] -= 1
                    if not self._waiters_by_key[key]:
                        del self._waiters_by_key[key]

    def release(self) -> None:
        with self._lock:
            if not self._lines:
                self._free += 1
                return
            line = next(iter(self._lines))
            granted = next(iter(self._lines[line]))
            self._lines.move_to_end(line)
            self._leave(line, granted)
            granted.set()

    def _leave(self, line: bytes, granted: Signal) -> None:
        del self._lines[line][granted]
        if not self._lines[line]:
            del self._lines[line]
