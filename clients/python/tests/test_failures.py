"""Failover, lost commits, broken watches and TLS, with both clients."""

import os
import socket
import ssl
from pathlib import Path
from unittest import mock

from fixtures import ADDRESSES, Case, private_host
from kiva_client import (
    Change,
    Commit,
    DeniedError,
    InvalidError,
    Reset,
    Resolved,
    SnapshotPair,
    Transaction,
    UnavailableError,
    UnknownOutcomeError,
    WrongClusterError,
    tls_context,
)
from kiva_client.testing import Playground


class Failures(Case):
    def count(self, txn: Transaction) -> Transaction:
        txn.add(self.key("n"), 1)
        return txn

    def dead_address(self) -> str:
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{closed.getsockname()[1]}"

    def test_a_client_leaves_dead_and_silent_servers(self) -> None:
        self.proxy.faults["begin"] = 9 * ["silence"]
        client = self.connect([self.dead_address(), self.proxy.address, *ADDRESSES], timeout=3)
        self.assertGreater(client.timestamp(), 0)
        self.assertEqual(self.proxy.methods(), ["begin"])

    def test_an_outage_ends_at_the_timeout_and_names_the_server(self) -> None:
        address = self.dead_address()
        with self.assertRaisesRegex(UnavailableError, address):
            self.connect(address, timeout=0.05).run(self.count)

    def test_a_client_may_wait_for_ever(self) -> None:
        self.assertGreater(self.connect(ADDRESSES, timeout=float("inf")).timestamp(), 0)

    def test_a_commit_whose_answer_is_lost_is_settled_and_not_repeated(self) -> None:
        for done, fault in enumerate(["lose answer", "503"], 1):
            self.proxy.calls.clear()
            self.proxy.faults["commit"] = [fault]
            self.assertIsNotNone(self.client.run(self.count).commit_ts)
            self.assertEqual(self.proxy.methods()[:3], ["begin", "commit", "settle"])
            self.assertEqual(len(self.proxy.commits()), 1)
            self.assertEqual(self.stored("n"), b"%d" % done)

    def test_a_lost_commit_is_rolled_back_and_the_body_runs_again(self) -> None:
        self.proxy.faults["commit"] = ["lose request"]
        self.client.run(self.count)
        self.assertEqual(self.proxy.methods(), ["begin", "commit", "settle", "begin", "commit"])
        first, second = self.proxy.commits()
        self.assertLess(first["start_ts"], second["start_ts"])
        self.assertEqual(self.stored("n"), b"1")

    def test_a_commit_that_cannot_be_settled_says_how_to_ask_later(self) -> None:
        self.proxy.faults = {"commit": ["lose answer"], "settle": ["403"]}
        with self.assertRaises(UnknownOutcomeError) as caught:
            self.client.run(self.count)
        self.assertIsInstance(caught.exception.__cause__, DeniedError)
        self.assertIsNotNone(self.client.settle(caught.exception.start_ts, caught.exception.key))

    def test_a_broken_watch_delivers_each_commit_once(self) -> None:
        after = self.client.timestamp()
        for value in range(3):
            self.store({"a": value})
        self.proxy.faults["watch"] = ["commit", "resolved", "503", "commit"]
        changes: list[Change] = []
        for event in self.client.watch(prefix=self.prefix, after=after, old_values=True):
            if isinstance(event, Commit):
                changes += event.changes
                if changes[-1].value is None:
                    break
                if changes[-1].value == b"2":
                    self.rival.run(lambda txn: txn.delete(self.key("a")))
        values = [None, b"0", b"1", b"2", None]
        self.assertEqual(changes, [Change(self.key("a"), *it) for it in zip(values[1:], values)])
        self.assertEqual(self.proxy.methods().count("watch"), 5)

    def test_a_broken_snapshot_starts_again_after_a_reset(self) -> None:
        self.store({"a": 1, "b": 2})
        self.proxy.faults["watch"] = ["snapshot"]
        client = self.connect([self.proxy.address, *ADDRESSES])
        events = client.watch(self.key("a"), self.key("z"), snapshot=True)
        first = next(events)
        assert isinstance(first, SnapshotPair)
        second = SnapshotPair(first.ts, self.key("b"), b"2")
        expected = [Reset(self.key("a"), self.key("z")), first, second, Resolved(first.ts)]
        self.assertEqual([next(events) for _ in expected], expected)

    def test_a_watch_ends_when_it_is_refused_or_closed(self) -> None:
        self.assertRaises(InvalidError, next, self.client.watch(after=2**63))
        events = self.client.watch(prefix=self.prefix)
        next(events)
        self.client.close()
        self.assertRaises(InvalidError, next, events)
        self.assertEqual(self.proxy.methods(), ["watch", "watch"])

    def test_a_client_and_its_watch_stay_with_their_cluster(self) -> None:
        host = f"--host={private_host()}"
        with Playground(host, port=2379) as first:
            client = self.connect(first.address)
            events = client.watch()
            next(events)
        address = self.enterContext(Playground(host, port=2379)).address
        self.assertRaises(WrongClusterError, list, events)
        self.assertRaisesRegex(WrongClusterError, "after a restore", client.put, "a", 1)
        restarted = self.connect(address, cluster_id=client.cluster_id)
        self.assertRaises(WrongClusterError, restarted.get, "a")

        self.store({"a": 1})
        mixed = self.connect([address, *ADDRESSES], cluster_id=self.rival.cluster_id)
        self.assertEqual(mixed.get_int(self.key("a")), 1)

    def test_a_hold_stays_behind_what_the_consumer_has_received(self) -> None:
        name = self.prefix.decode()
        received: list[int] = []
        self.enterContext(mock.patch("kiva_client._feed.monotonic", lambda: 60 * len(received)))
        events = self.client.watch(prefix=self.prefix, hold=name, hold_ttl=90)
        while len(received) < 4:
            event = next(events)
            assert isinstance(event, Resolved)
            received.append(event.ts)
        self.client.release(name)
        holds = [(it["ts"], it["ttl_seconds"]) for _, it in self.proxy.calls if "name" in it]
        self.assertEqual(holds, [*((received[at], 90) for at in (0, 0, 0, 1)), (None, 0)])

    def test_tls_needs_a_certificate_and_keyspaces_are_apart(self) -> None:
        address = os.environ["KIVA_TEST_TLS_ADDRESS"]
        certs = Path(os.environ["KIVA_TEST_CERTS"])
        tls = tls_context(certs / "ca.pem", certs / "client.pem", certs / "client-key.pem")
        shop = self.connect(address, tls=tls, keyspace="shop")
        shop.run(self.count)
        self.assertEqual(shop.snapshot().get_int(self.key("n")), 1)
        pair = next(shop.watch(prefix=self.prefix, snapshot=True))
        self.assertIsInstance(pair, SnapshotPair)
        self.assertIsNone(self.connect(address, tls=tls).snapshot().get(self.key("n")))

        self.assertRaisesRegex(InvalidError, "pass tls=", self.connect(address).timestamp)
        plain = self.connect(ADDRESSES, tls=tls, timeout=2)
        self.assertRaisesRegex(UnavailableError, "has no TLS", plain.timestamp)
        anonymous = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        with self.assertRaisesRegex(UnavailableError, "certificate verify failed"):
            self.connect(address, tls=anonymous, timeout=1).timestamp()
        anonymous.load_verify_locations(certs / "ca.pem")
        self.assertRaises(DeniedError, self.connect(address, tls=anonymous).timestamp)


class AsyncFailures(Failures):
    is_async = True
