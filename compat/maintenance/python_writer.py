"""Writer with a Python client. Its lines are those of go/writer.

Usage: python_writer.py kiva|tikv ADDRESS,…
"""

import importlib
import sys
import time
from collections.abc import Callable

from kiva_client import Client, Transaction

PAUSE_SECONDS = 0.02
LIFETIME_SECONDS = 1200


def write_two_regions(txn: Transaction) -> None:
    txn.put("a/python", "value")
    txn.put("z/python", "value")


def connect(kind: str, addresses: list[str]) -> Callable[[], object]:
    if kind == "kiva":
        client = Client(addresses, timeout=60)
        return lambda: client.run(write_two_regions)
    # The wheel has no types.
    raw = importlib.import_module("tikv_client").RawClient.connect(addresses)
    return lambda: raw.put(b"b/wheel", b"value")


def main() -> None:
    write = connect(sys.argv[1], sys.argv[2].split(","))
    end = time.monotonic() + LIFETIME_SECONDS
    while (start := time.monotonic()) < end:
        failure = ""
        try:
            write()
        except Exception as error:  # noqa: BLE001 (the wheel raises no other class)
            failure = repr(error)
        now = time.monotonic()
        print(round(now * 1000), round((now - start) * 1000), failure, flush=True)
        time.sleep(PAUSE_SECONDS)


main()
