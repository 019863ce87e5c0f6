"""Clients that a process inherits, as the workers of `gunicorn --preload` do."""

import asyncio
import multiprocessing
import os
import signal
from collections.abc import Callable

from fixtures import Case, private_host
from kiva_client import AsyncClient, Commit, UnavailableError
from kiva_client.testing import Playground


class Fork(Case):
    def in_child(self, work: Callable[[], object]) -> None:
        child = multiprocessing.get_context("fork").Process(target=work, daemon=True)
        child.start()
        child.join(60)
        self.assertEqual(child.exitcode, 0)

    def test_a_child_connects_anew_and_the_parent_keeps_its_connection(self) -> None:
        def use_and_close() -> None:
            with self.client:
                self.client.timestamp()

        self.client.timestamp()
        self.in_child(use_and_close)
        self.client.timestamp()
        self.assertEqual(self.proxy.connections, 2)

    def test_the_same_with_asyncio(self) -> None:
        client = AsyncClient(self.proxy.address)

        async def use_and_close() -> None:
            async with client:
                await client.timestamp()

        with asyncio.Runner() as parent:
            parent.run(client.timestamp())
            self.in_child(lambda: asyncio.run(use_and_close()))
            parent.run(use_and_close())
        self.assertEqual(self.proxy.connections, 2)

    def test_an_inherited_watch_takes_no_events_from_the_parent(self) -> None:
        events = self.client.watch(prefix=self.prefix, after=self.rival.timestamp())
        self.addCleanup(events.close)
        next(events)

        def expect_first_commit() -> None:
            commit = next(event for event in events if isinstance(event, Commit))
            self.assertEqual(commit.changes[0].key, self.key("first"))

        self.store({"first": 1})
        self.in_child(expect_first_commit)
        self.store({"second": 2})
        expect_first_commit()

    def test_a_playground_ends_when_its_owner_is_killed(self) -> None:
        def start_and_die() -> None:
            self.client.put(self.key("address"), Playground(f"--host={private_host()}").address)
            os.kill(os.getpid(), signal.SIGKILL)

        multiprocessing.get_context("fork").Process(target=start_and_die).start()
        while not (address := self.stored("address")):
            pass
        self.assertRaises(UnavailableError, list, self.connect(address.decode(), timeout=2).watch())
