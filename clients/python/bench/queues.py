"""Cost of a queue's head after many jobs, beside that of a new queue.

Usage: queues.py ADDRESS FIGURE, on a new cluster. Each line has a name and two times in µs.
"""

import sys
import time
from collections.abc import Callable
from functools import partial
from statistics import median

import work_queue
from kiva_client import Client, Subspace, Transaction

BACKLOG = 200_000
RANDOM_JOBS = 60_000
# Jobs that arrive together, and so lie scattered among the earlier ones.
BURST = 1_000
# Jobs that a worker takes in one transaction.
BATCH = 25
# Timings from which a figure is taken.
SAMPLES = 400
POLL_SECONDS = 10


def timed(call: Callable[[], object]) -> float:
    began = time.perf_counter()
    call()
    return (time.perf_counter() - began) * 1e6


def head_after_backlog(client: Client) -> None:
    """A worker scans and deletes the first jobs. A queue that nobody has touched takes turns."""
    worked, untouched = Subspace(("worked",)), Subspace(("untouched",))

    def fill(txn: Transaction, first: int) -> None:
        for job in range(first, first + 1_000):
            txn.put(worked[job], b"job")
            txn.put(untouched[job], b"job")

    def scan_head(txn: Transaction, queue: Subspace) -> float:
        began = time.perf_counter()
        jobs = list(txn.scan(queue.start, queue.end, limit=BATCH))
        elapsed = (time.perf_counter() - began) * 1e6
        if len(jobs) != BATCH:
            sys.exit(f"the head has {len(jobs)} jobs")
        for key, _ in jobs if queue is worked else ():
            txn.delete(key)
        return elapsed

    def time_head(queue: Subspace) -> float:
        return client.run(partial(scan_head, queue=queue))

    for first in range(0, BACKLOG + BATCH * SAMPLES, 1_000):
        client.run(partial(fill, first=first))
    for _ in range(BACKLOG // BATCH):
        time_head(worked)
    pairs = [(time_head(worked), time_head(untouched)) for _ in range(SAMPLES)]
    late, first_scans = zip(*pairs, strict=True)
    print(f"head of a queue after {BACKLOG:,} jobs\t{median(late)}\t{median(first_scans)}")
    print(f"↳ its quickest scan\t{min(late)}\t{min(first_scans)}")


def poll_after_random_jobs(client: Client) -> None:
    """The recipe's queue runs empty many times, and is then polled in turn with a new one."""

    def enqueue(txn: Transaction) -> None:
        for _ in range(BATCH):
            work_queue.enqueue(txn, bytes(256))

    def work(txn: Transaction) -> None:
        for _ in range(BATCH):
            claimed = work_queue.claim(txn)
            if claimed is None or not work_queue.finish(txn, claimed.key):
                sys.exit("a job is lost")

    for step in (enqueue, work) * (RANDOM_JOBS // BURST):
        for _ in range(BURST // BATCH):
            client.run(step)

    def poll(queue: Subspace) -> float:
        work_queue.ready = queue
        return timed(lambda: client.run(work_queue.claim))

    emptied, new = work_queue.ready, Subspace(("new", "ready"))
    end = time.monotonic() + POLL_SECONDS
    while time.monotonic() < end:
        poll(emptied)
        time.sleep(0.1)
    polls, new_polls = zip(*[(poll(emptied), poll(new)) for _ in range(SAMPLES)], strict=True)
    name = f"poll of an emptied queue with {RANDOM_JOBS:,} random ids"
    print(f"{name}\t{median(polls)}\t{median(new_polls)}")


if __name__ == "__main__":
    with Client(sys.argv[1]) as connected:
        {"head": head_after_backlog, "poll": poll_after_random_jobs}[sys.argv[2]](connected)
