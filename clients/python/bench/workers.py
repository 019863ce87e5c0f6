"""Measures the recipe of a work queue, for `cargo xtask figures`.

Arguments: an address, rounds, and the seconds of each. Prints a line for each round: its name, and
the jobs per second of 64 workers and of one. Workers are threads, and empty the queue.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from kiva_client import Client, Transaction
from work_queue import claim, enqueue, finish

JOB_SECONDS = 0.01

address, rounds, seconds = sys.argv[1:]
client = Client(address)


def work(_: int) -> int:
    done = 0
    while job := client.run(claim):
        time.sleep(JOB_SECONDS)
        done += client.run(partial(finish, lease=job.key))
    return done


def rate(workers: int, jobs: int) -> float:
    def fill(txn: Transaction) -> None:
        for _ in range(jobs):
            enqueue(txn, bytes(256))

    client.run(fill)
    began = time.monotonic()
    with ThreadPoolExecutor(workers) as threads:
        done = sum(threads.map(work, range(workers)))
    assert done == jobs, f"{done} of {jobs} jobs were finished"
    return jobs / (time.monotonic() - began)


jobs_of_one = int(float(seconds) / JOB_SECONDS)
for _ in range(int(rounds)):
    rates = rate(64, 10 * jobs_of_one), rate(1, jobs_of_one)
    print("jobs of 10 ms per second: 64 workers; one", *rates, sep="\t", flush=True)
