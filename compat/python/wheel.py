"""Tests of the Python client, `tikv-client` 0.0.4, on the cluster in PD_ADDRS.

Run by `compat/run`, which installs the wheel and starts the cluster. Every function `check_...` is
one check; the last one verifies that the others have called every method of the wheel. The result
is the last line, `python: N passed, N failed`, and not the exit status: the wheel's own threads
crash the interpreter randomly at exit, so this script exits without any cleanup.
"""

import asyncio
import inspect
import json
import os
import subprocess
import sys
import time
import traceback
import urllib.error
import urllib.request
import warnings

import tikv_client
from tikv_client import RawClient, TransactionClient
from tikv_client.asynchronous import TransactionClient as AsyncTransactionClient

ADDRESSES = os.environ["PD_ADDRS"].split(",")
KEYS = 3000


def key(number):
    return b"key-%06d" % number


def value(number):
    return b"value-%d-%s" % (number, b"x" * (number % 100))


def pairs(start, end):
    return {key(number): value(number) for number in range(start, end)}


def raw_client():
    """Returns a raw client, after deleting all raw keys."""
    client = RawClient.connect(ADDRESSES)
    client.delete_range(b"", b"\xff" * 8)
    return client


def txn_client(prefix):
    """Returns a transactional client, and a function for keys that no other check uses."""
    client = TransactionClient.connect(ADDRESSES)
    return client, lambda number: prefix + key(number)


def commit(client, items, deleted=()):
    txn = client.begin(pessimistic=False)
    for k, v in items.items():
        txn.put(k, v)
    for k in deleted:
        txn.delete(k)
    txn.commit()


def now(client):
    return client.snapshot(client.current_timestamp(), pessimistic=False)


def call_service(method, **request):
    """Returns the response of Kiva's transaction service, or its error."""
    url = f"http://{ADDRESSES[0]}/kiva/v1/txn/{method}"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        return json.load(opener.open(url, json.dumps(request).encode()))
    except urllib.error.HTTPError as error:
        return json.load(error)


def refused(action):
    """Returns the error message of an action that must fail."""
    try:
        action()
    except Exception as error:  # The wheel raises plain exceptions.
        return str(error)
    raise AssertionError("the action succeeded")


# 1-raw-put, 1-raw-get, 1-raw-get-missing, 1-get-after-delete, 1-empty-value
def check_raw_get_put_delete():
    client = raw_client()
    assert client.get(key(1)) is None
    client.put(key(1), value(1))
    client.put(key(1), value(2))
    assert client.get(key(1)) == value(2)
    client.put(key(2), b"")
    assert client.get(key(2)) == b""
    client.delete(key(1))
    client.delete(key(1))
    assert client.get(key(1)) is None


def check_raw_batches():
    client = raw_client()
    client.batch_put(pairs(0, KEYS))
    found = client.batch_get([key(number) for number in range(KEYS + 10)])
    assert dict(found) == pairs(0, KEYS), len(found)
    client.batch_delete([key(number) for number in range(0, KEYS, 2)])
    left = client.scan(b"", b"\xff", KEYS)
    assert [k for k, _ in left] == [key(number) for number in range(1, KEYS, 2)]


# 1-scan-limit, 1-scan-from-middle
def check_raw_scans():
    client = raw_client()
    client.batch_put(pairs(0, KEYS))
    seen, start, include = [], b"", True
    while True:
        page = client.scan(start, b"\xff", 321, include_start=include)
        if not page:
            break
        seen.extend(page)
        start, include = page[-1][0], False
    assert seen == sorted(pairs(0, KEYS).items())
    inner = client.scan_keys(key(10), key(20), 100, include_start=False, include_end=True)
    assert list(inner) == [key(number) for number in range(11, 21)]
    assert list(client.scan_keys(key(10), key(20), 3)) == [key(10), key(11), key(12)]


def check_raw_refused_scan():
    assert "8192" in refused(lambda: raw_client().scan(b"r" * 8300, b"\xff", 10))


def check_raw_delete_range():
    client = raw_client()
    client.batch_put(pairs(0, 100))
    client.delete_range(key(10), key(90))
    left = dict(client.scan(b"", b"\xff", 1000))
    assert left == {**pairs(0, 10), **pairs(90, 100)}, len(left)


# 1-cf-isolation
def check_raw_column_families():
    client = raw_client()
    for number, family in enumerate(["default", "lock", "write"]):
        client.put(key(0), value(number), cf=family)
    for number, family in enumerate(["default", "lock", "write"]):
        assert client.get(key(0), cf=family) == value(number)
        client.delete(key(0), cf=family)


def check_raw_large_value():
    client = raw_client()
    large = bytes(range(256)) * 4096
    client.put(key(0), large)
    assert client.get(key(0)) == large


def check_value_that_could_not_be_read_back():
    """The client accepts replies of at most 4 MiB, which is not configurable."""
    client, large = raw_client(), bytes(5 << 20)
    try:
        client.put(key(0), large)
    except Exception as error:
        assert "read back" in str(error), error
    else:
        raise AssertionError("the value was written")
    assert client.get(key(0)) is None
    # Of the 4 MiB, 32 KiB are reserved for the rest of the reply.
    client.put(key(0), large[: (4 << 20) - (32 << 10)])
    assert len(client.get(key(0))) == (4 << 20) - (32 << 10)


# 4B-get, 4B-get-none, 4B-commit-single
def check_txn_commit():
    client, k = txn_client(b"commit-")
    txn = client.begin(pessimistic=False)
    assert txn.get(k(1)) is None
    txn.put(k(1), value(1))
    txn.put(k(2), value(2))
    assert txn.get(k(1)) == value(1)
    assert now(client).get(k(1)) is None
    txn.commit()
    assert now(client).get(k(1)) == value(1)
    assert not now(client).key_exists(k(3))
    commit(client, {}, deleted=[k(1)])
    assert now(client).get(k(1)) is None
    assert now(client).key_exists(k(2))


# 4C-rollback-missing
def check_txn_rollback():
    client, k = txn_client(b"rollback-")
    commit(client, {k(1): value(1)})
    txn = client.begin(pessimistic=False)
    txn.put(k(1), value(2))
    txn.put(k(2), value(2))
    txn.rollback()
    assert now(client).get(k(1)) == value(1)
    assert now(client).get(k(2)) is None
    commit(client, {k(2): value(3)})
    assert now(client).get(k(2)) == value(3)


# 4B-prewrite-conflict
def check_txn_conflict():
    client, k = txn_client(b"conflict-")
    first, second = client.begin(pessimistic=False), client.begin(pessimistic=False)
    first.put(k(1), value(1))
    second.put(k(1), value(2))
    second.put(k(2), value(2))
    first.commit()
    error = refused(second.commit)
    assert "conflict" in error.lower(), error
    assert now(client).get(k(1)) == value(1)
    assert now(client).get(k(2)) is None


def check_txn_waits_for_a_reservation():
    client, k = txn_client(b"reserved-")
    # A transaction that loses after half a second reserves its key for two.
    start_ts = client.current_timestamp() - (500 << 18)
    commit(client, {k(1): value(2)})
    delete = {"op": "delete", "key": k(1).decode()}
    conflict = call_service("commit", start_ts=str(start_ts), mutations=[delete])
    assert "start_ts" in call_service("begin", retry=conflict["retry"])
    commit(client, {k(1): value(3)})
    assert now(client).get(k(1)) == value(3)


def check_txn_insert():
    client, k = txn_client(b"insert-")
    txn = client.begin(pessimistic=False)
    txn.insert(k(1), value(1))
    txn.commit()
    txn = client.begin(pessimistic=False)
    txn.insert(k(1), value(2))
    error = refused(txn.commit)
    assert "exist" in error.lower(), error
    assert now(client).get(k(1)) == value(1)


# 4C-scan-all, 4C-scan-limit
def check_txn_thousands_of_keys():
    client, k = txn_client(b"many-")
    items = {k(number): value(number) for number in range(KEYS)}
    commit(client, items)
    snapshot = now(client)
    seen, start, include = [], b"many-", True
    while True:
        page = snapshot.scan(start, b"many.", 321, include_start=include)
        page = list(page)
        if not page:
            break
        seen.extend(page)
        start, include = page[-1][0], False
    assert seen == sorted(items.items())
    assert dict(snapshot.batch_get(list(items))) == items
    keys = list(snapshot.scan_keys(b"many-", b"many.", 2 * KEYS))
    assert keys == sorted(items)


# 4C-scan-snapshot
def check_txn_snapshot_is_stable():
    client, k = txn_client(b"stable-")
    old = {k(number): value(number) for number in range(100)}
    commit(client, old)
    snapshot = now(client)
    first = list(snapshot.scan(b"stable-", k(50), 1000))
    commit(client, {name: b"new" for name in old}, deleted=[])
    second = list(snapshot.scan(k(50), b"stable.", 1000))
    assert first + second == sorted(old.items())


# 4B-concurrent-conflict
def check_txn_counter():
    clients, increments = 10, 5

    async def increment(client):
        committed = 0
        while committed < increments:
            txn = await client.begin(pessimistic=False)
            old = int(await txn.get(b"counter") or b"0")
            await txn.put(b"counter", b"%d" % (old + 1))
            try:
                await txn.commit()
                committed += 1
            except Exception as error:
                # Exceeding the wait for a lock is no failure here.
                message = str(error).lower()
                assert "conflict" in message or "resolve" in message, message
                await txn.rollback()

    async def count():
        client = await AsyncTransactionClient.connect(ADDRESSES)
        await asyncio.gather(*(increment(client) for _ in range(clients)))
        last = await client.begin(pessimistic=False)
        total = await last.get(b"counter")
        await last.rollback()
        return total

    total = asyncio.get_event_loop().run_until_complete(count())
    assert int(total) == clients * increments, total


# 4B-get, 4C-scan-all
def check_txn_reads_what_it_wrote():
    client, k = txn_client(b"own-")
    commit(client, {k(number): value(number) for number in range(10)})
    txn = client.begin(pessimistic=False)
    txn.put(k(3), b"new")
    txn.put(k(10), b"new")
    txn.delete(k(4))
    expected = {k(number): value(number) for number in range(10) if number != 4}
    expected.update({k(3): b"new", k(10): b"new"})
    assert txn.key_exists(k(10)) and txn.key_exists(k(5)) and not txn.key_exists(k(4))
    assert dict(txn.batch_get([k(number) for number in range(20)])) == expected
    assert list(txn.scan(b"own-", b"own.", 100)) == sorted(expected.items())
    assert list(txn.scan_keys(b"own-", b"own.", 5)) == sorted(expected)[:5]
    txn.rollback()
    assert now(client).get(k(3)) == value(3)


def check_txn_for_update_conflicts_with_later_writes():
    """An optimistic transaction checks its locked keys only at the commit."""
    client, k = txn_client(b"noted-")
    commit(client, {k(number): value(number) for number in range(3)})
    for lock in [
        lambda txn: txn.get_for_update(k(0)),
        lambda txn: txn.batch_get_for_update([k(0), k(1)]),
        lambda txn: txn.lock_keys([k(0)]),
    ]:
        txn = client.begin(pessimistic=False)
        lock(txn)
        txn.put(k(2), b"late")
        commit(client, {k(0): b"new"})
        error = refused(txn.commit)
        assert "conflict" in error.lower(), error
    assert now(client).get(k(2)) == value(2)


def check_pessimistic_txn():
    client, k = txn_client(b"pessimistic-")
    commit(client, {k(number): value(number) for number in range(5)})
    txn = client.begin(pessimistic=True)
    # Locking reads return the newest value.
    commit(client, {k(0): b"new"})
    assert txn.get(k(0)) == value(0)
    assert txn.get_for_update(k(0)) == b"new"
    assert txn.get_for_update(k(9)) is None
    assert dict(txn.batch_get_for_update([k(1), k(2), k(8)])) == {k(1): value(1), k(2): value(2)}
    txn.lock_keys([k(3), k(7)])
    txn.put(k(0), b"mine")
    txn.insert(k(6), b"mine")
    txn.delete(k(1))
    txn.commit()
    snapshot = client.snapshot(client.current_timestamp(), pessimistic=True)
    found = dict(snapshot.scan(b"pessimistic-", b"pessimistic.", 100))
    expected = {k(0): b"mine", k(6): b"mine"}
    assert found == {**{k(number): value(number) for number in range(2, 5)}, **expected}, found


def check_pessimistic_txn_excludes_others():
    client, k = txn_client(b"kept-")
    commit(client, {k(1): value(1)})
    holder = client.begin(pessimistic=True)
    holder.lock_keys([k(1)])
    late = client.begin(pessimistic=False)
    late.put(k(1), b"theirs")
    holder.put(k(1), b"mine")
    holder.commit()
    error = refused(late.commit)
    assert "conflict" in error.lower(), error
    # A rollback releases the locks at once.
    holder = client.begin(pessimistic=True)
    assert holder.get_for_update(k(1)) == b"mine"
    holder.rollback()
    commit(client, {k(1): b"theirs"})
    assert now(client).get(k(1)) == b"theirs"


def check_pessimistic_counter():
    clients, increments = 10, 5

    async def increment(client):
        committed = 0
        while committed < increments:
            txn = await client.begin(pessimistic=True)
            try:
                old = int(await txn.get_for_update(b"locked-counter") or b"0")
            except Exception as error:
                # After waiting for the lock, the request fails because of the newer value.
                assert "conflict" in str(error).lower(), error
                await txn.rollback()
                continue
            await txn.put(b"locked-counter", b"%d" % (old + 1))
            await txn.commit()
            committed += 1

    async def count():
        client = await AsyncTransactionClient.connect(ADDRESSES)
        await asyncio.gather(*(increment(client) for _ in range(clients)))
        snapshot = client.snapshot(await client.current_timestamp(), pessimistic=False)
        return await snapshot.get(b"locked-counter")

    total = asyncio.get_event_loop().run_until_complete(count())
    assert int(total) == clients * increments, total


def check_gc():
    """The wheel exposes GC only in its inner classes. Stores remove old versions seconds later."""
    client, k = txn_client(b"old-")
    commit(client, {k(1): value(1)})
    commit(client, {k(1): value(2)})
    safe_point = client.current_timestamp()

    async def gc():
        return await client.inner.inner.gc(safe_point)

    assert asyncio.get_event_loop().run_until_complete(gc()) is True
    assert now(client).get(k(1)) == value(2)


# Overwrites the same keys, one transaction per iteration, until it is killed.
WRITER = """
import os, sys
from tikv_client import TransactionClient
prefix = sys.argv[1].encode()
client = TransactionClient.connect(os.environ["PD_ADDRS"].split(","))
for iteration in range(1_000_000):
    txn = client.begin(pessimistic=False)
    for number in range(1000):
        txn.put(prefix + b"%06d" % number, b"%d-" % iteration + b"x" * 100)
    print(iteration, flush=True)
    txn.commit()
"""


# 4B-crash-primary
def check_txn_writers_are_killed():
    """This client resolves the expired locks of killed writers with KvCleanup."""
    client, _ = txn_client(b"")
    for victim in range(5):
        prefix = b"victim-%d-" % victim
        writer = subprocess.Popen(
            [sys.executable, "-B", "-W", "ignore", "-c", WRITER, prefix.decode()],
            stdout=subprocess.PIPE,
        )
        # Kill it during the commit of the second iteration, each time a little later.
        assert [int(writer.stdout.readline()) for _ in range(2)] == [0, 1]
        time.sleep(victim * 0.008)
        writer.kill()
        writer.wait()

        found = list(retry_on_locks(lambda: now(client).scan(prefix, prefix + b"\xff", 1000)))
        assert len(found) == 1000, len(found)
        iterations = {v.split(b"-")[0] for _, v in found}
        assert len(iterations) == 1, iterations


def retry_on_locks(read):
    """Retries a read, because the client waits for only half the TTL of an abandoned lock."""
    deadline = time.monotonic() + 20
    while True:
        try:
            return read()
        except Exception as error:
            if "lock" not in str(error).lower() or time.monotonic() > deadline:
                raise


UNCALLED = set()


def watch():
    """Records which public methods are called from here on."""
    for scope in [tikv_client, tikv_client.asynchronous]:
        for _, kind in inspect.getmembers(scope, inspect.isclass):
            for name, method in inspect.getmembers(kind, inspect.isfunction):
                if not name.startswith("_"):
                    full_name = f"{kind.__module__}.{kind.__name__}.{name}"
                    setattr(kind, name, watched(full_name, method))


def watched(name, method):
    UNCALLED.add(name)

    def call(*arguments, **named):
        UNCALLED.discard(name)
        return method(*arguments, **named)

    return call


def check_all_methods_were_called():
    assert not UNCALLED, sorted(UNCALLED)


def main():
    # The wheel gets the event loop in a way that newer interpreters deprecate.
    warnings.simplefilter("ignore", DeprecationWarning)
    asyncio.set_event_loop(asyncio.new_event_loop())
    watch()
    passed = failed = 0
    for name, check in list(globals().items()):
        if not name.startswith("check_"):
            continue
        try:
            check()
            passed += 1
            print("ok", name, flush=True)
        except BaseException:
            failed += 1
            print("FAILED", name, flush=True)
            traceback.print_exc()
    print(f"python: {passed} passed, {failed} failed", flush=True)
    sys.stderr.flush()
    os._exit(0 if failed == 0 else 1)


main()
