"""Deletion of more keys than fit into a transaction.

It is not atomic, and keys that are added meanwhile stay. So first stop using the prefix, for
example by deleting the record that points to it. After a crash, just run it again.
"""

from functools import partial
from itertools import islice

from kiva_client import Client, Key, Transaction
from kiva_client.testing import Playground


def delete_prefix(client: Client, prefix: Key) -> int:
    """Returns the number of keys that it has deleted."""

    def delete(keys: list[bytes], txn: Transaction) -> None:
        for key in keys:
            txn.delete(key)

    # One scan for all batches: a new one would have to step over the deleted keys.
    keys = (key for key, _ in client.scan(prefix=prefix))
    count = 0
    while batch := list(islice(keys, 1000)):
        client.run(partial(delete, batch))
        count += len(batch)
    return count


def fill(txn: Transaction) -> None:
    for number in range(2500):
        txn.put(("logs", 2026, number), "old")
    txn.put(("logs", 2027, 0), "new")


if __name__ == "__main__":
    with Playground() as kiva, Client(kiva.address) as client:
        client.run(fill)
        print(delete_prefix(client, ("logs", 2026)))  # 2500
        print([value for _, value in client.scan(prefix=("logs",))])  # [b'new']
