"""Maintenance by the manual, under load. Prints figures beside their targets.

Usage: scenarios.py GO_WRITER ETCD SCENARIO, in new network and mount namespaces. The exit status
depends only on counts, because pauses depend on the machine.
"""

import base64
import json
import os
import random
import shutil
import signal
import string
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import chain, count, pairwise, product
from pathlib import Path

from zones import (
    HOSTS,
    KIVA,
    MEMBERS,
    ZONES,
    Calls,
    Zones,
    ctl,
    cut,
    fetch,
    is_ready,
    shell,
    slow_down,
    store_of,
    try_ctl,
)

GO_WRITER, ETCD, SCENARIO = sys.argv[1:]
PYTHON_WRITER = [sys.executable, "-B", str(Path(__file__).with_name("python_writer.py"))]
WRITERS = {
    "go-raw": [GO_WRITER, "raw"],
    "go-txn": [GO_WRITER, "txn"],
    "python-kiva": [*PYTHON_WRITER, "kiva"],
    "python-tikv": [*PYTHON_WRITER, "tikv"],
}
GO_WORKERS = 4
ELECTION_TIMEOUT_MS = 500
# A longer call counts as a time without writes.
PAUSE_MS_MIN = 250
# By then client-go dials a store only every three seconds.
LONG_DOWNTIME_SECONDS = 11
HEARTBEAT_SECONDS = 10


def show(subject: str, figure: object, target: object) -> None:
    print(f"  {subject:50} {figure!s:>12}   target {target}", flush=True)


def show_calls(name: str, calls: Calls) -> int:
    """Prints the figures of a writer, and returns its failed calls."""
    show(f"{name}: failed calls", f"{len(calls.failures)}/{len(calls.durations_ms)}", 0)
    pause_ms = max(later - earlier for earlier, later in pairwise(sorted(calls.writes_ms)))
    show(f"{name}: longest pause of writes, ms", pause_ms, ELECTION_TIMEOUT_MS)
    show(f"{name}: longest call, ms", max(calls.durations_ms), "-")
    for failure in sorted(set(calls.failures)):
        print("   ", failure)
    return len(calls.failures)


def leads_all(host: int) -> bool:
    return bool(store_of(host)["leaders"] == len(ctl("region", "list")))


def groups_led_by(member: int) -> int:
    return fetch(f"127.0.0.{member}:2379/metrics").count("_is_leader 1\n")


def try_drain(kind: str, host: int) -> subprocess.CompletedProcess[str]:
    return try_ctl(kind, "drain", f"127.0.0.{host}:20160" if kind == "store" else host)


def stop_by_the_manual(zones: Zones, kind: str, host: int) -> None:
    zones.wait_for("a permit", lambda: try_drain(kind, host).returncode == 0)
    zones.stop(f"{kind}-{host}")


def start_writers(zones: Zones) -> dict[str, int]:
    """Starts all clients, and returns the numbers of their calls so far."""
    for name, command in WRITERS.items():
        zones.start(name, *command, MEMBERS)
    bench = "bench --json --workload txn-commit --clients 2 --rate 50 --seconds 1200 --timeout 60"
    zones.start("kiva", KIVA, *bench.split(), "--warmup=0", "--schedulers", MEMBERS)
    return {name: len(zones.calls(name).durations_ms) for name in WRITERS}


def failed_calls(zones: Zones, first: dict[str, int]) -> int:
    """Prints the figures of all clients since `start_writers`."""
    zones.stop("kiva")
    summary = json.loads([line for line in zones.lines("kiva") if line.startswith("{")][-1])
    failed: int = summary["errors"]
    show("kiva: failed calls", f"{failed}/{summary['operations']}", 0)
    show("kiva: longest call, ms", round(summary["max_us"] / 1000), ELECTION_TIMEOUT_MS)
    for name in WRITERS:
        failed += show_calls(name, zones.calls(name, first[name]))
    return failed


def start_again(zones: Zones, kind: str, host: int) -> None:
    zones.start(f"{kind}-{host}")
    port = 20180 if kind == "store" else 2379
    zones.wait_for("readiness", partial(is_ready, f"127.0.0.{host}:{port}"))


def rolling_restart(zones: Zones) -> bool:
    """Zone c is behind a slow link, and its store misses 24 MiB."""
    zones.start_cluster("bcdz")
    slow_down(3)
    stop_by_the_manual(zones, "store", 3)
    zones.fill("abcd", 24)
    first = start_writers(zones)
    start_again(zones, "store", 3)
    for kind, host in product(["store", "member"], HOSTS):
        stop_by_the_manual(zones, kind, host)
        start_again(zones, kind, host)
    return failed_calls(zones, first) == 0


def two_operators(zones: Zones) -> bool:
    """An operator for each zone restarts it as a whole, then by node, all at the same time."""
    zones.start_cluster("bcdz")
    first = start_writers(zones)

    def restart_zone(host: int) -> None:
        zones.wait_for("permits", lambda: ctl("zone", "drain", ZONES[host]))
        for kind in ["store", "member"]:
            zones.stop(f"{kind}-{host}")
        for kind in ["member", "store"]:
            start_again(zones, kind, host)

    def restart_nodes(host: int) -> None:
        for kind in ["store", "member"]:
            stop_by_the_manual(zones, kind, host)
            start_again(zones, kind, host)

    for restart in [restart_zone, restart_nodes]:
        with ThreadPoolExecutor() as operators:
            list(operators.map(restart, HOSTS))
    return failed_calls(zones, first) == 0


def repair(zones: Zones) -> bool:
    """A store returns from an older copy, behind a slow link, while another is to restart."""
    zones.start_cluster("bcdz")
    stop_by_the_manual(zones, "store", 3)
    shutil.copytree(zones.directory / "store-3", zones.directory / "older")
    start_again(zones, "store", 3)
    zones.fill("abcd", 12)
    first = start_writers(zones)
    # The scheduler learns of the longer log with the next heartbeat.
    time.sleep(HEARTBEAT_SECONDS + 1)
    stop_by_the_manual(zones, "store", 3)
    ctl("store", "drain", "127.0.0.3:20160", "--cancel")
    shutil.rmtree(zones.directory / "store-3")
    (zones.directory / "older").rename(zones.directory / "store-3")
    slow_down(3)
    zones.start("store-3")
    stop_by_the_manual(zones, "store", 1)
    # Long enough for calls to fail, if the regions had no majority.
    time.sleep(LONG_DOWNTIME_SECONDS)
    start_again(zones, "store", 1)
    was_repaired = any(it["kind"] == "log_changed" for it in ctl("events", "--limit=1000"))
    show("the copy was recognised", was_repaired, True)
    return failed_calls(zones, first) == 0 and was_repaired


def cut_followers(zones: Zones) -> bool:
    """Zone a leads, and a firewall closes the idle paths between the others."""
    zones.start_cluster("bcdz")
    ctl("config", "set", "leader-zones", "a")
    zones.wait_for("the leaders", lambda: leads_all(1) and groups_led_by(1) == 2)
    first = start_writers(zones)
    cut(2, 3)

    def broken_links() -> int:
        status = json.loads(try_ctl("status").stdout)
        return sum(it["name"] == "link_broken" for it in status["messages"])

    zones.wait_for("both warnings", lambda: broken_links() == 2)
    refusals = sum("the link between" in try_drain(it, 1).stderr for it in ["store", "member"])
    show("refused stops in zone a", refusals, 2)
    shell("nft flush ruleset")
    for kind in ["store", "member"]:
        stop_by_the_manual(zones, kind, 1)
        start_again(zones, kind, 1)
    return failed_calls(zones, first) == 0 and refusals == 2


def undrained_restarts(zones: Zones) -> bool:
    """SIGTERM alone, to stores that also serve the commits of two regions."""
    zones.start_cluster("bcdz")
    zones.start("go-txn", *WRITERS["go-txn"], MEMBERS)
    zones.start("python-kiva", *WRITERS["python-kiva"], MEMBERS.replace(":2379", ":20160"))
    for downtime, host in product([LONG_DOWNTIME_SECONDS, 0], HOSTS):
        zones.wait_for("the check", lambda: ctl("upgrade", "check"))
        zones.stop(f"store-{host}")
        time.sleep(downtime)
        zones.start(f"store-{host}")
        zones.wait_for("readiness", partial(is_ready, f"127.0.0.{host}:20180"))
    return sum(show_calls(name, zones.calls(name)) for name in ["go-txn", "python-kiva"]) == 0


def scheduler_restarts(zones: Zones) -> bool:
    """The scheduler's leader stops twelve times, while transactions hold locks."""
    zones.start_cluster("bcdz")
    zones.start("go-txn", *WRITERS["go-txn"], MEMBERS)
    first = len(zones.calls("go-txn").durations_ms)
    for _ in range(12):
        zones.wait_for("the check", lambda: ctl("upgrade", "check"))
        host = next(it["name"] for it in ctl("status")[0]["members"] if it["state"] == "leader")
        zones.stop(f"member-{host}")
        zones.start(f"member-{host}")
        zones.wait_for("readiness", partial(is_ready, f"127.0.0.{host}:2379"))
    return show_calls("go-txn", zones.calls("go-txn", first)) == 0


def flapping_zone(zones: Zones) -> bool:
    """The preferred zone freezes six times, for three of every ten seconds."""
    zones.start_cluster("")
    ctl("config", "set", "leader-zones", "a")
    zones.start("writer", GO_WRITER, "raw", MEMBERS)
    zones.wait_for("its leaders", partial(leads_all, 1))
    with_leaders = 0
    for _ in range(6):
        with_leaders += store_of(1)["leaders"] > 0 or groups_led_by(1) > 0
        for change, seconds in [(signal.SIGSTOP, 3), (signal.SIGCONT, 7)]:
            for name in ["store-1", "member-1"]:
                zones.processes[name].send_signal(change)
            time.sleep(seconds)
    show("failures that hit a leader", f"{with_leaders}/6", "<6")
    return with_leaders < 6


def etcd_restarts(zones: Zones) -> bool:
    """Three rolling restarts of etcd, and the same of `kiva etcd`."""
    slow_down(3)
    initial = ",".join(f"{host}=http://127.0.0.{host}:2380" for host in HOSTS)
    failed = {}
    for name, server in [("etcd", [ETCD]), ("kiva", [KIVA, "etcd"])]:
        for host in HOSTS:
            url = f"http://127.0.0.{host}"
            flags = (
                f"--name {host} --data-dir {name}-{host} --initial-cluster {initial} "
                f"--listen-client-urls {url}:2379 --advertise-client-urls {url}:2379 "
                f"--listen-peer-urls {url}:2380 --initial-advertise-peer-urls {url}:2380"
            )
            zones.start(f"{name}-{host}", *server, *flags.split())
        zones.wait_for("readiness", lambda: all(map(is_ready, MEMBERS.split(","))))
        zones.start(name, GO_WRITER, "etcd", MEMBERS)
        for host in HOSTS * 3:
            # The client dials a member again after about a second.
            time.sleep(2)
            zones.stop(f"{name}-{host}")
            zones.start(f"{name}-{host}")
            zones.wait_for("readiness", partial(is_ready, f"127.0.0.{host}:2379"))
        calls = zones.calls(name)
        failed[name] = len(calls.failures)
        show(f"{name}: failed calls", f"{failed[name]}/{len(calls.durations_ms)}", failed["etcd"])
        show(f"{name}: longest call, ms", max(calls.durations_ms), "-")
        for process in list(zones.processes):
            zones.kill(process)
    return failed["kiva"] <= failed["etcd"]


def preferred_store(zones: Zones) -> bool:
    """The store of the preferred zone comes back 24 MiB behind, and gets all leaders in the end."""
    zones.start_cluster("")
    ctl("config", "set", "leader-zones", "c")
    stop_by_the_manual(zones, "store", 3)
    zones.fill("a", 24)
    slow_down(3)
    zones.start("writer", GO_WRITER, "raw", MEMBERS)
    first = len(zones.calls("writer").durations_ms)
    start = time.monotonic()
    zones.start("store-3")
    zones.wait_for("its leaders", partial(leads_all, 3))
    calls = zones.calls("writer", first)
    took = time.monotonic() - start
    paused = sum(ms for ms in calls.durations_ms if ms >= PAUSE_MS_MIN) / 1000 / GO_WORKERS
    show(f"share of {took:.0f} s without writes", f"{paused / took:.3f}", 0.02)
    return not calls.failures


def full_disk(zones: Zones) -> bool:
    """The disk of the preferred zone fills while the store of zone c is being replaced."""
    letters = string.ascii_lowercase
    disk = zones.directory / "disk"
    disk.mkdir()
    shell(f"mount -t tmpfs -o size=2g tmpfs {disk}")
    for name in ["store-1", "member-1"]:
        (disk / name).mkdir()
        (zones.directory / name).symlink_to(disk / name)
    zones.start_cluster(letters[1:])
    ctl("config", "set", "leader-zones", "a")
    zones.fill(letters, 52)
    zones.wait_for("its leaders", partial(leads_all, 1))
    zones.wait_for("its member", lambda: groups_led_by(1) > 0)
    slow_down(4)
    zones.start_store(4)
    zones.wait_for("the removal", lambda: ctl("store", "remove", store_of(3)["id"]))
    shell(f"fallocate --length {shutil.disk_usage(disk).free - (150 << 20)} {disk}/ballast")
    time.sleep(10)
    with ThreadPoolExecutor(len(letters)) as pool:
        puts = pool.map(lambda it: try_ctl("--timeout=3", "raw", "put", f"{it}/new", 1), letters)
        refusing = sum(put.returncode != 0 for put in puts)
    show("regions that refuse writes after 10 s", f"{refusing}/{len(letters)}", 0)
    leads = groups_led_by(1)
    show("groups that the full member leads", leads, 0)
    shell(f"umount --lazy {disk}")
    return refusing + leads == 0


def freed_disk(zones: Zones) -> bool:
    """The only store fills a disk of 512 MiB, and a part of its rows is deleted, twice."""
    disk = zones.directory / "disk"
    disk.mkdir()
    shell(f"mount -t tmpfs -o size=512m tmpfs {disk}")
    (zones.directory / "store.toml").write_text(f"[store]\nmemory-bytes = {128 << 20}")
    zones.start("member", KIVA, "scheduler", "--name", "1", "--data-dir", "member")
    store = ["store", "--data-dir", str(disk / "store"), "--config", "store.toml"]
    zones.start("store", KIVA, *store, "--schedulers", MEMBERS)
    zones.wait_for("a region", lambda: ctl("txn", "put", "k", 1))
    ctl("config", "set", "gc-life-ms", 10_000)
    rows: list[str] = []
    numbers = count()

    def writes_rows() -> bool:
        keys = [f"{random.getrandbits(32):08x}/{next(numbers)}" for _ in range(250)]
        values = [base64.b64encode(os.urandom(3_000)).decode() for _ in keys]
        pairs = chain.from_iterable(zip(keys, values, strict=True))
        is_written = try_ctl("--timeout=10", "txn", "put", *pairs).returncode == 0
        rows.extend(keys if is_written else [])
        return is_written

    for share in [4, 6]:
        while writes_rows():
            pass
        log = sum(it.stat().st_size for it in (disk / "store/log").iterdir())
        show(f"MiB of log beside {len(rows)} rows of 4 kB", log >> 20, 128)
        deleted = rows[::share]
        del rows[::share]
        for first in range(0, len(deleted), 1_000):
            ctl("txn", "delete", *deleted[first : first + 1_000])
        start = time.monotonic()
        zones.wait_for("writes", writes_rows)
        show(f"seconds after deleting 1 row in {share}", round(time.monotonic() - start), 60)
    shell(f"umount --lazy {disk}")
    return True


def main() -> None:
    scenarios = [
        rolling_restart,
        two_operators,
        repair,
        cut_followers,
        undrained_restarts,
        scheduler_restarts,
        flapping_zone,
        etcd_restarts,
        preferred_store,
        full_disk,
        freed_disk,
    ]
    scenario = {it.__name__: it for it in scenarios}[SCENARIO]
    shell("ip link set lo up mtu 1500 gso_max_size 1500")
    zones = Zones(Path(tempfile.mkdtemp(prefix="kiva-maintenance-")))
    print(f"{SCENARIO}: {scenario.__doc__}", flush=True)
    try:
        has_passed = scenario(zones)
    finally:
        for name in list(zones.processes):
            zones.kill(name)
    if not has_passed:
        sys.exit(f"FAILED. Logs and data are in {zones.directory}.")
    shutil.rmtree(zones.directory)


main()
