"""Measures this process's CPU time for a call of Kiva and of PostgreSQL, for `cargo xtask figures`.

Arguments: Kiva's address, PostgreSQL's port, rounds, and the seconds of each. Prints a line for
each call and round: its name, and the microseconds with Kiva and with PostgreSQL.
"""

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable

import psycopg
from kiva_client import AsyncClient, Client

KEYS = [f"{number:016}" for number in range(1000)]
VALUE = os.urandom(256)
SELECT = "SELECT v FROM kv WHERE k = %s"
UPSERT = "INSERT INTO kv VALUES (%s, %s) ON CONFLICT (k) DO UPDATE SET v = excluded.v"

address, port, rounds, seconds = sys.argv[1:]
target = f"host=127.0.0.1 port={port} user=postgres"


def cpu_us(over_all_keys: Callable[[], object]) -> float:
    end = time.monotonic() + float(seconds)
    before = time.process_time()
    count = 0
    while time.monotonic() < end:
        over_all_keys()
        count += len(KEYS)
    return 1e6 * (time.process_time() - before) / count


def compare(name: str, *systems: Callable[[], object]) -> None:
    for _ in range(int(rounds)):
        print(f"µs of CPU for a {name}; psycopg", *map(cpu_us, systems), sep="\t", flush=True)


def blocking() -> None:
    with Client(address) as kiva, psycopg.connect(target, autocommit=True) as postgres:

        def each(call: Callable[[str], object]) -> Callable[[], object]:
            return lambda: sum(1 for _ in map(call, KEYS))

        upsert = each(lambda key: postgres.execute(UPSERT, [key, VALUE]))
        compare("put: Python", each(lambda key: kiva.put(key, VALUE)), upsert)
        select = each(lambda key: postgres.execute(SELECT, [key]).fetchone())
        compare("get: Python", each(kiva.get), select)


def asynchronous(runner: asyncio.Runner) -> None:
    kiva = AsyncClient(address)
    postgres = runner.run(psycopg.AsyncConnection.connect(target, autocommit=True))

    def each(call: Callable[[str], Awaitable[object]]) -> Callable[[], object]:
        async def over_all_keys() -> None:
            for key in KEYS:
                await call(key)

        return lambda: runner.run(over_all_keys())

    async def select(key: str) -> object:
        return await (await postgres.execute(SELECT, [key])).fetchone()

    upsert = each(lambda key: postgres.execute(UPSERT, [key, VALUE]))
    compare("put: asyncio", each(lambda key: kiva.put(key, VALUE)), upsert)
    compare("get: asyncio", each(kiva.get), each(select))
    runner.run(kiva.close())
    runner.run(postgres.close())


blocking()
with asyncio.Runner() as event_loop:
    asynchronous(event_loop)
