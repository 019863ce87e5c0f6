"""Users by id and by city. A record and its index entry change in one transaction."""

from typing import Any

from kiva_client import JSON, Client, Subspace, Transaction
from kiva_client.testing import Playground

users = Subspace(("users",))
by_city = Subspace(("users by city",))


def save(txn: Transaction[Any], user_id: int, user: dict[str, str]) -> None:
    # Two saves of a user write the same record, so the loser runs again and sees the new city.
    if old := txn.get(users[user_id]):
        txn.delete(by_city[old["city"]][user_id])
    txn.put(users[user_id], user)
    txn.put(by_city[user["city"]][user_id], user_id)


def living_in(client: Client[Any], city: str) -> list[Any]:
    # One snapshot for both reads, so that nobody moves away between them.
    snapshot = client.snapshot()
    return snapshot.get_many(users[user_id] for _, user_id in snapshot.scan(prefix=by_city[city]))


if __name__ == "__main__":
    with Playground() as kiva, Client(kiva.address, codec=JSON) as client:
        client.run(lambda txn: save(txn, 1, {"name": "Ann", "city": "Oslo"}))
        client.run(lambda txn: save(txn, 2, {"name": "Bob", "city": "Oslo"}))
        client.run(lambda txn: save(txn, 1, {"name": "Ann", "city": "Lima"}))
        print(living_in(client, "Oslo"))  # [{'name': 'Bob', 'city': 'Oslo'}]
        print(living_in(client, "Lima"))  # [{'name': 'Ann', 'city': 'Lima'}]
