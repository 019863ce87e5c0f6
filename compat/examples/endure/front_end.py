"""Front end of Kiva's Python client, with the protocol of compat/go/history.

`front_end.py transactions SCHEDULERS` runs the plans. `front_end.py feed SCHEDULERS` answers their
reads from a copy of the lists that one watch maintains, so the checker judges the feed too.
"""

import json
import os
import socketserver
import sys
import threading
from collections import defaultdict
from collections.abc import Callable
from typing import Any

from kiva_client import (
    Client,
    Commit,
    ConflictError,
    Resolved,
    Transaction,
    UnavailableError,
    UnknownOutcomeError,
    tls_context,
)

Lists = dict[str, str]


def transact(client: Client, plan: dict[str, Any]) -> Lists:
    def body(txn: Transaction) -> Lists:
        values = zip(plan["Reads"], txn.get_many(plan["Reads"]), strict=True)
        lists = {key: (value or b"").decode() for key, value in values}
        for key in plan["Writes"]:
            txn.put(key, f"{lists[key]} {plan['ID']}")
        return lists

    return client.run(body, isolation="serializable")


class Mirror:
    """Lists as the feed has delivered them."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.lists: Lists = defaultdict(str)
        self.resolved = client.timestamp()
        self.changed = threading.Condition()

    def follow(self) -> None:
        for event in self.client.watch(prefix="list/", after=self.resolved):
            with self.changed:
                if isinstance(event, Resolved) and event.ts >= self.resolved:
                    self.resolved = event.ts
                    self.changed.notify_all()
                elif isinstance(event, Commit) and event.commit_ts > self.resolved:
                    # Only the last id is taken, so that a lost or repeated event shows for good.
                    for change in event.changes:
                        last = (change.value or b"").decode().split()[-1]
                        self.lists[change.key.decode()] += f" {last}"
                else:
                    sys.exit(f"{event} after the resolved timestamp {self.resolved}")

    def read(self, plan: dict[str, Any]) -> Lists:
        now = self.client.timestamp()
        with self.changed:
            self.changed.wait_for(lambda: self.resolved >= now)
            return {key: self.lists[key] for key in plan["Reads"]}


def serve(execute: Callable[[dict[str, Any]], Lists]) -> None:
    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            reply: dict[str, object] = {"Snapshot": {}, "Outcome": "committed"}
            try:
                reply["Snapshot"] = execute(json.loads(self.rfile.readline()))
            except UnknownOutcomeError as error:
                reply.update(Outcome="unknown", Error=str(error))
            except (ConflictError, UnavailableError) as error:
                reply.update(Outcome="refused", Error=str(error))
            self.wfile.write(json.dumps(reply).encode())

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    print(f"ready 127.0.0.1:{server.server_address[1]}", flush=True)
    server.serve_forever()


def main() -> None:
    role, schedulers = sys.argv[1:]
    files = (os.environ[f"KIVA_{name}_PATH"] for name in ("CA", "CERT", "KEY"))
    client = Client(schedulers.split(","), tls=tls_context(*files))
    if role == "feed":
        mirror = Mirror(client)
        threading.Thread(target=serve, args=[mirror.read], daemon=True).start()
        mirror.follow()
    else:
        serve(lambda plan: transact(client, plan))


if __name__ == "__main__":
    main()
