"""A copy of a prefix in memory, which a watch keeps current."""

from collections.abc import Iterator

from kiva_client import Client, Commit, Key, Reset, Resolved, SnapshotPair
from kiva_client.testing import Playground


def follow(client: Client, prefix: Key) -> Iterator[tuple[int, dict[bytes, bytes]]]:
    """Yields a timestamp and the pairs at that time, after each change and once a second.

    Let a thread assign them to a variable: they never change afterwards, so readers need no lock.
    After `TooOldError` call it again, and after `WrongClusterError` do so with a new client.
    """
    pairs: dict[bytes, bytes] = {}
    published = None
    for event in client.watch(prefix=prefix, snapshot=True):
        if pairs is published and not isinstance(event, Resolved):
            pairs = dict(pairs)
        match event:
            case SnapshotPair(key=key, value=value):
                pairs[key] = value
            case Commit(changes=changes):
                for change in changes:
                    if change.value is None:
                        pairs.pop(change.key, None)
                    else:
                        pairs[change.key] = change.value
            case Reset(start, end):
                pairs = {k: v for k, v in pairs.items() if k < start or (end and k >= end)}
            case Resolved(ts):
                published = pairs
                yield ts, published


if __name__ == "__main__":
    with Playground() as kiva, Client(kiva.address) as client:
        client.put("flags/beta", "on")
        copies = follow(client, "flags/")
        _, first = next(copies)
        client.delete("flags/beta")
        client.put("flags/dark", "on")
        now = client.timestamp()
        print(next(pairs for ts, pairs in copies if ts >= now))  # {b'flags/dark': b'on'}
        print(first)  # {b'flags/beta': b'on'}
