"""A proxy that records calls and injects faults, and a blocking view of the asyncio client."""

import asyncio
import contextlib
import http.client
import http.server
import inspect
import json
import os
import random
import socket
import threading
import unittest
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, cast

from kiva_client import AsyncClient, AsyncSnapshot, Client, Transaction

# Set by clients/check.
ADDRESSES = os.environ["KIVA_TEST_ADDRESSES"].split(",")


def private_host() -> str:
    """Returns an address of the loopback whose ports nobody else takes."""
    return f"127.{random.randrange(256)}.{random.randrange(256)}.2"


class Proxy(http.server.ThreadingHTTPServer):
    """Forwards calls to the first server.

    `faults` has for each method what happens to its next calls: "lose request", "lose answer",
    "silence", "hold" until `released`, an HTTP status that replaces the answer, or the type of a
    watch's last line.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.address = f"127.0.0.1:{self.server_port}"
        self.calls: list[tuple[str, dict[str, Any]]] = []
        self.faults: dict[str, list[str]] = {}
        self.released = threading.Event()
        self.sockets: list[socket.socket] = []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    @property
    def connections(self) -> int:
        return len(self.sockets)

    def close_connections(self) -> None:
        for connection in self.sockets:
            connection.shutdown(socket.SHUT_WR)

    def methods(self) -> list[str]:
        return [method for method, _ in self.calls]

    def commits(self) -> list[dict[str, Any]]:
        return [fields for method, fields in self.calls if method == "commit"]


class Forwarder(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def handle(self) -> None:
        self.server.sockets.append(self.connection)
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def do_POST(self) -> None:
        method = self.path.rpartition("/")[2]
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.calls.append((method, json.loads(body)))
        faults = self.server.faults.get(method)
        fault = faults.pop(0) if faults else ""
        if fault == "hold":
            self.server.released.wait()
            fault = ""
        self.close_connection = bool(fault)
        if fault == "silence":
            self.rfile.read()
        elif fault != "lose request":
            with contextlib.closing(http.client.HTTPConnection(ADDRESSES[0])) as upstream:
                upstream.request("POST", self.path, body, {"Content-Type": "application/json"})
                self.answer(upstream.getresponse(), fault)

    def answer(self, response: http.client.HTTPResponse, fault: str) -> None:
        if fault.isdigit():
            self.send_error(int(fault))
        elif fault != "lose answer":
            self.send_response(response.status)
            self.send_header("Transfer-Encoding", "chunked")
            self.end_headers()
            for line in response:
                # Chunks need not end where lines do.
                for chunk in filter(None, (line[:9], line[9:])):
                    self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))
                if fault and json.loads(line)["type"] == fault:
                    return
            self.wfile.write(b"0\r\n\r\n")

    def log_message(self, *_: object) -> None:
        pass


class BlockingView:
    """Waits for each method of an object of the asyncio client, whose loop has its own thread."""

    def __init__(self, target: object, loop: asyncio.AbstractEventLoop) -> None:
        self._target = target
        self._loop = loop

    def run(self, body: Callable[[Any], object], **options: Any) -> Any:
        client = cast(AsyncClient, self._target)
        run = client.run(lambda txn: asyncio.to_thread(body, self._view(txn)), **options)
        return self._wait(run)

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._target, name)
        if not callable(member):
            return member
        return lambda *arguments, **options: self._view(member(*arguments, **options))

    def _view(self, result: Any) -> Any:
        if inspect.isawaitable(result):
            return self._wait(result)
        if inspect.isasyncgen(result):
            return self._items(result)
        return BlockingView(result, self._loop) if isinstance(result, AsyncSnapshot) else result

    def _items(self, items: AsyncIterator[object]) -> Iterator[object]:
        while (item := self._wait(anext(items, None))) is not None:
            yield item

    def _wait(self, operation: Awaitable[Any]) -> Any:
        async def wait() -> Any:
            return await operation

        return asyncio.run_coroutine_threadsafe(wait(), self._loop).result()


LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()


class Case(unittest.TestCase):
    """A test with its own prefix, a client behind a proxy, and a direct one as its rival."""

    is_async = False

    def setUp(self) -> None:
        self.prefix = f"test/{uuid.uuid4()}/".encode()
        self.proxy = self.enterContext(Proxy())
        self.addCleanup(self.proxy.shutdown)
        self.client = self.connect(self.proxy.address)
        self.rival = self.enterContext(Client(ADDRESSES))

    def connect(self, addresses: str | list[str], **options: Any) -> Client:
        if self.is_async:
            client = cast(Client, BlockingView(AsyncClient(addresses, **options), LOOP))
        else:
            client = Client(addresses, **options)
        self.addCleanup(client.close)
        return client

    def key(self, name: object) -> bytes:
        return self.prefix + (name if isinstance(name, bytes) else str(name).encode())

    def store(self, pairs: dict[Any, Any]) -> None:
        def body(txn: Transaction) -> None:
            for name, value in pairs.items():
                txn.put(self.key(name), value)

        self.rival.run(body)

    def stored(self, name: object) -> bytes | None:
        return self.rival.snapshot().get(self.key(name))
