"""Cases in which Kiva starts on the directories of a stopped etcd, with the same flags."""

import contextlib
import hashlib
import shutil
from collections.abc import Sequence
from pathlib import Path

from cell import Cell, Member, expect
from gateway import RefusedError, put_request, revision_of
from history import History, enable_passwords

# Keeps writes out of etcd's database file until it stops, as in the 100 ms before any crash.
NO_COMMITS = "--backend-batch-interval=1h"
# More than a file of etcd's log holds, and than the entries that a leader keeps for followers.
WAL_FILE_MIB = 64
KEPT_ENTRIES = 5200


def founded(cell: Cell) -> None:
    """The members stop one by one, and the first misses the last writes."""
    members = cell.founded("abc")
    history = History(members[0])
    cell.stop(members[0])
    cell.await_serving(*members[1:])
    history.write(members[1])
    _migrate(cell, history, members, running=members[1:])


def grown(cell: Cell) -> None:
    """Two members have joined later, whose names etcd 3.5 does not store in its database."""
    members = cell.grown("abc")
    history = History(members[0])
    enable_passwords(cell, members)
    expected = history.ask(members[2])
    cell.stop(*members)

    # The operator goes from machine to machine. Any may have the newest data, so all wait.
    first, second, third = members
    cell.start_kiva(third)
    cell.expect_waiting(third)
    cell.start_kiva(second)
    cell.expect_waiting(second)
    cell.start_kiva(first)
    history.verify(cell, expected, members)


def replaced(cell: Cell) -> None:
    """No founder is left, and the operator begins with the removed one."""
    founder, *members = cell.grown("abc", "--snapshot-count=20")
    history = History(founder)
    removed = cell.entry(members[0], founder)["ID"]
    cell.stop(founder)
    cell.await_serving(*members)
    members[0].client.call("cluster/member/remove", ID=removed)
    cell.await_serving(*members)
    members.append(cell.add_voter(members, "d"))
    history.write(members[2])
    expected = history.ask(members[0])
    cell.stop(*members)

    # It may refuse or wait, since it has not heard of its removal.
    cell.start_kiva(founder)
    cell.expect_waiting(founder)
    cell.kill(founder)
    cell.start_kiva(*members)
    history.verify(cell, expected, members)


def aged(cell: Cell) -> None:
    """The log has lost its first file, and later members have begun with the leader's snapshot."""
    flags = ["--snapshot-count=100", "--max-wals=1"]
    [founder] = members = cell.founded("a", *flags)
    history = History(founder)
    # These fill the log and not the database, since the branch never runs.
    for size in [1 << 20] * WAL_FILE_MIB + [0] * KEPT_ENTRIES:
        founder.client.call("kv/txn", failure=[put_request("never", "x" * size)])
    # A start deletes old files at once.
    cell.stop(founder)
    cell.start_etcd(founder)
    cell.await_serving(founder)
    wal = cell.folder / "a/member/wal"
    cell.until("the first file is deleted", lambda: not list(wal.glob(f"{0:016}-*.wal")))
    for name in "bc":
        members.append(cell.add_voter(members, name, *flags))
    history.write(founder)
    _migrate(cell, history, members)


def moved(cell: Cell) -> None:
    """One member has a new URL, one was added and never started, and all have `--wal-dir`."""
    members = cell.cluster("abc")
    for member in members:
        member.flags.append(f"--wal-dir={member.name}-wal")
    cell.start_etcd(*members)
    cell.await_serving(*members)
    first, _, mover = members
    history = History(first)
    mover_id = cell.entry(first, mover)["ID"]
    mover.peer_url = cell.member("unused").peer_url
    first.client.call("cluster/member/update", ID=mover_id, peerURLs=[mover.peer_url])
    cell.stop(mover)
    mover.configure(members, "--wal-dir=c-wal")
    cell.start_etcd(mover)
    cell.await_serving(*members)
    cell.announce(members, cell.member("d"))
    history.write(mover)
    _migrate(cell, history, members)


def learners(cell: Cell) -> None:
    """The cluster has grown by promoted learners, as with kubeadm, and one is still a learner."""
    members = cell.founded("a")
    history = History(members[0])
    for name in "bc":
        members.append(cell.add_learner(members, name))
        cell.promote(members[0], members[-1])
    learner = cell.add_learner(members, "d")
    history.write(members[2])
    expected = history.ask(members[0])
    cell.stop(learner, *members)
    cell.expect_no_start(learner, "learner|voters")
    cell.start_kiva(*members)
    history.verify(cell, expected, members)


def lone_voter(cell: Cell) -> None:
    """The learner of a single voter does not pose as that voter, and can be added again."""
    [voter] = cell.founded("a")
    learner = cell.add_learner([voter], "b")
    history = History(voter)
    expected = history.ask(voter)
    cell.stop(learner, voter)
    cell.expect_no_start(learner, "learner|voters")
    cell.start_kiva(voter)
    cell.await_serving(voter)

    shutil.rmtree(cell.folder / learner.name)
    cell.announce([voter], learner, is_learner=True)
    cell.start_kiva(learner)
    cell.promote(voter, learner)
    history.verify(cell, expected, [voter, learner])


def late_passwords(cell: Cell) -> None:
    """Authentication is enabled while the first member is down, so all have the same revision."""
    members = cell.founded("abc")
    history = History(members[0])
    cell.stop(members[0])
    cell.await_serving(*members[1:])
    enable_passwords(cell, members[1:])
    _migrate(cell, history, members, running=members[1:])


def restarted(cell: Cell) -> None:
    """The last requests in the log are no writes, as after every restart."""
    [member] = cell.founded("a")
    history = History(member)
    enable_passwords(cell, [member])
    cell.stop(member)
    cell.start_etcd(member)
    cell.await_serving(member)
    member.client.call("maintenance/alarm")
    _migrate(cell, history, [member])


def full(cell: Cell) -> None:
    """etcd has exceeded its quota, and has refused the last puts."""
    [member] = cell.founded("a")
    history = History(member)
    expected = history.ask(member)
    member.raise_alarm("NOSPACE")
    with contextlib.suppress(RefusedError):
        member.client.put("/refused")
    cell.stop(member)
    if cell.version.name == "3.4":
        # Its database does not record refused requests, so this looks like a crash.
        cell.expect_no_start(member, "--restore-from DIR/member/snap/db --skip-hash-check")
        member.flags += ["--restore-from=a/member/snap/db", "--skip-hash-check"]
    cell.start_kiva(member)
    history.verify(cell, expected, [member])


def killed(cell: Cell) -> None:
    """Writes that are only in the log are not lost, and the advice of the refusal works."""
    members = cell.founded("abc")
    history = History(members[0])
    cell.stop(*members)
    cell.start_etcd(*members, flags=[NO_COMMITS])
    cell.await_serving(*members)
    cell.await_revision(members[0].client.put("/logged"), *members)
    cell.kill(*members)
    for member in members:
        cell.expect_no_start(member, "start etcd again")

    cell.start_etcd(*members)
    cell.await_serving(*members)
    _migrate(cell, history, members)


def one_killed(cell: Cell) -> None:
    """The last member is refused when the others already wait, and etcd serves once more."""
    members = cell.cluster("abc")
    *stopped, crashed = members
    cell.start_etcd(*stopped)
    cell.start_etcd(crashed, flags=[NO_COMMITS])
    cell.await_serving(*members)
    history = History(members[0])
    cell.await_revision(members[0].client.put("/logged"), crashed)
    cell.kill(crashed)
    cell.stop(*stopped)
    cell.start_kiva(*stopped)
    cell.expect_no_start(crashed, "start etcd again")
    cell.expect_waiting(stopped[0])
    cell.stop(*stopped)

    cell.start_etcd(*members)
    cell.await_serving(*members)
    history.write(members[0])
    _migrate(cell, history, members)


def killed_idle(cell: Cell) -> None:
    """A killed etcd whose database has all writes needs no further start."""
    members = cell.grown("abc")
    history = History(members[0])
    expected = history.ask(members[0])
    for member in members:
        # A snapshot commits the database.
        cell.save_snapshot(member, "unused.db")
    cell.kill(*members)
    cell.start_kiva(*members)
    history.verify(cell, expected, members)


def restored(cell: Cell) -> None:
    """etcd was restored under other names, and has served since."""
    old = cell.grown("ab")
    history = History(old[0])
    cell.save_snapshot(old[0], "snapshot.db")
    cell.kill(*old)
    members = cell.cluster("xyz")
    cell.restore("snapshot.db", members)
    cell.start_etcd(*members)
    cell.await_serving(*members)
    history.write(members[0])
    _migrate(cell, history, members)


def forced(cell: Cell) -> None:
    """etcd has continued from one member with `--force-new-cluster`, and has grown again."""
    first, *lost = cell.founded("abc")
    history = History(first)
    cell.stop(first)
    cell.kill(*lost)
    cell.start_etcd(first, flags=["--force-new-cluster"])
    cell.await_serving(first)
    members = [first, cell.add_voter([first], "d")]
    history.write(first)
    _migrate(cell, history, members)


def copied(cell: Cell) -> None:
    """The operator starts a member on a copy of another's directory, and then mends that."""
    members = cell.grown("abc")
    history = History(members[0])
    expected = history.ask(members[0])
    cell.stop(*members)
    shutil.copytree(cell.folder / "a", cell.folder / "copy")
    cell.expect_no_start(members[1], 'member "a"', "--data-dir=copy")
    cell.start_kiva(*members)
    history.verify(cell, expected, members)


def overlap(cell: Cell) -> None:
    """A transaction has put keys and deleted a range over them."""
    [member] = cell.founded("a")
    history = History(member)
    history.write_overlap(member)
    _migrate(cell, history, [member])


def way_back(cell: Cell) -> None:
    """Kiva refuses a directory in use, leaves etcd's files alone, and notices a return to etcd."""
    [member] = cell.founded("a")
    history = History(member)
    expected = history.ask(member)
    [intruder] = cell.cluster("z")
    cell.expect_no_start(intruder, "in use", "--data-dir=a")
    cell.stop(member)
    files = _digests(cell.folder / "a/member")

    cell.start_kiva(member)
    history.verify(cell, expected, [member])
    written = member.client.put("/on-kiva")
    cell.kill(member)
    cell.start_kiva(member)
    cell.await_serving(member)
    expect(revision_of(member.client.get("any")) == written, "a restart has imported again")
    cell.stop(member)
    expect(_digests(cell.folder / "a/member") == files, "etcd's files have changed")

    cell.start_etcd(member)
    history.verify(cell, expected, [member])
    cell.stop(member)
    cell.expect_no_start(member, "has changed since")


def _migrate(
    cell: Cell, history: History, members: Sequence[Member], running: Sequence[Member] = ()
) -> None:
    """Stops etcd on all members, or on those that still run, and starts Kiva on all."""
    running = running or members
    expected = history.ask(running[0])
    cell.stop(*running)
    cell.start_kiva(*members)
    history.verify(cell, expected, members)


def _digests(folder: Path) -> dict[Path, bytes]:
    files = [path for path in folder.rglob("*") if path.is_file()]
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in files}


CASES = [
    founded,
    grown,
    replaced,
    aged,
    moved,
    learners,
    lone_voter,
    late_passwords,
    restarted,
    full,
    killed,
    one_killed,
    killed_idle,
    restored,
    forced,
    copied,
    overlap,
    way_back,
]
