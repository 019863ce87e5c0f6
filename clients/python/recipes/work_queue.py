"""Jobs for many workers, in no fixed order. A job may run twice, but is finished only once."""

import time
from functools import partial
from uuid import uuid4

from kiva_client import Client, Pair, Subspace, Transaction
from kiva_client.testing import Playground

ready = Subspace(("jobs", "ready"))
leased = Subspace(("jobs", "leased"))


def enqueue(txn: Transaction, job: bytes) -> None:
    txn.put(ready[uuid4()], job)


def claim(txn: Transaction, lease_ms: int = 30_000) -> Pair | None:
    """Returns a lease and its job. Workers look at random places, or all would take the same."""
    for start in (ready.pack((uuid4(),)), ready.start):
        for key, job in txn.scan(start, ready.end, limit=1):
            lease = leased.pack((time.time_ns() // 10**6 + lease_ms, uuid4()))
            txn.delete(key)
            txn.put(lease, job)
            return Pair(lease, job)
    return None


def finish(txn: Transaction, lease: bytes) -> bool:
    """Returns false if the job has gone to another worker. Otherwise write its result in `txn`."""
    is_held = txn.get(lease) is not None
    txn.delete(lease)
    return is_held


def requeue_expired(txn: Transaction) -> None:
    """Takes jobs back from workers that have died. Run it every few seconds."""
    for lease, job in txn.scan(leased.start, leased[time.time_ns() // 10**6], limit=1000):
        txn.delete(lease)
        enqueue(txn, job)


if __name__ == "__main__":
    with Playground() as kiva, Client(kiva.address) as client:
        client.run(lambda txn: enqueue(txn, b"mail Ann"))
        late = client.run(lambda txn: claim(txn, lease_ms=-1000))
        print(client.run(claim))  # None
        client.run(requeue_expired)
        again = client.run(claim)
        assert late and again
        print(client.run(partial(finish, lease=late.key)))  # False
        print(client.run(partial(finish, lease=again.key)), again.value)  # True b'mail Ann'
