"""A token bucket for each user, which is exact however many processes share it.

One number describes a bucket: the time at which it is full again.
"""

import time
from concurrent.futures import ThreadPoolExecutor

from kiva_client import Client, Subspace, Transaction
from kiva_client.testing import Playground

buckets = Subspace(("rate limits",))


def allow(client: Client, user: str, burst: int, refill_ms: int) -> bool:
    """Takes a token. A user has up to `burst`, and gets a new one every `refill_ms`."""

    def take(txn: Transaction) -> bool:
        full_at = txn.get_int(buckets[user])
        now = time.time_ns() // 1_000_000
        full_at = max(full_at, now) + refill_ms
        if full_at > now + burst * refill_ms:
            # A refusal writes nothing, so a flood costs only reads.
            return False
        txn.put(buckets[user], full_at)
        return True

    return client.run(take)


if __name__ == "__main__":
    with Playground() as kiva, Client(kiva.address) as client, ThreadPoolExecutor(20) as threads:
        answers = threads.map(lambda _: allow(client, "ann", 5, 3_600_000), range(20))
        print(sum(answers))  # 5
        print(allow(client, "bob", 5, 3_600_000))  # True
