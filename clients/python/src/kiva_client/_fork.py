"""State that a forked process must not share with its parent."""

import os
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class PerProcess(Generic[T]):
    """A value of which each process creates its own.

    A child never touches the parent's, not even to finalize it: a lock may be held by a thread that
    the child lacks, and closing an asyncio stream would remove it from the parent's selector.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[int, T] = {}

    def get(self) -> T:
        process = os.getpid()
        if process not in self._values:
            # Of several threads the first one wins.
            self._values.setdefault(process, self._create())
        return self._values[process]
