"""Cases in which Kiva follows a running etcd, and takes over or refuses to."""

import contextlib
import signal
import ssl
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from cell import Cell, CellError, Member, expect, expect_words
from gateway import CALL_ERRORS, ROOT, Json, RefusedError, put_request, revision_of
from history import LEASE_SECONDS, History, enable_passwords
from writer import Writer

TAKEOVER_KEY = "/kiva/takeover"
USER = ":".join(ROOT)
# Writes on each side of a takeover.
WRITES = 20
LARGE_KEYS = 20_000
LARGE_LEASES = 2_000


def founded(cell: Cell) -> None:
    """A rehearsal changes nothing, and the takeover warns if etcd still answers reads."""
    source = cell.founded("abc")
    history = History(source[0])
    kiva = _follow(cell, "xyz", source)
    history.write(source[1])
    cell.await_revision(history.revision, *kiva)
    history.compact(source[1])
    cell.succeed(*_command(cell, kiva, "--check"))
    _expect_unchanged(cell, source[0], kiva)

    with _under_writes(cell, history, source, kiva):
        output = cell.succeed(*_command(cell, kiva, "--yes"))
        for compared in "keys", "leases", "users":
            expect_words(output, compared)
        with contextlib.suppress(RefusedError):
            source[0].client.get("any")
            expect_words(output, "reads")
        # A repetition by a script does no harm.
        cell.succeed(*_command(cell, kiva, "--yes"))
        # Compactions are not copied.
        history.compact(kiva[0])


def large(cell: Cell) -> None:
    """The comparison of many keys and leases does not lengthen the pause."""
    source, history, kiva = _single_pair(cell)
    for batch in range(LARGE_KEYS // 100):
        puts = [put_request(f"/large/{batch}/{count}", "x" * 200) for count in range(100)]
        source.client.call("kv/txn", success=puts)
    for _ in range(LARGE_LEASES):
        source.client.call("lease/grant", TTL=LEASE_SECONDS)
    with _under_writes(cell, history, [source], [kiva]):
        cell.succeed(*_command(cell, [kiva], "--yes"))


def passwords(cell: Cell) -> None:
    """A grown cluster, whose users change, and whose followed member is killed."""
    first, *source = cell.grown("abc")
    history = History(first)
    enable_passwords(cell, [first, *source])
    [careless] = cell.cluster("w")
    cell.expect_no_start(careless, "--follow-user", f"--follow={first.url}")
    kiva = _follow(cell, "xyz", [first, *source], f"--follow-user={USER}")
    cell.await_revision(first.client.put("/followed"), *kiva)
    cell.kill(first)
    cell.await_serving(*source)
    history.write(source[0])

    unprivileged = cell.run(*_command(cell, kiva, "--yes", user="c0-ann:first"))
    expect(unprivileged.returncode != 0, "a user without the role root has taken over")
    _expect_unchanged(cell, source[0], kiva)
    with _under_writes(cell, history, source, kiva):
        cell.succeed(*_command(cell, kiva, "--yes"))


def learner(cell: Cell) -> None:
    """The first of the named members is a learner, and an overlapping change arrives by watch."""
    source = cell.founded("a")
    unpromoted = cell.add_learner(source, "b")
    history = History(source[0])
    kiva = _follow(cell, "x", [unpromoted, *source])
    history.write_overlap(source[0])
    with _under_writes(cell, history, source, kiva):
        cell.succeed(*_command(cell, kiva, "--yes"))


def tls_and_key(cell: Cell) -> None:
    """etcd demands a certificate, and the takeover is asked for by the key."""
    member = cell.member("a", _certificates(cell))
    tls = ["--cert-file=node.pem", "--key-file=node.key", "--trusted-ca-file=ca.pem"]
    member.configure([member], *tls, "--client-cert-auth")
    cell.start_etcd(member)
    cell.await_serving(member)
    history = History(member)
    [careless] = cell.cluster("w", "--follow-cacert=ca.pem")
    cell.expect_no_start(careless, "--follow-cert", f"--follow={member.url}")
    follow_tls = ["--follow-cacert=ca.pem", "--follow-cert=node.pem", "--follow-key=node.key"]
    kiva = _follow(cell, "x", [member], *follow_tls)
    history.write(member)
    with _under_writes(cell, history, [member], kiva):
        kiva[0].client.put(TAKEOVER_KEY, "now")


def killed(cell: Cell) -> None:
    """Both clusters lose their power, and etcd is back first."""
    source = cell.founded("abc")
    history = History(source[0])
    kiva = _follow(cell, "xyz", source)
    history.write(source[0])
    cell.kill(*source, *kiva)
    cell.start_etcd(*source)
    cell.await_serving(*source)
    history.write(source[0])
    cell.start_kiva(*kiva)
    cell.await_revision(history.revision, *kiva)
    with _under_writes(cell, history, source, kiva):
        cell.succeed(*_command(cell, kiva, "--yes"))


def lost(cell: Cell) -> None:
    """Without etcd only `--force` takes over, with what has arrived."""
    source, history, kiva = _single_pair(cell)
    expected = history.ask(source)
    cell.kill(source)
    _expect_refusals(cell, kiva, "force")
    cell.succeed(*_command(cell, [kiva], "--force", "--yes"))
    history.verify(cell, expected, [kiva])


def alarmed(cell: Cell) -> None:
    """An etcd that reports corruption is refused; one that has exceeded its quota is not."""
    source, history, kiva = _single_pair(cell)
    expected = history.ask(source)
    source.raise_alarm("CORRUPT")
    _expect_refusals(cell, kiva, "CORRUPT")
    expect(len(_alarms(source)) == 1, "a refused takeover has changed etcd's alarms")
    _disarm(source)
    source.raise_alarm("NOSPACE")
    cell.succeed(*_command(cell, [kiva], "--yes"))
    expect(not source.takes_writes(), "etcd takes deletes after the takeover")
    history.verify(cell, expected, [kiva])


def disarmed(cell: Cell) -> None:
    """The operator returns to etcd after a takeover, and later repeats it."""
    source, history, kiva = _single_pair(cell)
    kiva.client.put(TAKEOVER_KEY, "now")
    _disarm(source)
    history.write(source)
    cell.pause("etcd serves", source.takes_writes)
    _expect_refusals(cell, kiva, "etcd has")
    expect(source.takes_writes(), "a refused takeover has stopped etcd")


def stalled(cell: Cell) -> None:
    """A takeover times out while etcd stalls. The operator stays, and later repeats it."""
    source, history, kiva = _single_pair(cell)
    with _stall(cell, source), contextlib.suppress(*CALL_ERRORS):
        replace(kiva.client, timeout_seconds=2).put(TAKEOVER_KEY, "now")
        raise CellError("took over from an etcd that does not answer")
    # The takeover may still complete, since it was asked for a moment ago.
    cell.pause("etcd runs", lambda: source.client.call("maintenance/status"))
    _disarm(source)
    cell.pause("etcd serves", source.takes_writes)
    history.write(source)
    expected = history.ask(source)
    if kiva.takes_writes():
        _expect_refusals(cell, kiva, "etcd has")
        expect(source.takes_writes(), "a refused takeover has stopped etcd")
    else:
        kiva.client.put(TAKEOVER_KEY, "now")
        history.verify(cell, expected, [kiva])


def abandoned(cell: Cell) -> None:
    """Kiva dies during a takeover. Its next start leaves etcd alone, until it is asked again."""
    source, history, kiva = _single_pair(cell)
    with _stall(cell, source), ThreadPoolExecutor() as background:
        request = background.submit(kiva.client.put, TAKEOVER_KEY, "now")
        try:
            cell.pause("no takeover succeeds", lambda: not request.done() or request.exception())
        finally:
            cell.kill(kiva)
    cell.pause("etcd runs", lambda: source.client.call("maintenance/status"))
    _disarm(source)
    history.write(source)

    cell.start_kiva(kiva)
    cell.await_revision(history.revision, kiva)
    _expect_unchanged(cell, source, [kiva])
    with _under_writes(cell, history, [source], [kiva]):
        cell.succeed(*_command(cell, [kiva], "--yes"))


def restored(cell: Cell) -> None:
    """etcd is restored with the same flags, and so the same id, and passes Kiva's revision."""
    source, kiva = _restore_source(cell, while_down=False)
    _expect_refusals(cell, kiva, "restored|differ")
    _expect_unchanged(cell, source, [kiva])


def restored_unseen(cell: Cell) -> None:
    """The same while Kiva is down, so that it never sees the revision fall."""
    source, kiva = _restore_source(cell, while_down=True)
    _expect_refusals(cell, kiva, "restored|differ")
    _expect_unchanged(cell, source, [kiva])


def compacted(cell: Cell) -> None:
    """etcd compacts revisions that Kiva has missed."""
    source, history, kiva = _single_pair(cell)
    cell.stop(kiva)
    history.write(source)
    source.client.call("kv/compaction", revision=history.revision, physical=True)
    cell.start_kiva(kiva)
    cell.await_revision(1, kiva)
    _expect_refusals(cell, kiva, "compacted")
    _expect_unchanged(cell, source, [kiva])


def too_old(cell: Cell) -> None:
    """A version that cannot be followed is refused at the start."""
    [source] = cell.founded("a")
    [kiva] = cell.cluster("x")
    cell.expect_no_start(kiva, r"3\.5", f"--follow={source.url}")
    expect(source.takes_writes(), "etcd has stopped")


def _follow(cell: Cell, names: str, source: Sequence[Member], *flags: str) -> list[Member]:
    kiva = cell.cluster(names, "--follow=" + ",".join(it.url for it in source), *flags)
    cell.start_kiva(*kiva)
    cell.await_revision(source[-1].client.revision(), *kiva)
    return kiva


def _single_pair(cell: Cell) -> tuple[Member, History, Member]:
    """Returns one member of etcd, its history, and one of Kiva that has caught up."""
    [source] = cell.founded("a")
    history = History(source)
    [kiva] = _follow(cell, "x", [source])
    cell.await_revision(source.client.put("/followed"), kiva)
    return source, history, kiva


def _command(cell: Cell, kiva: Sequence[Member], *flags: str, user: str = USER) -> list[str]:
    endpoints = ",".join(member.url for member in kiva)
    return [str(cell.kiva), "etcd", "takeover", "--endpoints", endpoints, "--user", user, *flags]


@contextlib.contextmanager
def _under_writes(
    cell: Cell, history: History, source: Sequence[Member], kiva: Sequence[Member]
) -> Iterator[None]:
    """Runs a writer and a watch around a takeover, and then compares both sides."""
    first = revision_of(source[0].client.get("any")) + 1
    with kiva[0].client.watch(first) as watch:
        with Writer(source[-1], kiva[-1]) as writer:
            cell.until("the writer runs", lambda: len(writer.writes) >= WRITES)
            expect(writer.count_on_kiva() == 0, "Kiva has taken writes before the takeover")
            asked = time.monotonic()
            yield
            cell.until("the writer has moved", lambda: writer.count_on_kiva() >= WRITES)
        last = writer.writes[-1].revision
        events = watch.events_until(last)
    cell.pause_seconds = writer.pause_seconds(since=asked)
    writer.expect_all_in(events)
    revisions = [int(event["kv"]["mod_revision"]) for event in events]
    expect(revisions == list(range(first, last + 1)), f"a watch has seen {revisions}")
    for member in source:
        expect(not member.takes_writes(), f"{member.process} takes writes after the takeover")

    # Some versions answer no questions under the alarm.
    _disarm(source[0])
    cell.await_serving(source[0])
    expected = history.ask(source[0])
    cell.kill(*source)
    history.verify(cell, expected, kiva, revision=last)


def _expect_refusals(cell: Cell, kiva: Member, reason: str) -> None:
    """Asks for a takeover in each way, and expects the reason."""
    try:
        kiva.client.put(TAKEOVER_KEY, "now")
    except RefusedError as refusal:
        expect_words(str(refusal), reason)
    else:
        raise CellError(f"the put of {TAKEOVER_KEY} has succeeded")
    for flag in "--check", "--yes":
        done = cell.run(*_command(cell, [kiva], flag))
        expect(done.returncode != 0, f"takeover {flag} has succeeded:\n{done.stdout}")
        expect_words(done.stdout, reason)


def _expect_unchanged(cell: Cell, source: Member, kiva: Sequence[Member]) -> None:
    cell.pause("etcd serves", lambda: source.takes_writes() and not _alarms(source))
    expect(not any(member.takes_writes() for member in kiva), "Kiva serves beside etcd")


def _restore_source(cell: Cell, *, while_down: bool) -> tuple[Member, Member]:
    """Undoes three followed writes, and makes five others. Returns etcd and Kiva."""
    source, _, kiva = _single_pair(cell)
    cell.save_snapshot(source, "snapshot.db")
    for count in range(3):
        cell.await_revision(source.client.put(f"/undone/{count}"), kiva)
    if while_down:
        cell.stop(kiva)
    cell.stop(source)
    cell.restore("snapshot.db", [source])
    cell.start_etcd(source)
    cell.await_serving(source)
    cell.pause("etcd serves", source.takes_writes)
    for count in range(5):
        source.client.put(f"/new/{count}")
    if while_down:
        cell.start_kiva(kiva)
        cell.await_revision(1, kiva)
    return source, kiva


@contextlib.contextmanager
def _stall(cell: Cell, member: Member) -> Iterator[None]:
    cell.send(signal.SIGSTOP, member)
    yield
    cell.send(signal.SIGCONT, member)


def _alarms(member: Member) -> list[Json]:
    alarms: list[Json] = member.client.call("maintenance/alarm").get("alarms", [])
    return alarms


def _disarm(member: Member) -> None:
    for alarm in _alarms(member):
        member.client.call("maintenance/alarm", action="DEACTIVATE", **alarm)


def _certificates(cell: Cell) -> ssl.SSLContext:
    """Creates a CA and one certificate, and returns a client's context with them."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    cell.succeed(*f"{new} -keyout ca.key -out ca.pem -subj /CN=ca".split())
    signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
    node = "-keyout node.key -out node.pem -subj /CN=node -addext subjectAltName=IP:127.0.0.1"
    cell.succeed(*f"{new} {signed} {node}".split())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cell.folder / "ca.pem")
    context.load_cert_chain(cell.folder / "node.pem", cell.folder / "node.key")
    return context


# Cases that measure the writers' pause.
MEASURED = [founded, large, passwords, learner, tls_and_key, killed, abandoned]
CASES = [*MEASURED, lost, alarmed, disarmed, stalled, restored, restored_unseen, compacted]
