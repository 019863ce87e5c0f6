"""One cell of the matrix: its folder, ports and processes, and the steps of an operator."""

import re
import shutil
import signal
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeVar

from gateway import CALL_ERRORS, ROOT, Client, Json, encode
from launcher import Processes
from versions import Version

T = TypeVar("T")

DEADLINE_SECONDS = 60
POLL_SECONDS = 0.1
PROBE_SECONDS = 10
# An operator's pause between two steps: longer than an election.
PAUSE_SECONDS = 3
# Only these differ from the defaults: they save the time of hashes, and 5 s for each new member.
QUICK = ("--bcrypt-cost=4", "--strict-reconfig-check=false")

# Set to make all cells end.
interrupted = threading.Event()


class CellError(Exception):
    """A case has gone otherwise than it should."""


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise CellError(problem)


def expect_words(text: str, pattern: str) -> None:
    expect(re.search(pattern, text), f"expected /{pattern}/ in:\n{text[-1500:]}")


def polls(seconds: float) -> Iterator[None]:
    """Yields at short intervals, for some time."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield
        expect(not interrupted.wait(POLL_SECONDS), "interrupted")


@dataclass
class Member:
    """A machine. etcd and Kiva run on it with the same flags and directory."""

    name: str
    client: Client
    peer_url: str
    flags: list[str] = field(default_factory=list)
    # Name of its latest process and log.
    process: str = ""

    @property
    def url(self) -> str:
        return f"{'https' if self.client.tls else 'http'}://127.0.0.1:{self.client.port}"

    def identity(self, cluster: Sequence["Member"]) -> list[str]:
        """Returns the flags that a server and `etcdutl snapshot restore` have in common."""
        return [
            f"--name={self.name}",
            f"--data-dir={self.name}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            "--initial-cluster=" + ",".join(f"{it.name}={it.peer_url}" for it in cluster),
        ]

    def configure(self, cluster: Sequence["Member"], *flags: str) -> None:
        self.flags = [
            *self.identity(cluster),
            f"--listen-peer-urls={self.peer_url}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            *QUICK,
            *flags,
        ]

    def takes_writes(self, timeout_seconds: float = PROBE_SECONDS) -> bool:
        """Tries a write that changes no key."""
        client = replace(self.client, timeout_seconds=timeout_seconds)
        try:
            client.call("kv/deleterange", key=encode("missing"))
        except CALL_ERRORS:
            return False
        return True

    def raise_alarm(self, kind: str) -> None:
        own_id = self.client.get("any")["header"]["member_id"]
        self.client.call("maintenance/alarm", action="ACTIVATE", memberID=own_id, alarm=kind)


class Cell:
    def __init__(self, version: Version, kiva: Path, folder: Path, first_port: int) -> None:
        self.version = version
        self.kiva = kiva
        self.folder = folder
        # The writers' pause, if the case has measured it.
        self.pause_seconds: float | None = None
        self._ports = iter(range(first_port, first_port + 99))
        self._processes = Processes(folder)
        self._starts = 0

    def close(self) -> None:
        for name in list(self._processes.processes):
            self._processes.kill(name)

    def member(self, name: str, tls: ssl.SSLContext | None = None) -> Member:
        client = Client(next(self._ports), tls=tls)
        return Member(name, client, f"http://127.0.0.1:{next(self._ports)}")

    def cluster(self, names: str, *flags: str) -> list[Member]:
        """Returns the initial members of a cluster, one for each letter, without starting them."""
        members = [self.member(name) for name in names]
        for member in members:
            member.configure(members, *flags)
        return members

    # Processes

    def start_etcd(self, *members: Member, flags: Sequence[str] = ()) -> None:
        for member in members:
            self._launch(member, "etcd", self.version.etcd, *member.flags, *flags)

    def start_kiva(self, *members: Member, flags: Sequence[str] = ()) -> None:
        for member in members:
            self._launch(member, "kiva", self.kiva, "etcd", *member.flags, *flags)

    def _launch(self, member: Member, server: str, *command: str | Path) -> None:
        # A restored etcd would wait for the index in an earlier token.
        member.client.token = ""
        self._starts += 1
        member.process = f"{self._starts:02}-{server}-{member.name}"
        self._processes.launch(member.process, *command)

    def send(self, number: signal.Signals, *members: Member) -> None:
        for member in members:
            self._processes.processes[member.process].send_signal(number)

    def stop(self, *members: Member) -> None:
        self.send(signal.SIGTERM, *members)
        for member in members:
            self.await_exit(member)

    def kill(self, *members: Member) -> None:
        for member in members:
            self._processes.kill(member.process)

    def await_exit(self, member: Member) -> int:
        for _ in polls(DEADLINE_SECONDS):
            if self._processes.processes[member.process].poll() is not None:
                return self._processes.processes.pop(member.process).returncode
        raise CellError(f"{member.process} has not ended")

    def log(self, process: str) -> str:
        return (self.folder / f"{process}.log").read_text(errors="replace")

    def expect_no_start(self, member: Member, pattern: str, *flags: str) -> None:
        """Starts Kiva, which must end with an error that has these words."""
        self.start_kiva(member, flags=flags)
        status = self.await_exit(member)
        expect(status in (1, 2), f"{member.process} has ended with status {status}")
        # The log has the same words in other lines.
        errors = re.findall(r"(?m)(?: ERROR |^kiva: |^ +)(.*)", self.log(member.process))
        expect_words("\n".join(errors), pattern)

    # Waiting

    def until(self, subject: str, attempt: Callable[[], T]) -> T:
        """Repeats an attempt until it returns something."""
        failure = ""
        for _ in polls(DEADLINE_SECONDS):
            try:
                if result := attempt():
                    return result
            except CALL_ERRORS as error:
                failure = f": {error}"
            self._expect_all_running()
        raise CellError(f"timeout while waiting until {subject}{failure}")

    def pause(self, subject: str, holds: Callable[[], object]) -> None:
        """Lets an operator's pause pass, in which a condition must hold."""
        for _ in polls(PAUSE_SECONDS):
            expect(holds(), f"expected that {subject}")

    def expect_waiting(self, member: Member) -> None:
        """Lets a pause pass, in which a member must not serve."""
        self.pause(f"{member.process} waits", lambda: not member.takes_writes(PAUSE_SECONDS))

    def await_serving(self, *members: Member) -> None:
        for member in members:
            self.until(f"{member.process} serves", member.takes_writes)

    def await_revision(self, revision: int, *members: Member) -> None:
        self.until(
            f"revision {revision} has reached {', '.join(it.process for it in members)}",
            lambda: all(it.client.revision() >= revision for it in members),
        )

    def _expect_all_running(self) -> None:
        for name, process in self._processes.processes.items():
            if process.poll() is not None:
                raise CellError(f"{name} has ended:\n{self.log(name)[-1000:]}")

    # Commands

    def run(self, *command: str | Path) -> subprocess.CompletedProcess[str]:
        """Runs a command, with both of its outputs in `stdout`."""
        done = subprocess.run(
            command,
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=DEADLINE_SECONDS,
            check=False,
        )
        with (self.folder / "commands.log").open("a") as log:
            print("$", *command, f"\n{done.stdout}status {done.returncode}\n", file=log)
        return done

    def succeed(self, *command: str | Path) -> str:
        done = self.run(*command)
        line = " ".join(map(str, command))
        expect(done.returncode == 0, f"{line}: status {done.returncode}\n{done.stdout}")
        return done.stdout

    def save_snapshot(self, member: Member, file: str) -> None:
        etcdctl = (self.version.etcdctl, f"--endpoints={member.url}", f"--user={':'.join(ROOT)}")
        self.succeed(*etcdctl, "snapshot", "save", file)

    def restore(self, file: str, members: Sequence[Member]) -> None:
        """Replaces the directories of stopped members."""
        for member in members:
            shutil.rmtree(self.folder / member.name, ignore_errors=True)
            restore = (self.version.etcdutl, "snapshot", "restore", file)
            self.succeed(*restore, *member.identity(members))

    # Clusters of etcd

    def founded(self, names: str, *flags: str) -> list[Member]:
        members = self.cluster(names, *flags)
        self.start_etcd(*members)
        self.await_serving(*members)
        return members

    def grown(self, names: str, *flags: str) -> list[Member]:
        """Starts one member, and adds the others with `member add`."""
        members = self.founded(names[0], *flags)
        for name in names[1:]:
            members.append(self.add_voter(members, name, *flags))
        return members

    def add_voter(self, cluster: Sequence[Member], name: str, *flags: str) -> Member:
        member = self.member(name)
        self.announce(cluster, member, *flags)
        self.start_etcd(member)
        # After a snapshot from the leader, etcd 3.7 serves only once a further entry has arrived.
        self.until(f"{name} serves", lambda: cluster[0].takes_writes() and member.takes_writes())
        return member

    def add_learner(self, cluster: Sequence[Member], name: str) -> Member:
        member = self.member(name)
        self.announce(cluster, member, is_learner=True)
        self.start_etcd(member)
        self.until(
            f"{name} has its name in the list",
            lambda: self.entry(cluster[0], member).get("name"),
        )
        return member

    def announce(
        self, cluster: Sequence[Member], member: Member, *flags: str, is_learner: bool = False
    ) -> None:
        """Runs `member add`, and gives the member the flags that it prints."""
        asked = cluster[0].client
        asked.call("cluster/member/add", peerURLs=[member.peer_url], isLearner=is_learner)
        member.configure([*cluster, member], "--initial-cluster-state=existing", *flags)
        # The newcomer compares its flags with the list of any member.
        self.until(
            f"all have heard of {member.name}",
            lambda: all(self.entry(it, member) for it in cluster),
        )

    def promote(self, asked: Member, learner: Member) -> None:
        learner_id = self.entry(asked, learner)["ID"]
        self.until(
            f"{learner.name} is promoted",
            lambda: asked.client.call("cluster/member/promote", ID=learner_id),
        )
        self.await_serving(learner)

    def entry(self, asked: Member, member: Member) -> Json:
        """Returns a member's entry in the list of another; empty if it has none."""
        listed: list[Json] = asked.client.call("cluster/member/list")["members"]
        return next((it for it in listed if member.peer_url in it["peerURLs"]), {})
