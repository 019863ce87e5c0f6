"""Measures TiDB on one store of Kiva beside the same TiDB on its built-in store.

    python3 speed.py kiva tidb-server

Needs `sysbench` and Linux. The data is in the temporary directory: with TMPDIR=/dev/shm neither
store waits for a disk. The two take turns. The one that waits is not paused, because it would
lose its leases and begin its turn without them.
"""

import argparse
import collections
import os
import pathlib
import re
import statistics
import subprocess
import time

from cluster import HOST, argument_parser, running_cluster
from single import OnBuiltIn, OnKiva

WORKLOADS = {
    "point selects": ["oltp_point_select"],
    "range selects": ["oltp_read_only", "--point-selects=0"],
    "read-write": ["oltp_read_write"],
    "write-only": ["oltp_write_only"],
}
WIDE_TABLE = """create table wide (id bigint primary key, a int, b int, c bigint, d decimal(12, 2),
    e double, f datetime, g varchar(32), h char(8), i varchar(64))"""
WIDE_ROWS = """insert into wide select n, n % 100, n * 7919 % 1000003, n * 31, n % 9973 / 100, n / 7e0,
    '2026-01-01' + interval n second, concat('name-', n), left(md5(n), 8), md5(n)
    from (with recursive t (n) as (select {first} union all select n + 1 from t where n < {last})
    select n from t) numbers"""
ROWS_PER_INSERT = 1000
SCAN = "select count(*), sum(c) from wide where a < 50"


def sql(cluster, statements):
    return subprocess.run(cluster.mysql("test"), input=statements, text=True, check=True,
                          stdout=subprocess.PIPE).stdout


def sysbench(cluster, arguments, workload, command):
    return subprocess.run([
        "sysbench", *workload, f"--mysql-host={HOST}", f"--mysql-port={cluster.port}",
        "--mysql-user=root", "--mysql-db=test", "--tables=4", "--table-size=50000",
        "--rand-type=uniform", f"--threads={arguments.threads}", f"--time={arguments.seconds}",
        command], text=True, check=True, stdout=subprocess.PIPE).stdout


def transactions_per_second(cluster, arguments, workload):
    report = sysbench(cluster, arguments, workload, "run")
    return float(re.search(r"transactions: +\d+ +\(([\d.]+)", report)[1])


def load(cluster, arguments):
    # Statistics in the background would meet some measurements and not others.
    sql(cluster, f"set global tidb_enable_auto_analyze = off; {WIDE_TABLE}")
    sysbench(cluster, arguments, ["oltp_read_write"], "prepare")
    sql(cluster, ";".join(WIDE_ROWS.format(first=first, last=first + ROWS_PER_INSERT - 1)
                          for first in range(0, arguments.rows, ROWS_PER_INSERT)))


def rows_per_second(cluster, arguments, statement, cleanup="do 0"):
    started = time.monotonic()
    sql(cluster, statement)
    seconds = time.monotonic() - started
    sql(cluster, cleanup)
    return arguments.rows / seconds


def cpu_seconds(process):
    fields = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def scan_microseconds(cluster, arguments, scans=5):
    """Returns Kiva's processor time for a row, in all its threads."""
    before = cpu_seconds(cluster.processes["kiva"])
    sql(cluster, f"{SCAN};" * scans)
    return (cpu_seconds(cluster.processes["kiva"]) - before) / scans / arguments.rows * 1e6


def compare(name, arguments, kiva, built_in, measure):
    rounds, used = [], collections.Counter()
    for _ in range(arguments.rounds):
        used.subtract({name: cpu_seconds(it) for name, it in kiva.processes.items()})
        ours = measure(kiva)
        used.update({name: cpu_seconds(it) for name, it in kiva.processes.items()})
        rounds.append((ours, measure(built_in)))
    ours, theirs = (statistics.median(column) for column in zip(*rounds))
    ratios = sorted(one / other for one, other in rounds)
    print(f"{name:22} {ours:10.0f} {theirs:10.0f} {statistics.median(ratios):6.2f}",
          f"  {ratios[0]:.2f} to {ratios[-1]:.2f} {used['kiva'] / used.total():14.0%}", flush=True)


def main():
    parser = argument_parser(__doc__)
    for name, default in [("rows", 1_000_000), ("threads", 16), ("seconds", 5), ("rounds", 3)]:
        parser.add_argument(f"--{name}", type=int, default=default, help=f"default: {default}")
    parser.add_argument("--sql-config", type=os.path.abspath, help="configuration file of TiDB")
    arguments = parser.parse_args()
    beside = argparse.Namespace(**{**vars(arguments), "port": arguments.port + 8})
    options = ["--config", arguments.sql_config] if arguments.sql_config else []
    with (running_cluster(arguments, kind=OnKiva, sql_options=options) as kiva,
          running_cluster(beside, kind=OnBuiltIn, sql_options=options) as built_in):
        for cluster in (kiva, built_in):
            load(cluster, arguments)
        assert sql(kiva, SCAN) == sql(built_in, SCAN), "the stores have different sums"
        print(f"{'per second, median':22} {'Kiva':>10} {'built-in':>10} {'ratio':>6}",
              f"{'CPU in Kiva':>29}")
        for name, workload in WORKLOADS.items():
            compare(name, arguments, kiva, built_in,
                    lambda it: transactions_per_second(it, arguments, workload))
        compare("rows of count and sum", arguments, kiva, built_in,
                lambda it: rows_per_second(it, arguments, SCAN))
        times = [scan_microseconds(kiva, arguments) for _ in range(arguments.rounds)]
        compare("rows of ADD INDEX", arguments, kiva, built_in, lambda it: rows_per_second(
            it, arguments, "alter table wide add index b (b)", "alter table wide drop index b"))
        print(f"count and sum: {statistics.median(times):.2f} µs of Kiva's processor time a row")


if __name__ == "__main__":
    main()
