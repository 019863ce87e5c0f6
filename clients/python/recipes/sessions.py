"""Sessions that expire. Readers check the time, and a sweeper frees the space by an index."""

import time
from typing import Any

from kiva_client import JSON, Client, Subspace, Transaction
from kiva_client.testing import Playground

sessions = Subspace(("sessions",))
by_expiry = Subspace(("sessions by expiry",))


def save(txn: Transaction[Any], token: str, user: str, seconds: int) -> None:
    """Creates a session, or prolongs it."""
    if old := txn.get(sessions[token]):
        txn.delete(by_expiry[old["expires"]][token])
    expires = int(time.time()) + seconds
    txn.put(sessions[token], {"user": user, "expires": expires})
    txn.put(by_expiry[expires][token], token)


def user_of(client: Client[Any], token: str) -> str | None:
    session = client.get(sessions[token])
    return session["user"] if session and session["expires"] > time.time() else None


def sweep(txn: Transaction[Any]) -> int:
    """Deletes some expired sessions. Run it now and then, until it returns zero."""
    expired = list(txn.scan(by_expiry.start, by_expiry[int(time.time())], limit=1000))
    for key, token in expired:
        txn.delete(key)
        # This conflicts with a concurrent `save`, so a prolonged session stays.
        txn.delete(sessions[token])
    return len(expired)


if __name__ == "__main__":
    with Playground() as kiva, Client(kiva.address, codec=JSON) as client:
        client.run(lambda txn: save(txn, "token 1", "ann", seconds=-5))
        client.run(lambda txn: save(txn, "token 2", "bob", seconds=-5))
        client.run(lambda txn: save(txn, "token 2", "bob", seconds=3600))
        print(user_of(client, "token 1"))  # None
        print(client.run(sweep))  # 1
        print(user_of(client, "token 2"))  # bob
