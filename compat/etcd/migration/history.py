"""A varied history, and the comparison of Kiva's answers about it with etcd's own."""

import functools
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from cell import Cell, CellError, Member, expect
from gateway import (
    ALL_KEYS,
    ROOT,
    Client,
    Json,
    RefusedError,
    encode,
    prefix,
    put_request,
    revision_of,
)

# Longer than any cell, so that no lease ends by itself.
LEASE_SECONDS = 3600
KEPT_REVISIONS = 12


@dataclass
class Answers:
    """Answers of a member by question, about the keys up to a revision."""

    revision: int
    by_question: dict[str, object]


class History:
    """Writes in chapters, each with keys, leases, users and roles of its own."""

    def __init__(self, member: Member) -> None:
        """Writes the first chapter, and compacts a part of it."""
        self._chapters: list[str] = []
        self._leases: list[str] = []
        self._has_overlap = False
        self.revision = 0
        client = member.client
        client.call("auth/user/add", name=ROOT[0], password=ROOT[1])
        client.call("auth/role/add", name="root")
        client.call("auth/user/grant", user=ROOT[0], role="root")
        self.write(member)
        self.compact(member)

    def compact(self, member: Member) -> None:
        """Compacts up to the middle of the last chapter."""
        self._compacted = self.revision - KEPT_REVISIONS
        member.client.call("kv/compaction", revision=self._compacted, physical=True)

    def write(self, member: Member) -> None:
        chapter = f"c{len(self._chapters)}"
        self._chapters.append(chapter)
        _write_users(member.client, chapter)
        _write_keys(member.client, f"/{chapter}/")
        self._write_leases(member.client, f"/{chapter}/")
        self.revision = member.client.put(f"/{chapter}/end")

    def write_overlap(self, member: Member) -> None:
        """Puts and deletes keys in one revision, which etcd admits if the range has no end."""
        client = member.client
        client.put("~old", "before")
        client.put("~other", "before")
        puts = [
            put_request("~old", "within"),
            put_request("~new", "within"),
            put_request("/kept", "within"),
        ]
        delete = {"request_delete_range": {"key": encode("~"), "range_end": encode("\0")}}
        client.call("kv/txn", success=[*puts, delete])
        client.put("~old", "after")
        self.revision = client.put("~new", "after")
        self._has_overlap = True

    def _write_leases(self, client: Client, folder: str) -> None:
        grants = [client.call("lease/grant", TTL=LEASE_SECONDS + it) for it in range(4)]
        self._leases += [grant["ID"] for grant in grants]
        kept, other, revoked, _without_keys = self._leases[-4:]
        for key, lease in ("a", kept), ("b", kept), ("c", kept), ("d", revoked), ("e", revoked):
            client.put(f"{folder}leased/{key}", "first", lease=lease)
        client.put(f"{folder}leased/b", "moved", lease=other)
        client.put(f"{folder}leased/c", "detached")
        client.call("lease/revoke", ID=revoked)

    def ask(self, member: Member, revision: int | None = None) -> Answers:
        """Asks about everything up to a revision, by default the latest. Changes nothing."""
        client = member.client
        last = revision or revision_of(client.get("any"))
        questions: dict[str, Callable[[], object]] = {}

        def add(question: str, path: str, **request: object) -> None:
            questions[question] = functools.partial(client.call, path, **request)

        for old in [*range(self._compacted - 1, self.revision + 1), last]:
            add(f"the keys at revision {old}", "kv/range", **ALL_KEYS, revision=old)
        questions["the events of a watch"] = functools.partial(self._events, client, last)
        questions["the leases"] = functools.partial(_lease_ids, client)
        for lease in self._leases:
            questions[f"the lease {lease}"] = functools.partial(_lease, client, lease)
        add("the users", "auth/user/list")
        add("the roles", "auth/role/list")
        questions["a read without a login"] = lambda: Client(client.port, None, client.tls).get("a")
        for chapter in self._chapters:
            for name in "ann", "bob", "gone", "certified":
                add(f"the user {chapter}-{name}", "auth/user/get", name=f"{chapter}-{name}")
            for name in "reader", "writer", "gone":
                add(f"the role {chapter}-{name}", "auth/role/get", role=f"{chapter}-{name}")
            for name, password in ("ann", "first"), ("bob", "first"), ("bob", "second"):
                user = replace(client, user=(f"{chapter}-{name}", password))
                rights = functools.partial(_rights, user, f"/{chapter}/")
                questions[f"the rights of {user.user}"] = rights
        return Answers(last, {text: _answer(question) for text, question in questions.items()})

    def _events(self, client: Client, last: int) -> list[Json]:
        with client.watch(self._compacted + 1) as watch:
            events = watch.events_until(last)
        if not self._has_overlap:
            return events
        # Kiva has one change of a key in a revision, so only the outcome counts.
        latest = {(int(it["kv"]["mod_revision"]), it["kv"]["key"]): it for it in events}
        outcomes = [event for _, event in sorted(latest.items())]
        return [it for it in outcomes if it.get("type") != "DELETE" or "prev_kv" in it]

    def compare(self, expected: Answers, members: Sequence[Member]) -> None:
        for member in members:
            found = self.ask(member, expected.revision).by_question
            for question, answer in expected.by_question.items():
                if found[question] != answer:
                    difference = _difference(answer, found[question])
                    raise CellError(f"{member.process} differs in {question}:\n{difference}")

    def verify(
        self, cell: Cell, expected: Answers, members: Sequence[Member], revision: int | None = None
    ) -> None:
        """Checks that members are one working cluster with etcd's answers.

        They are at etcd's last revision, unless another is given.
        """
        cell.await_serving(*members)
        _expect_one_cluster(cell, members)
        revision = revision or expected.revision
        for member in members:
            found = revision_of(member.client.get("any"))
            expect(found == revision, f"{member.process} is at revision {found}, not {revision}")
        self.compare(expected, members)

        # A client's watch resumes after the last revision that it has seen.
        with members[0].client.watch(revision + 1) as watch:
            members[-1].client.call("lease/revoke", ID=self._leases[0])
            events = watch.events_until(revision + 1)
        changes = [(event.get("type"), event["kv"]["key"]) for event in events]
        expect(changes == [("DELETE", encode("/c0/leased/a"))], f"a lease ended with {events}")


def enable_passwords(cell: Cell, members: Sequence[Member]) -> None:
    members[0].client.call("auth/enable")
    for member in members:
        cell.until(f"{member.process} has passwords", functools.partial(_logs_in, member.client))


def _logs_in(client: Client) -> bool:
    client.log_in()
    return True


def _write_keys(client: Client, folder: str) -> None:
    for value in "one", "two", "three":
        client.put(f"{folder}open/overwritten", value)
    for key in "open/again", "range/a", "range/b":
        client.put(folder + key, "short-lived")
    client.put(f"{folder}bytes/\0\xff", "".join(map(chr, range(256))) * 20)
    client.call("kv/deleterange", key=encode(f"{folder}open/again"))
    client.put(f"{folder}open/again", "reborn")
    is_missing = {"key": encode(f"{folder}txn/b"), "target": "VERSION", "version": 0}
    creates = [put_request(f"{folder}txn/b", "created"), put_request(f"{folder}txn/a", "created")]
    changes = [
        put_request(f"{folder}txn/b", "found"),
        {"request_delete_range": prefix(f"{folder}range/")},
    ]
    for _ in range(2):
        client.call("kv/txn", compare=[is_missing], success=creates, failure=changes)
    client.put(f"{folder}open/overwritten", "four")


def _write_users(client: Client, chapter: str) -> None:
    def grant(role: str, kind: str, folder: str) -> None:
        permission = {"permType": kind, **prefix(f"/{chapter}/{folder}")}
        client.call("auth/role/grant", name=f"{chapter}-{role}", perm=permission)

    for role in "reader", "writer", "gone":
        client.call("auth/role/add", name=f"{chapter}-{role}")
    grant("reader", "READ", "open/")
    grant("reader", "READ", "txn/")
    grant("writer", "READWRITE", "txn/")
    grant("gone", "READWRITE", "")
    for user, roles in ("ann", ["reader", "gone"]), ("bob", ["reader", "writer"]), ("gone", []):
        client.call("auth/user/add", name=f"{chapter}-{user}", password="first")
        for role in roles:
            client.call("auth/user/grant", user=f"{chapter}-{user}", role=f"{chapter}-{role}")
    client.call("auth/user/add", name=f"{chapter}-certified", options={"no_password": True})
    client.call("auth/user/changepw", name=f"{chapter}-bob", password="second")
    client.call("auth/user/delete", name=f"{chapter}-gone")
    client.call("auth/role/delete", role=f"{chapter}-gone")


def _answer(question: Callable[[], object]) -> object:
    """Returns an answer without its header, or the text of the refusal."""
    try:
        answer = question()
    except RefusedError as refusal:
        return str(refusal)
    if isinstance(answer, dict):
        answer.pop("header", None)
    return answer


def _lease_ids(client: Client) -> list[str]:
    return sorted(lease["ID"] for lease in client.call("lease/leases").get("leases", []))


def _lease(client: Client, lease: str) -> Json:
    found = client.call("lease/timetolive", ID=lease, keys=True)
    return {
        "granted": found.get("grantedTTL"),
        "lives": int(found.get("TTL", 0)) > LEASE_SECONDS / 2,
        "keys": sorted(found.get("keys", [])),
    }


def _rights(user: Client, folder: str) -> list[object]:
    user.log_in()
    answers = []
    for key in f"{folder}open/again", f"{folder}txn/a", f"{folder}end":
        answers.append(_answer(functools.partial(user.get, key)))
        # Rights are checked for both branches, and the one that writes never runs.
        write = functools.partial(user.call, "kv/txn", failure=[put_request(key, "never")])
        answers.append(_answer(write))
    return answers


def _difference(expected: object, found: object) -> str:
    """Shows both answers from shortly before their first difference."""
    texts = [json.dumps(answer, sort_keys=True) for answer in (expected, found)]
    pairs = enumerate(zip(*texts, strict=False))
    start = max(0, next((at for at, (one, other) in pairs if one != other), 0) - 100)
    return f"etcd: {texts[0][start:][:300]}\nKiva: {texts[1][start:][:300]}"


def _expect_one_cluster(cell: Cell, members: Sequence[Member]) -> None:
    headers = [member.client.get("any")["header"] for member in members]
    clusters = {header["cluster_id"] for header in headers}
    expect(len(clusters) == 1, f"{len(members)} members are {len(clusters)} clusters")
    expected = sorted(
        (member.name, header["member_id"], [member.peer_url], [member.url], False)
        for member, header in zip(members, headers, strict=True)
    )

    def lists_all(member: Member) -> bool:
        found = sorted(
            (it.get("name", ""), it["ID"], it["peerURLs"], it.get("clientURLs"), "isLearner" in it)
            for it in member.client.call("cluster/member/list")["members"]
        )
        if found != expected:
            raise RefusedError(f"it lists {found}, not {expected}")
        return True

    # A member that has joined votes once it has caught up.
    for member in members:
        cell.until(f"{member.process} lists all voters", functools.partial(lists_all, member))
