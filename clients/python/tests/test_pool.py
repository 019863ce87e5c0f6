"""Connections under bursts, cancellation and proxies."""

import asyncio
import os
import unittest
from concurrent.futures import ThreadPoolExecutor

from fixtures import ADDRESSES, Case
from kiva_client import AsyncClient, Commit, TooLargeError, Transaction
from kiva_client._http import Response
from kiva_client._lane import Places


class Pool(Case):
    def test_a_burst_stays_within_the_bound(self) -> None:
        client = self.connect(self.proxy.address, max_connections=5)

        def write_and_read(number: int) -> int:
            client.put(self.key(number), number)
            return client.get_int(self.key(number))

        with ThreadPoolExecutor(40) as threads:
            self.assertEqual(list(threads.map(write_and_read, range(80))), list(range(80)))
        self.assertLessEqual(self.proxy.connections, 5)

    def test_commits_that_wait_leave_a_connection_for_reads(self) -> None:
        client = self.connect(self.proxy.address, max_connections=3)
        self.proxy.faults["commit"] = 3 * ["hold"]
        with ThreadPoolExecutor(3) as threads:
            adds = threads.map(lambda _: client.add(self.key("n"), 1), range(3))
            while self.proxy.methods().count("begin") < 3 or not self.proxy.commits():
                client.get(self.key("n"))
            self.assertEqual([client.get_int(self.key("n")) for _ in range(3)], [0, 0, 0])
            self.proxy.released.set()
            list(adds)
        self.assertEqual(self.stored("n"), b"3")
        self.assertNotIn("settle", self.proxy.methods())

    def test_a_connection_that_a_proxy_has_closed_costs_no_attempt(self) -> None:
        attempts = []

        def body(txn: Transaction) -> None:
            attempts.append(txn.get(self.key("a")))
            self.proxy.close_connections()
            txn.put(self.key("a"), 1)

        self.client.run(body)
        self.assertEqual(attempts, [None])

    def test_nginx_with_its_default_settings(self) -> None:
        client = self.connect(os.environ["KIVA_TEST_NGINX_ADDRESS"])
        events = client.watch(prefix=self.prefix)
        next(events)
        client.put(self.key("a"), bytes(200_000))
        commit = next(event for event in events if isinstance(event, Commit))
        self.assertEqual(commit.changes[0].value, client.get(self.key("a")))
        self.assertRaises(TooLargeError, client.put, self.key("a"), bytes(5 << 20))
        self.assertGreater(client.timestamp(), commit.commit_ts)
        self.assertIsNotNone(client.cluster_id)


class AsyncPool(Pool):
    is_async = True

    def test_concurrent_gets_are_one_request_even_if_the_first_is_cancelled(self) -> None:
        self.store({number: number for number in range(0, 2000, 100)})

        async def main() -> list[int]:
            async with AsyncClient(self.proxy.address) as client:
                reader = client.snapshot()
                gets = [asyncio.create_task(reader.get_int(self.key(it))) for it in range(2000)]
                await asyncio.sleep(0)
                gets[0].cancel()
                return await asyncio.gather(*gets[1:])

        self.assertEqual(asyncio.run(main()), [it * (it % 100 == 0) for it in range(1, 2000)])
        self.assertEqual(self.proxy.methods(), ["get"])

    def test_gets_that_are_too_large_together_are_sent_alone(self) -> None:
        self.store({1: 1, 2: 2})
        self.proxy.faults["get"] = ["413"]

        async def main() -> list[int]:
            async with AsyncClient(self.proxy.address) as client:
                reader = client.snapshot()
                return await asyncio.gather(*(reader.get_int(self.key(it)) for it in (1, 2)))

        self.assertEqual(asyncio.run(main()), [1, 2])

    def test_cancelled_calls_leave_neither_answers_nor_taken_connections(self) -> None:
        self.store({"cancelled": 1, "wanted": 2})
        client = AsyncClient(ADDRESSES, max_connections=3)

        async def main() -> None:
            for turns in range(20):
                calls = [asyncio.create_task(client.get(self.key("cancelled"))) for _ in range(5)]
                for _ in range(turns):
                    await asyncio.sleep(0)
                for call in calls:
                    call.cancel()
                self.assertEqual(await client.get(self.key("wanted")), b"2")

        # The client also outlives its first event loop.
        asyncio.run(main())
        asyncio.run(main())


class Lanes(unittest.TestCase):
    def test_the_rivals_for_a_hot_key_let_others_pass(self) -> None:
        lane = Places(0)
        signals = [asyncio.Event() for _ in range(100)]
        for number, granted in enumerate(signals):
            keys = [b"order %d" % number, b"hot" if number < 99 else b"cold"]
            self.enterContext(lane.waiting(granted, keys))
        for _ in range(4):
            lane.release()
        self.assertEqual([at for at, it in enumerate(signals) if it.is_set()], [0, 1, 2, 99])


class Http(unittest.TestCase):
    def test_an_answer_may_arrive_in_any_pieces(self) -> None:
        ok = b"HTTP/1.1 200 OK\r\n"
        chunks = b"1;x\r\n{\r\n1\r\n}\r\n0\r\nA: b\r\n\r\n"
        for answer, is_reusable in [
            (b"HTTP/1.1 100 Continue\r\n\r\n" + ok + b"Content-Length: 2\r\n\r\n{}", True),
            (ok + b"Transfer-Encoding: chunked\r\n\r\n" + chunks, True),
            (ok + b"content-length:2\r\nConnection: Close\r\n\r\n{}", False),
            (ok + b"\r\n{}", False),
        ]:
            for size in range(1, len(answer) + 1):
                response = Response()
                for offset in range(0, len(answer), size):
                    self.assertFalse(response.is_complete)
                    response.feed(answer[offset : offset + size])
                if not response.is_complete:
                    response.feed(b"")
                found = (response.status, response.body, response.is_reusable)
                self.assertEqual(found, (200, b"{}", is_reusable))
