"""Cases in which Kiva starts from a snapshot of etcd, and etcd from one of Kiva."""

from cell import Cell
from history import History, enable_passwords


def etcdutl(cell: Cell) -> None:
    """A grown cluster with passwords is restored in place, and its later writes are undone."""
    members = cell.grown("abc")
    history = History(members[0])
    enable_passwords(cell, members)
    expected = history.ask(members[2])
    cell.save_snapshot(members[2], "snapshot.db")
    members[0].client.put("/undone")
    cell.kill(*members)
    cell.restore("snapshot.db", members)
    cell.start_kiva(*members)
    history.verify(cell, expected, members)


def restore_from(cell: Cell) -> None:
    """The snapshot of a cluster with a learner founds other members; half of it is refused."""
    [voter] = cell.founded("a")
    learner = cell.add_learner([voter], "b")
    history = History(voter)
    expected = history.ask(voter)
    cell.save_snapshot(voter, "snapshot.db")
    cell.kill(voter, learner)

    members = cell.cluster("xyz")
    whole = (cell.folder / "snapshot.db").read_bytes()
    (cell.folder / "half.db").write_bytes(whole[: len(whole) // 2])
    cell.expect_no_start(members[0], "checksum", "--restore-from=half.db")
    cell.start_kiva(*members, flags=["--restore-from=snapshot.db"])
    history.verify(cell, expected, members)


def round_trip(cell: Cell) -> None:
    """etcd gives its earlier answers from Kiva's snapshot, also about an overlapping change."""
    [source] = cell.founded("a")
    history = History(source)
    history.write_overlap(source)
    enable_passwords(cell, [source])
    expected = history.ask(source)
    cell.save_snapshot(source, "etcd.db")
    cell.kill(source)

    [kiva] = cell.cluster("x")
    cell.start_kiva(kiva, flags=["--restore-from=etcd.db"])
    cell.await_serving(kiva)
    cell.save_snapshot(kiva, "kiva.db")
    history.verify(cell, expected, [kiva])

    cell.restore("kiva.db", [source])
    cell.start_etcd(source)
    history.verify(cell, expected, [source])


CASES = [etcdutl, restore_from, round_trip]
