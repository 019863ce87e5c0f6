"""A bank whose books are right even if a server is killed. Threads and tasks transfer money.

Usage: python bank.py ADDRESSES [SECONDS]; Ctrl-C or SIGTERM ends it earlier.
"""

import asyncio
import random
import signal
import sys
import threading
from functools import partial

from kiva_client import AsyncClient, AsyncTransaction, Client, Transaction

BANK = "bank/python/"
ACCOUNTS = [f"{BANK}account/{number}" for number in range(10)]
COUNTER = f"{BANK}transfers"
BALANCE = 100
TELLERS = 3

closing = threading.Event()


def open_bank(txn: Transaction) -> None:
    for account in ACCOUNTS:
        txn.put(account, BALANCE)
    txn.delete(COUNTER)


def transfer(payer: str, payee: str, txn: Transaction) -> None:
    balance = txn.get_int(payer)
    amount = random.randint(0, balance)
    txn.put(payer, balance - amount)
    txn.put(payee, txn.get_int(payee) + amount)
    # All transfers write this key, but additions do not conflict.
    txn.add(COUNTER, 1)


async def transfer_async(payer: str, payee: str, txn: AsyncTransaction) -> None:
    balance, other = await asyncio.gather(txn.get_int(payer), txn.get_int(payee))
    amount = random.randint(0, balance)
    txn.put(payer, balance - amount)
    txn.put(payee, other + amount)
    txn.add(COUNTER, 1)


def teller(client: Client) -> int:
    acknowledged = 0
    while not closing.is_set():
        # Chosen outside the body, because a retry has its turn on the keys of the last attempt.
        payer, payee = random.sample(ACCOUNTS, 2)
        client.run(partial(transfer, payer, payee))
        acknowledged += 1
    return acknowledged


async def teller_async(client: AsyncClient) -> int:
    acknowledged = 0
    while not closing.is_set():
        payer, payee = random.sample(ACCOUNTS, 2)
        await client.run(partial(transfer_async, payer, payee), isolation="serializable")
        acknowledged += 1
    return acknowledged


async def work(client: Client, addresses: str, seconds: float) -> int:
    loop = asyncio.get_running_loop()
    loop.call_later(seconds, closing.set)
    loop.add_signal_handler(signal.SIGINT, closing.set)
    loop.add_signal_handler(signal.SIGTERM, closing.set)
    async with AsyncClient(addresses) as async_client:
        threads = [asyncio.to_thread(teller, client) for _ in range(TELLERS)]
        tasks = [teller_async(async_client) for _ in range(TELLERS)]
        try:
            return sum(await asyncio.gather(*threads, *tasks))
        finally:
            closing.set()


def main(addresses: str, seconds: str = "10") -> None:
    with Client(addresses) as client:
        client.run(open_bank)
        acknowledged = asyncio.run(work(client, addresses, float(seconds)))
        books = client.snapshot()
        total = sum(int(value) for _, value in books.scan(prefix=f"{BANK}account/"))
        counted = books.get_int(COUNTER)
    print(f"total {total}, {acknowledged} transfers acknowledged, {counted} counted")
    if total != BALANCE * len(ACCOUNTS) or counted != acknowledged:
        sys.exit("the books are wrong")


main(*sys.argv[1:])
