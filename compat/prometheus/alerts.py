#!/usr/bin/env python3
"""Lets Prometheus scrape real clusters with one fault each, and checks which alerts fire.

Every scenario starts three scheduler members, three stores, two clients and a Prometheus with
Kiva's rules and those of --rules. It passes if exactly the expected alerts have fired by its end.
Each store has a tmpfs as its disk, mounted in a user namespace. Needs Linux and `prometheus`.
"""

import argparse
import contextlib
import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "crates/launcher"))
from launcher import Processes, reserve_ports

KIVA_RULES = ROOT / "packaging/prometheus/kiva.rules.yml"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

# Alerts by scenario. Those of rule files that are not given are not expected.
EXPECTED = {
    "healthy": set(),
    "dead-store": {
        "KivaServerUnreachable",
        "KivaStoreDisconnected",
        "PD_cluster_lost_connect_store_nums",
        "PD_cluster_down_store_nums",
        "PD_down_peer_region_nums",
    },
    "cut-off-store": {"KivaNodeBehind", "PD_down_peer_region_nums"},
    "full-disk": {"KivaDiskFull", "PD_cluster_low_space", "TiKV_low_space"},
    "slow-disk": {"KivaDiskSlow", "PD_cluster_slow_tikv_nums", "TiKV_raft_append_log_duration_secs"},
    "two-dead-stores": {
        "KivaServerUnreachable",
        "KivaStoreDisconnected",
        "KivaRegionsWithoutMajority",
        "PD_cluster_lost_connect_store_nums",
        "PD_cluster_down_store_nums",
        "PD_down_peer_region_nums",
    },
    "no-scheduler-leader": {"KivaServerUnreachable", "KivaSchedulerWithoutLeader"},
}
# Without the other replicas, the damage lasts.
EXPECTED["damaged-last-replica"] = EXPECTED["two-dead-stores"] | {
    "KivaFilesDamaged",
    "KivaReplicaDamaged",
}
# Scenarios whose alerts wait longer than the usual four minutes.
MINUTES = {"cut-off-store": 12}


def get(address, path):
    with HTTP.open(f"http://{address}{path}", timeout=30) as answer:
        return answer.read().decode()


class Cluster(Processes):
    """Processes and disks of one scenario, which end with `stack`."""

    def __init__(self, kiva, stack):
        self.kiva, self.stack = kiva, stack
        super().__init__(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kiva-alerts-"))))
        self.addresses = (f"127.0.0.1:{port}" for port in itertools.count(reserve_ports()))
        self.members = [next(self.addresses) for _ in range(3)]
        self.stores = [next(self.addresses) for _ in range(3)]
        self.statuses = [next(self.addresses) for _ in range(3)]
        self.prometheus = next(self.addresses)
        self.schedulers = ["--schedulers", ",".join(self.members)]

    def spawn(self, name, *command):
        process = self.launch(name, *command)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)

    def disk(self, name):
        path = self.directory / name
        if not path.exists():
            path.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1g", "tmpfs", path], check=True)
            self.stack.callback(subprocess.run, ["umount", path])
        return path

    def serve(self, kind, n, settings, *flags):
        name = f"{kind}-{n}"
        config = self.directory / f"{name}.toml"
        config.write_text(f"[{kind}]\n{settings}\n")
        data = self.disk(name) / "data"
        self.spawn(name, self.kiva, kind, "--config", config, "--data-dir", data, *flags)

    def start_store(self, n, settings=""):
        addresses = ["--addr", self.stores[n], "--status-addr", self.statuses[n]]
        self.serve("store", n, settings, *addresses, *self.schedulers)
        self.wait_for(f"store {n} is ready", lambda: get(self.statuses[n], "/readyz"))

    def start(self):
        peers = [next(self.addresses) for _ in self.members]
        initial = ",".join(f"m{n}={peer}" for n, peer in enumerate(peers))
        for n, (address, peer) in enumerate(zip(self.members, peers)):
            flags = ["--name", f"m{n}", "--addr", address, "--peer-addr", peer]
            # A dead store is disconnected after 20 seconds, and down after two minutes.
            self.serve("scheduler", n, "store-down-ms = 120000", *flags, "--initial-cluster", initial)
        for n in range(3):
            self.start_store(n)

        def is_replicated():
            regions = json.loads(get(self.members[0], "/pd/api/v1/regions"))["regions"]
            operators = json.loads(get(self.members[0], "/pd/api/v1/operators"))
            return all(len(region["peers"]) == 3 for region in regions) and not operators

        self.wait_for("all regions have three peers", is_replicated)

    def start_clients(self):
        for workload in (["raw-put", "--keys", "1000"], ["bank", "--pessimistic"]):
            load = ["--clients", "2", "--rate", "4", "--seconds", "86400", "--workload", *workload]
            self.spawn(workload[0], self.kiva, "bench", *self.schedulers, *load)

    def start_prometheus(self, rules):
        jobs = {"pd": self.members, "tikv": self.statuses}
        config = {
            "global": {"scrape_interval": "10s", "evaluation_interval": "10s"},
            "rule_files": [str(path.resolve()) for path in rules],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": targets}]}
                for job, targets in jobs.items()
            ],
        }
        (self.directory / "prometheus.yml").write_text(json.dumps(config))
        self.spawn(
            "prometheus",
            "prometheus",
            f"--config.file={self.directory}/prometheus.yml",
            f"--storage.tsdb.path={self.directory}/tsdb",
            f"--web.listen-address={self.prometheus}",
        )

        def is_scraped():
            return len(self.query("up == 1")) == 6

        self.wait_for("Prometheus has scraped all servers", is_scraped)

    def api(self, path):
        return json.loads(get(self.prometheus, f"/api/v1/{path}"))["data"]

    def query(self, expression):
        return self.api("query?" + urllib.parse.urlencode({"query": expression}))["result"]

    def rules(self):
        return [rule for group in self.api("rules")["groups"] for rule in group["rules"]]

    def fired(self):
        """Returns the names of the alerts that have fired at any time."""
        found = self.query('max_over_time(ALERTS{alertstate="firing"}[1d])')
        return {series["metric"]["alertname"] for series in found}


def damage_last_replica(cluster: Cluster) -> None:
    subprocess.run([cluster.kiva, "ctl", *cluster.schedulers, "store", "compact"], check=True)
    cause_fault("two-dead-stores", cluster)
    tables = cluster.disk("store-0") / "data/data/tree/tables"
    with max(tables.iterdir(), key=lambda path: path.stat().st_size).open("r+b") as table:
        table.seek(16)
        byte = table.read(1)[0]
        table.seek(16)
        table.write(bytes([byte ^ 1]))


def cause_fault(scenario, cluster):
    if scenario == "damaged-last-replica":
        damage_last_replica(cluster)
    if scenario in ("dead-store", "two-dead-stores"):
        cluster.kill("store-2")
    if scenario == "two-dead-stores":
        cluster.kill("store-1")
    if scenario == "no-scheduler-leader":
        cluster.kill("scheduler-0")
        cluster.kill("scheduler-1")
    if scenario == "full-disk":
        disk = cluster.disk("store-2")
        space = os.statvfs(disk)
        with open(disk / "ballast", "w") as ballast:
            blocks = space.f_bavail - space.f_blocks // 10
            os.posix_fallocate(ballast.fileno(), 0, blocks * space.f_frsize)


def run(scenario, arguments, cluster):
    """Runs a scenario, and returns True if it has passed."""
    cluster.start()
    if scenario == "slow-disk":
        # The delay takes a restart, which Prometheus should not report.
        cluster.kill("store-2")
        cluster.start_store(2, "sync-delay-us = 1000000")
    if scenario == "damaged-last-replica":
        cluster.kill("store-0")
        cluster.start_store(0, "scrub-interval-ms = 5000")
    if scenario == "cut-off-store":
        # It reaches the scheduler, but no leader reaches it, so it never becomes ready.
        cluster.kill("store-2")
        flags = ["--addr", cluster.stores[2], "--status-addr", cluster.statuses[2]]
        flags += ["--advertise-addr", next(cluster.addresses)]
        cluster.serve("store", 2, "", *flags, *cluster.schedulers)
    cluster.start_clients()
    cluster.start_prometheus([KIVA_RULES, *arguments.rules])
    expected = EXPECTED[scenario] & {rule["name"] for rule in cluster.rules()}
    minutes = arguments.healthy_minutes if scenario == "healthy" else MINUTES.get(scenario, 4)
    print(f"{scenario}: {len(cluster.rules())} rules, {minutes} minutes", flush=True)
    cause_fault(scenario, cluster)
    began, fired = time.monotonic(), set()
    while time.monotonic() - began < 60 * minutes:
        time.sleep(5)
        if scenario == "healthy":
            cluster.check_processes()
        for name in sorted(cluster.fired() - fired):
            fired.add(name)
            remark = "" if name in expected else "  UNEXPECTED"
            print(f"  {time.monotonic() - began:4.0f} s  {name}{remark}", flush=True)
    for name in sorted(expected - fired):
        print(f"   never  {name}  MISSING")
    broken = [rule for rule in cluster.rules() if rule["health"] != "ok"]
    for rule in broken:
        print(f"  {rule['name']} cannot be evaluated: {rule.get('lastError')}")
    if scenario == "healthy":
        for dashboard in arguments.dashboard:
            report_panels(dashboard, cluster)
    has_passed = fired == expected and not broken
    print(f"{scenario}: {'ok' if has_passed else 'FAILED'}", flush=True)
    return has_passed


def report_panels(dashboard, cluster):
    """Prints the panels of a Grafana dashboard for which a query has a result."""

    def has_data(target):
        # The variables select everything, and the labels of Kubernetes are absent.
        query = re.sub(r'\w+=~?"[^"]*\$[^"]*",?', "", target.get("expr", ""))
        query = re.sub(r"\$\{?\w*(interval|range)\w*\}?", "1m", query)
        try:
            return bool(query and cluster.query(query))
        except urllib.error.HTTPError:
            return False

    def panels(parent):
        for panel in parent.get("panels", []):
            yield from panels(panel) if panel["type"] == "row" else [panel]

    found = [panel for panel in panels(json.loads(dashboard.read_text())) if panel.get("targets")]
    filled = [panel["title"] for panel in found if any(map(has_data, panel["targets"]))]
    print(f"  {dashboard.name}: {len(filled)} of {len(found)} panels have data")
    print("".join(f"    {title}\n" for title in filled), end="")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenarios", nargs="*", help=f"default: all of {', '.join(EXPECTED)}")
    files = {"type": Path, "action": "append", "default": [], "metavar": "FILE"}
    parser.add_argument("--rules", **files, help="further rules: tikv.rules.yml, pd.rules.yml")
    parser.add_argument("--dashboard", **files, help="dashboard to try on the healthy cluster")
    parser.add_argument("--healthy-minutes", type=int, default=60, metavar="N", help="default: 60")
    arguments = parser.parse_args()
    kiva = Path(os.environ.get("KIVA_BIN", ROOT / "target/debug/kiva")).resolve()
    for path in [kiva, *arguments.rules, *arguments.dashboard]:
        if not path.is_file():
            parser.error(f"{path} does not exist")
    for unknown in set(arguments.scenarios) - set(EXPECTED):
        parser.error(f"there is no scenario {unknown}")
    if "KIVA_ALERTS_NAMESPACE" not in os.environ:
        os.environ["KIVA_ALERTS_NAMESPACE"] = "1"
        os.execvp("unshare", ["unshare", "-Urm", sys.executable, *sys.argv])
    results = []
    for scenario in arguments.scenarios or EXPECTED:
        with contextlib.ExitStack() as stack:
            results.append(run(scenario, arguments, Cluster(kiva, stack)))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
