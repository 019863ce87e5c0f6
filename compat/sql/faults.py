"""Runs sysbench and TPC-C on TiDB with three stores of Kiva, and kills a store every ten seconds.

Fails if a load reports an error or has no successful transaction, if a store exits by itself, or
if the data is inconsistent afterwards. Needs `mysql` and `sysbench`.
"""

import itertools
import re
import subprocess
import sys
import time

from cluster import HOST, STORES, argument_parser, program, running_cluster

# A store is down for the first half of each interval.
KILL_INTERVAL_SECONDS = 10
# Longest time that a load may need to end.
GRACE_SECONDS = 300
# Small regions, so that every store has leaders and transactions span regions.
STORE_CONFIG = "region-max-keys = 30000\nregion-piece-keys = 20000\n"
SYSBENCH_TABLES = 2
DEADLOCK = 1213


def require(condition, failure):
    if not condition:
        sys.exit(f"FAILED: {failure}")


def output_of(command):
    result = subprocess.run(command, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    require(result.returncode == 0, f"{' '.join(command)}\n{result.stdout}")
    return result.stdout


def query(cluster, sql):
    return output_of(cluster.mysql("-e", sql)).split()


def output_under_faults(cluster, command, seconds):
    """Runs a load of this duration while the stores are killed in turn."""
    path, kills = cluster.directory / "load.log", 0
    deadline = time.monotonic() + seconds + GRACE_SECONDS
    with open(path, "w") as log:
        load = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        for store in itertools.cycle(STORES):
            time.sleep(KILL_INTERVAL_SECONDS / 2)
            cluster.check_processes()
            if load.poll() is not None:
                break
            require(time.monotonic() < deadline, "the load does not end")
            cluster.kill_store(store)
            kills += 1
            time.sleep(KILL_INTERVAL_SECONDS / 2)
            cluster.start_store(store)
    finally:
        load.kill()
        print(output := path.read_text(), f"{kills} stores killed", sep="", flush=True)
    require(load.wait() == 0, f"the load has exited with status {load.returncode}")
    return output


def check_indexes(cluster, database):
    for table in query(cluster, f"SHOW TABLES FROM {database}"):
        query(cluster, f"ADMIN CHECK TABLE {database}.{table}")


def sysbench(cluster, arguments):
    query(cluster, "CREATE DATABASE sbtest")
    # Its transactions lock rows in random order, so deadlocks occur without any fault.
    command = ["sysbench", "oltp_read_write", f"--mysql-host={HOST}",
               f"--mysql-port={cluster.port}", "--mysql-user=root", "--auto-inc=off",
               f"--mysql-ignore-errors={DEADLOCK}", f"--threads={arguments.threads}",
               f"--tables={SYSBENCH_TABLES}", f"--table-size={arguments.rows}"]
    output_of([*command, "prepare"])
    cluster.wait_for_regions(1)
    run = [*command, f"--time={arguments.seconds}", "--report-interval=5", "run"]
    output = output_under_faults(cluster, run, arguments.seconds)
    require(re.search(r"transactions: +[1-9]", output), "no transaction has succeeded")
    # A transaction deletes a row and inserts it again, so every id must be left.
    count, total = arguments.rows, arguments.rows * (arguments.rows + 1) // 2
    for table in range(1, SYSBENCH_TABLES + 1):
        found = query(cluster, f"SELECT COUNT(*), SUM(id) FROM sbtest.sbtest{table}")
        require(found == [str(count), str(total)], f"sbtest{table} has count and sum {found}")
    check_indexes(cluster, "sbtest")


def tpcc(cluster, arguments):
    def check(output):
        # The exit status of go-tpc is zero after errors. It also reports the statements that it has
        # cancelled itself at the end of its time.
        cancelled = r"stopped due to timeout: [^\[]*? failed "
        require("failed" not in re.sub(cancelled, "", output), f"go-tpc reports an error\n{output}")

    command = [arguments.go_tpc, "tpcc", "--host", HOST, "--port", str(cluster.port),
               "--db", "tpcc", "--warehouses", str(arguments.warehouses),
               "--threads", str(arguments.threads)]
    check(output_of([*command, "prepare", "--no-check"]))
    cluster.wait_for_regions(1)
    run = [*command, "run", "--time", f"{arguments.seconds}s"]
    check(output := output_under_faults(cluster, run, arguments.seconds))
    require(re.search(r"Summary\] NEW_ORDER - .*Count: [1-9]", output), "no order has succeeded")
    check(output := output_of([*command, "check"]))
    print(output, end="")
    check_indexes(cluster, "tpcc")


def main():
    loads = {"sysbench": sysbench, "tpcc": tpcc}
    parser = argument_parser(__doc__)
    parser.add_argument("go_tpc", type=program, help="binary of github.com/pingcap/go-tpc")
    parser.add_argument("--only", choices=loads, help="run one of the loads")
    parser.add_argument("--seconds", type=int, default=120, help="duration of each load")
    parser.add_argument("--threads", type=int, default=8, help="clients of each load")
    parser.add_argument("--rows", type=int, default=50_000, help="rows of each table of sysbench")
    parser.add_argument("--warehouses", type=int, default=1, help="size of TPC-C")
    arguments = parser.parse_args()
    with running_cluster(arguments, STORE_CONFIG) as cluster:
        for name in [arguments.only] if arguments.only else loads:
            print(f"{name}: loading the tables", flush=True)
            loads[name](cluster, arguments)
            print(f"{name}: passed", flush=True)


if __name__ == "__main__":
    main()
