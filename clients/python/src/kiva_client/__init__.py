"""Transactions and the change feed of Kiva, blocking and for asyncio.

The modules `_calls`, `_transaction` and `_feed` decide everything, and have no I/O. `_blocking` and
`_asyncio` execute their requests.
"""

from ._asyncio import AsyncClient, AsyncSnapshot, AsyncTransaction
from ._blocking import Client, Snapshot, Transaction
from ._calls import tls_context
from ._errors import (
    ConflictError,
    DeniedError,
    InvalidError,
    KivaError,
    TooLargeError,
    TooOldError,
    UnavailableError,
    UnknownOutcomeError,
)
from ._feed import Change, Commit, Event, Reset, Resolved, SnapshotPair
from ._transaction import Isolation, Pair

__all__ = [
    "AsyncClient",
    "AsyncSnapshot",
    "AsyncTransaction",
    "Change",
    "Client",
    "Commit",
    "ConflictError",
    "DeniedError",
    "Event",
    "InvalidError",
    "Isolation",
    "KivaError",
    "Pair",
    "Reset",
    "Resolved",
    "Snapshot",
    "SnapshotPair",
    "TooLargeError",
    "TooOldError",
    "Transaction",
    "UnavailableError",
    "UnknownOutcomeError",
    "tls_context",
]
