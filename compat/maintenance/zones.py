"""Processes in three zones, for a network namespace of their own. Host N is 127.0.0.N."""

import base64
import json
import os
import re
import subprocess
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from launcher import Processes

KIVA = os.environ["KIVA_BIN"]
HOSTS = (1, 2, 3)
ZONES = {1: "a", 2: "b", 3: "c", 4: "c"}
MEMBERS = ",".join(f"127.0.0.{host}:2379" for host in HOSTS)


@dataclass
class Calls:
    """Calls of one writer."""

    durations_ms: list[int]
    failures: list[str]
    # Times at which the other calls have ended.
    writes_ms: list[int]


def shell(line: str) -> None:
    subprocess.run(line.split(), check=True)


def slow_down(host: int) -> None:
    """Limits all traffic to a host to 8 Mbit/s, with a queue of 60 ms."""
    shell("tc qdisc add dev lo root handle 1: htb")
    shell("tc class add dev lo parent 1: classid 1:1 htb rate 8mbit")
    shell("tc qdisc add dev lo parent 1:1 bfifo limit 60000")
    shell(f"tc filter add dev lo parent 1: protocol ip u32 match ip dst 127.0.0.{host} flowid 1:1")


def cut(one: int, other: int) -> None:
    """Drops all packets between the servers of two hosts. Those of clients come from host 1."""
    shell("nft add table ip cuts")
    shell("nft add chain ip cuts input { type filter hook input priority 0 ; }")
    for source, target in [(one, other), (other, one)]:
        ends = f"ip saddr 127.0.0.{source} ip daddr 127.0.0.{target}"
        shell(f"nft add rule ip cuts input {ends} drop")


def fetch(place: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{place}", timeout=10) as response:
        return str(response.read(), "utf-8")


def is_ready(address: str) -> bool:
    return bool(fetch(f"{address}/readyz"))


def try_ctl(*words: object) -> subprocess.CompletedProcess[str]:
    command = [KIVA, "ctl", "--schedulers", MEMBERS, "--json", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def ctl(*words: object) -> list[Any]:
    result = try_ctl(*words)
    if result.returncode != 0:
        raise OSError(f"{words}: {result.stderr}")
    return [json.loads(line) for line in result.stdout.splitlines()]


def store_of(host: int) -> Any:
    return next(it for it in ctl("store", "list") if it["address"] == f"127.0.0.{host}:20160")


class Zones(Processes):
    """Servers and writers."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.commands: dict[str, list[str]] = {}
        self.preload = directory / "source_address.so"
        source = Path(__file__).with_name("source_address.c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", self.preload, source], check=True)

    def kiva_on(self, host: int) -> list[str]:
        return ["env", f"LD_PRELOAD={self.preload}", f"SOURCE_ADDRESS=127.0.0.{host}", KIVA]

    def start(self, name: str, *command: str) -> None:
        """Starts a process; without a command, as before."""
        self.launch(name, *self.commands.setdefault(name, list(command)))

    def stop(self, name: str) -> None:
        process = self.processes.pop(name)
        process.terminate()
        process.wait()

    def start_store(self, host: int) -> None:
        flags = (
            f"store --data-dir store-{host} --schedulers {MEMBERS} --labels zone={ZONES[host]} "
            f"--addr 127.0.0.{host}:20160 --status-addr 127.0.0.{host}:20180"
        )
        self.start(f"store-{host}", *self.kiva_on(host), *flags.split())

    def start_cluster(self, boundaries: str) -> None:
        """Starts a member and a store in each zone, with a region from each of these letters."""
        initial = ",".join(f"{host}=127.0.0.{host}:2380" for host in HOSTS)
        for host in HOSTS:
            flags = (
                f"scheduler --name {host} --data-dir member-{host} --zone {ZONES[host]} "
                f"--addr 127.0.0.{host}:2379 --peer-addr 127.0.0.{host}:2380 "
                f"--location-labels zone --initial-cluster {initial}"
            )
            self.start(f"member-{host}", *self.kiva_on(host), *flags.split())
            self.start_store(host)
        self.wait_for("three zones", lambda: "whole zone, and" in ctl("status")[0]["summary"])
        for key in boundaries:
            ctl("region", "split", key, "--mode", "txn")

    def fill(self, prefixes: str, mebibytes: int) -> None:
        """Writes values that LZ4 cannot compress."""
        file = self.directory / "fill.csv"
        with file.open("w") as rows:
            print("key,value", file=rows)
            for number in range(mebibytes * 64):
                value = base64.b64encode(os.urandom(12 << 10)).decode()
                print(f"{prefixes[number % len(prefixes)]}/fill/{number},{value}", file=rows)
        ctl("--timeout=60", "import", "--raw", "--format", "csv", file)

    def lines(self, name: str) -> list[str]:
        return (self.directory / f"{name}.log").read_text().splitlines()

    def calls(self, writer: str, first: int = 0) -> Calls:
        """Waits for some further calls of a writer, and returns all from this one on."""
        known = len(self.lines(writer))
        self.wait_for(f"calls of {writer}", lambda: len(self.lines(writer)) > known + 20)
        matches = (re.fullmatch(r"(\d+) (\d+) (.*)", line) for line in self.lines(writer))
        calls = [match.groups() for match in matches if match][first:]
        return Calls(
            [int(duration) for _, duration, _ in calls],
            [failure for _, _, failure in calls if failure],
            [int(end) for end, _, failure in calls if not failure],
        )
