"""Reads, writes and conflicts, with both clients."""

import asyncio
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from numbers import Number
from typing import Any
from unittest import mock

from fixtures import ADDRESSES, Case
from kiva_client import (
    JSON,
    AsyncClient,
    AsyncTransaction,
    ConflictError,
    InvalidError,
    Isolation,
    Subspace,
    TooLargeError,
    Transaction,
)


@Number.register
class Scalar(bytearray):
    """A number that also shows its memory, like those of NumPy."""


class Transactions(Case):
    def attempts(
        self, read: Callable[[Transaction], object], name: str, isolation: Isolation
    ) -> int:
        """Counts the attempts of a transaction whose rival writes a key after the first read."""
        starts = []

        def body(txn: Transaction) -> None:
            read(txn)
            starts.append(txn.start_ts)
            if len(starts) == 1:
                self.store({name: "rival"})
            txn.put(b"result/" + self.prefix, "done")

        self.client.run(body, isolation=isolation)
        return len(starts)

    def test_a_transaction_reads_its_own_writes_as_they_are_committed(self) -> None:
        self.store({"gone": 1, "sum": 2**60, "low": 5, "high": 5})
        keys = [self.key(it) for it in ("gone", "sum", "low", "high", "new", "empty", b"\xff\0")]
        expected = [None, b"%d" % (2**60 + 1), b"-3", b"5", b"7", b"", b"\x80\n"]

        def body(txn: Transaction) -> list[bytes | None]:
            txn.delete(keys[0])
            txn.add(keys[1], 3)
            txn.add(keys[1], -2)
            txn.min(keys[2], -3)
            txn.max(keys[3], 4)
            txn.min(keys[4], 7)
            txn.put(keys[5], "")
            txn.put(keys[6], b"\x80\n")
            return txn.get_many(keys)

        self.assertEqual(self.client.run(body), expected)
        self.assertEqual(self.client.snapshot().get_many(keys), expected)
        self.assertEqual(self.proxy.methods(), ["get", "commit", "get"])
        self.assertEqual(self.proxy.connections, 1)

    def test_a_commit_timestamp_is_readable_only_after_the_commit(self) -> None:
        def body(txn: Transaction) -> Transaction:
            txn.put_commit_ts(self.key("ts"))
            self.assertRaises(InvalidError, txn.get, self.key("ts"))
            return txn

        txn = self.client.run(body)
        self.assertEqual(self.client.snapshot().get_int(self.key("ts")), txn.commit_ts)
        self.assertRaises(InvalidError, txn.put, self.key("ts"), "too late")

    def test_a_snapshot_keeps_its_timestamp(self) -> None:
        self.store({"a": "old"})
        ts = self.client.timestamp()
        lazy = self.client.snapshot()
        lazy.get(self.key("b"))
        self.store({"a": "new"})
        self.assertEqual(self.client.snapshot(ts).get(self.key("a")), b"old")
        self.assertEqual(lazy.get(self.key("a")), b"old")

    def test_scans_agree_with_a_dictionary_across_pages(self) -> None:
        choices = random.Random(1)
        self.store({f"{it:03}": it for it in range(0, 600, 2)})
        model = {self.key(f"{it:03}"): it for it in range(0, 600, 2)}

        def body(txn: Transaction) -> None:
            for _ in range(60):
                key = self.key(f"{choices.randrange(610):03}")
                if choices.random() < 0.5:
                    txn.delete(key)
                    model.pop(key, None)
                else:
                    txn.add(key, 1000)
                    model[key] = model.get(key, 0) + 1000
                start = self.key(f"{choices.randrange(200):03}")
                end = self.key(f"{choices.randrange(150, 620):03}")
                reverse = choices.random() < 0.5
                limit = choices.choice([None, None, 0, 1, 128, 150])
                keys = sorted((it for it in model if start <= it < end), reverse=reverse)
                self.assertEqual(
                    list(txn.scan(start, end, reverse=reverse, limit=limit)),
                    [(it, b"%d" % model[it]) for it in keys[:limit]],
                )

        self.client.run(body)

    def test_a_prefix_may_end_with_the_largest_byte(self) -> None:
        self.store({b"a\xfe": 1, b"a\xff": 2, b"a\xff\xff": 3, b"b": 4})
        pairs = self.client.snapshot().scan(prefix=self.key(b"a\xff"))
        self.assertEqual([value for _, value in pairs], [b"2", b"3"])

    def test_only_a_serializable_transaction_conflicts_with_its_reads(self) -> None:
        self.assertEqual(self.attempts(lambda txn: txn.get(self.key("a")), "a", "snapshot"), 1)
        self.assertEqual(self.attempts(lambda txn: txn.get(self.key("b")), "b", "serializable"), 2)
        self.assertIn("retry", self.proxy.commits()[-1])

    def test_a_scan_conflicts_only_with_the_pages_that_it_has_fetched(self) -> None:
        self.store({f"{it:03}": it for it in range(300)})
        cases: list[tuple[bool, int | None, str, int]] = [
            (False, None, "127", 2),
            (False, None, "127+", 1),
            (True, None, "172", 2),
            (True, None, "171+", 1),
            (False, 2, "001+", 1),
            (False, 2, "000+", 2),
        ]
        for reverse, limit, name, attempts in cases:

            def read(txn: Transaction, reverse: bool = reverse, limit: int | None = limit) -> None:
                next(txn.scan(prefix=self.prefix, reverse=reverse, limit=limit))

            self.assertEqual(self.attempts(read, name, "serializable"), attempts, name)

    def test_a_retry_that_fails_or_only_reads_releases_its_reservation(self) -> None:
        def body(txn: Transaction) -> None:
            value = txn.get_int(self.key("a"))
            if value % 2 == 0:
                self.store({"a": value + 1})
                txn.put(self.key("a"), -1)
            elif value == 3:
                txn.put(self.key("a"), -1)
                raise LookupError

        self.client.run(body)
        self.store({"a": 2})
        self.assertRaises(LookupError, self.client.run, body)
        self.assertEqual(self.proxy.methods(), 2 * ["get", "commit", "begin", "get", "commit"])
        for begin, release in (self.proxy.calls[2:5:2], self.proxy.calls[7:10:2]):
            self.assertEqual(release[1]["retry"], begin[1]["retry"])
            self.assertEqual(release[1]["mutations"], [])
        self.assertEqual(self.stored("a"), b"3")

    def test_the_timeout_of_a_run_counts_the_time_in_its_body(self) -> None:
        attempts = []

        def body(txn: Transaction) -> None:
            value = txn.get(self.key("a"))
            self.store({"a": "rival"})
            txn.put(self.key("a"), "own")
            attempts.append(value)

        for module in ("_calls", "_run"):
            clock = mock.patch(f"kiva_client.{module}.monotonic", lambda: 100 * len(attempts))
            self.enterContext(clock)
        self.assertRaises(ConflictError, self.client.run, body)
        self.assertEqual(len(attempts), 1)
        self.assertRaises(ConflictError, self.client.run, body, timeout=150)
        self.assertEqual(len(attempts), 3)
        self.assertEqual(self.stored("a"), b"rival")

    def test_a_client_reads_and_writes_tuples_and_json_by_itself(self) -> None:
        client: Any = self.connect(ADDRESSES, codec=JSON)
        own = Subspace((self.prefix,))
        for number in (10, 9, 8):
            client.put((self.prefix, number), {"é": number})
        client.put((self.prefix + b"\0", 1), "outside")
        client.delete(own[8])
        client.put(own["count"], 1)
        client.add(own["count"], -1)
        self.assertEqual([client.get(own["count"]), client.get(own[8])], [0, None])
        self.assertEqual(self.rival.get(own[9]), '{"é":9}'.encode())
        pairs = [(*own.unpack(key), value) for key, value in client.scan(prefix=(self.prefix,))]
        self.assertEqual(pairs, [("count", 0), (9, {"é": 9}), (10, {"é": 10})])

    def test_wrong_types_are_refused_before_any_request(self) -> None:
        mistakes: list[tuple[Callable[[Any], object], list[object]]] = [
            (self.client.get, [7, None, ["a"], ("a", ["b"]), Scalar(8)]),
            (self.client.get_many, ["ab", b"ab"]),
            (lambda it: self.client.put("a", it), [1.5, None, {}, ("a",), Scalar(8)]),
            (lambda it: self.connect(ADDRESSES, codec=JSON).put("a", it), [None, b"", {1}]),
            (lambda it: self.client.add("a", it), ["1", 0.5]),
            (lambda it: self.client.scan(**it), [{"reverse": "no"}, {"limit": 1.5}, {"gte": "a"}]),
            (self.client.snapshot, ["7", 7.0]),
            (lambda it: self.connect(ADDRESSES, **it), [{"tls": True}, {"codec": "json"}]),
            (self.rival.run, [lambda txn: (yield), asyncio.sleep]),
        ]
        for call, values in mistakes:
            for value in values:
                self.assertRaises(TypeError, call, value)
        self.assertEqual(self.proxy.calls, [])

    def test_a_scan_is_named_for_the_reservation_under_any_isolation(self) -> None:
        self.attempts(lambda txn: list(txn.scan(prefix=self.prefix, limit=1)), "a", "snapshot")
        (commit,) = self.proxy.commits()
        self.assertEqual((commit["reads"], len(commit["scanned"])), ([], 1))

    def test_rivals_lose_no_update(self) -> None:
        def increment(txn: Transaction) -> None:
            txn.put(self.key("n"), txn.get_int(self.key("n")) + 1)

        client = self.connect(ADDRESSES)
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda _: client.run(increment), range(24)))
        self.assertEqual(self.stored("n"), b"24")

    def test_an_addition_conflicts_only_if_its_key_was_read(self) -> None:
        def stock_after_two_sales(is_in_stock: Callable[[Transaction], bool]) -> bytes | None:
            def sell(txn: Transaction) -> None:
                if is_in_stock(txn):
                    self.store({"stock": 0, "other": 0})
                    txn.add(self.key("stock"), -1)

            self.store({"stock": 1, "other": 1})
            self.client.run(sell)
            return self.stored("stock")

        for is_in_stock, expected in [
            (lambda txn: txn.get_int(self.key("stock")) > 0, b"0"),
            (lambda txn: list(txn.scan(prefix=self.prefix))[1].value == b"1", b"0"),
            (lambda txn: txn.get_int(self.key("other")) > 0, b"-1"),
            (lambda txn: next(txn.scan(prefix=self.prefix, limit=1)).value == b"1", b"-1"),
        ]:
            self.assertEqual(stock_after_two_sales(is_in_stock), expected)

    def test_large_values_pass_and_refusals_have_their_types(self) -> None:
        client = self.connect(ADDRESSES)
        value = random.Random(1).randbytes(300_000)
        client.run(lambda txn: txn.put(self.key("a"), value))
        self.assertEqual(client.snapshot().get(self.key("a")), value)
        with self.assertRaises(InvalidError):
            client.run(lambda txn: txn.add(self.key("a"), 1))
        with self.assertRaises(InvalidError):
            client.run(lambda txn: txn.add(self.key("b"), 2**63))
        with self.assertRaises(TooLargeError):
            client.run(lambda txn: txn.put(self.key("b"), bytes(20 << 20)))
        for addresses in ("", "localhost", "https://localhost:1", "localhost:99999"):
            self.assertRaises(InvalidError, self.connect, addresses)


class AsyncTransactions(Transactions):
    is_async = True

    def test_concurrent_first_reads_share_one_timestamp(self) -> None:
        async def body(txn: AsyncTransaction) -> int | None:
            await asyncio.gather(txn.get(self.key("a")), anext(txn.scan(prefix=self.prefix), None))
            return txn.start_ts

        async def main() -> int | None:
            async with AsyncClient(self.proxy.address) as client:
                return await client.run(body)

        start_ts = asyncio.run(main())
        sent = [fields.get("start_ts") for _, fields in self.proxy.calls]
        self.assertEqual(sent, [None, None, start_ts])
