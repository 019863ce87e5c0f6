"""Transactions and the change feed of Kiva, blocking and for asyncio.

The modules `_calls`, `_transaction`, `_run` and `_feed` decide everything, and have no I/O. The
pools of `_blocking` and `_asyncio` execute their requests.
"""

from ._asyncio import AsyncClient, AsyncSnapshot, AsyncTransaction
from ._blocking import Client, Snapshot, Transaction
from ._calls import tls_context
from ._codec import JSON, Codec
from ._errors import (
    ConflictError,
    DeniedError,
    InvalidError,
    KivaError,
    TooLargeError,
    TooOldError,
    UnavailableError,
    UnknownOutcomeError,
    WrongClusterError,
)
from ._feed import Change, Commit, Event, Reset, Resolved, SnapshotPair
from ._keys import Key
from ._transaction import Isolation, Pair
from .tuples import Subspace, pack, unpack

__all__ = [
    "JSON",
    "AsyncClient",
    "AsyncSnapshot",
    "AsyncTransaction",
    "Change",
    "Client",
    "Codec",
    "Commit",
    "ConflictError",
    "DeniedError",
    "Event",
    "InvalidError",
    "Isolation",
    "Key",
    "KivaError",
    "Pair",
    "Reset",
    "Resolved",
    "Snapshot",
    "SnapshotPair",
    "Subspace",
    "TooLargeError",
    "TooOldError",
    "Transaction",
    "UnavailableError",
    "UnknownOutcomeError",
    "WrongClusterError",
    "pack",
    "tls_context",
    "unpack",
]
