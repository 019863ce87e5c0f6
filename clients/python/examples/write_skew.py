"""Write skew: two doctors leave at once, each because the other is on call.

Usage: python write_skew.py ADDRESSES
"""

import sys

from kiva_client import Client, Isolation, Transaction


def doctors_left(client: Client, isolation: Isolation) -> int:
    """Lets both doctors try to leave, and returns how many are still on call."""
    ward = f"ward/{client.timestamp()}/"
    has_bob_asked = False

    def begin_shift(txn: Transaction) -> None:
        txn.put(ward + "alice", "on call")
        txn.put(ward + "bob", "on call")

    def leave(txn: Transaction, doctor: str) -> None:
        if len(list(txn.scan(prefix=ward))) > 1:
            txn.delete(ward + doctor)

    def alice_leaves(txn: Transaction) -> None:
        nonlocal has_bob_asked
        leave(txn, "alice")
        # Bob commits between her read and her commit.
        if not has_bob_asked:
            has_bob_asked = True
            client.run(lambda other: leave(other, "bob"), isolation=isolation)

    client.run(begin_shift)
    client.run(alice_leaves, isolation=isolation)
    return len(list(client.snapshot().scan(prefix=ward)))


with Client(sys.argv[1]) as client:
    # They write different keys, so snapshot isolation sees no conflict.
    print(f"snapshot: {doctors_left(client, 'snapshot')} on call")
    # Alice's commit is refused. Her second attempt sees that Bob has left.
    print(f"serializable: {doctors_left(client, 'serializable')} on call")
