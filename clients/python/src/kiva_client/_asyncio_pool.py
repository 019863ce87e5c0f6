"""Connections of the client for asyncio."""

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator
from typing import cast

from ._calls import CONNECT_SECONDS, Address, Fields, Request, Servers, Steps, T
from ._errors import KivaError, cannot_connect, no_answer, pool_is_busy
from ._fork import PerProcess
from ._http import PIECE_SIZE, Response
from ._lane import Places


class Pool:
    """Executor of requests, over a bounded number of connections in each event loop."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._by_loop = PerProcess(dict[asyncio.AbstractEventLoop, _Connections])

    async def drive(self, steps: Steps[T]) -> T:
        """Executes the requests and pauses of an operation."""
        try:
            step = next(steps)
            while True:
                if not isinstance(step, Request):
                    await asyncio.sleep(step)
                    step = next(steps)
                    continue
                try:
                    answer = await self._local().call(step)
                except KivaError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as stop:
            result: T = stop.value
            return result

    async def lines(self, request: Request) -> AsyncGenerator[Fields, None]:
        """Yields the lines of an endless answer, which has a connection outside of the pool."""
        message = self._servers.route(request)
        with contextlib.closing(await self._local().connect(request)) as connection:
            response = await connection.send(message, request.silence)
            while True:
                if response.status == 200 and (lines := response.take_lines()):
                    for line in lines:
                        yield self._servers.decode(response, line)
                elif response.is_complete:
                    break
                else:
                    await connection.progress()
        if response.status != 200:
            self._servers.decode(response, response.body)
        raise no_answer("the stream has ended")

    def close(self) -> None:
        self._servers.is_closed = True
        self._local().close_idle()

    def _local(self) -> "_Connections":
        by_loop = self._by_loop.get()
        loop = asyncio.get_running_loop()
        if loop not in by_loop:
            # Each `asyncio.run` has a new loop. The sockets of the last are closed as garbage.
            for other in list(by_loop):
                if other.is_closed():
                    by_loop.pop(other, None)
            by_loop[loop] = _Connections(self._servers)
        return by_loop[loop]


class _Connections:
    """The pool of one event loop. A call connects only if no connection is idle."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._lanes = {lane: Places(size) for lane, size in servers.lanes.items()}
        self._idle: list[_Connection] = []
        # Shared, because each read is parsed before the next.
        self._buffer = memoryview(bytearray(PIECE_SIZE))

    async def call(self, request: Request) -> Fields:
        lane = self._lanes[request.lane]
        connection = None
        if not lane.try_take():
            await _wait_for_place(lane, request)
        try:
            message = self._servers.route(request)
            connection = self._take_idle(request) or await self.connect(request)
            response = await connection.send(message, request.silence)
            while not response.is_complete:
                await connection.progress()
            if response.is_reusable and not self._servers.is_closed:
                self._idle.append(connection)
                connection = None
        except KivaError:
            # The other connections are most likely to the same server, and broken too.
            self.close_idle()
            raise
        finally:
            if connection:
                connection.close()
            lane.release()
        # An idle connection should not keep a large answer.
        body, response.body = response.body, bytearray()
        return self._servers.decode(response, body)

    async def connect(self, request: Request) -> "_Connection":
        host, port, _ = request.address
        loop = asyncio.get_running_loop()
        connection = _Connection(request.address, self._buffer)
        try:
            async with asyncio.timeout(min(CONNECT_SECONDS, request.silence)):
                await loop.create_connection(lambda: connection, host, port, ssl=self._servers.tls)
        except OSError as error:
            raise cannot_connect(error) from error
        return connection

    def close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()

    def _take_idle(self, request: Request) -> "_Connection | None":
        while self._idle:
            connection = self._idle.pop()
            if connection.address is request.address and connection.is_open():
                return connection
            connection.close()
        return None


async def _wait_for_place(lane: Places, request: Request) -> None:
    granted = asyncio.Event()
    try:
        with lane.waiting(granted, request.contended):
            async with asyncio.timeout(request.deadline - time.monotonic()):
                await granted.wait()
    except TimeoutError:
        raise pool_is_busy() from None


class _Connection(asyncio.BufferedProtocol):
    """Socket with one request at a time. It reads ahead by about one piece."""

    _transport: asyncio.Transport

    def __init__(self, address: Address, buffer: memoryview) -> None:
        self.address = address
        self._buffer = buffer
        self._loop = asyncio.get_running_loop()
        self._response = Response()
        self._failure: Exception | str | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._is_writable = True
        self._is_paused = False
        self._silence = 0.0
        self._deadline = 0.0
        # Follows the deadline only when it fires, which saves a timer for each call.
        self._timer: asyncio.TimerHandle | None = None

    async def send(self, message: bytes, silence: float) -> Response:
        """Sends a request, and returns its answer, which has yet to arrive."""
        response = self._response = Response()
        self._silence = silence
        for offset in range(0, len(message), PIECE_SIZE):
            while not (self._is_writable and self.is_open()) and not response.is_complete:
                await self.progress()
            if response.is_complete:
                # The server has refused the request before its end.
                response.is_reusable = False
                break
            self._transport.write(message[offset : offset + PIECE_SIZE])
        return response

    def progress(self) -> "asyncio.Future[None]":
        """Waits until bytes have moved or the connection has failed. The next call raises that."""
        if self._failure:
            raise no_answer(self._failure)
        if self._is_paused:
            self._is_paused = False
            self._transport.resume_reading()
        self._deadline = self._loop.time() + self._silence
        if not self._timer or self._deadline < self._timer.when():
            self._start_timer()
        self._waiter = self._loop.create_future()
        return self._waiter

    def is_open(self) -> bool:
        return not self._failure and not self._transport.is_closing()

    def close(self, cause: Exception | str = "the connection was closed") -> None:
        if not self._failure:
            self._transport.abort()
        self._end(cause)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        response = self._response
        if response.is_complete:
            return self.close()
        try:
            response.feed(bytes(self._buffer[:nbytes]))
        except ValueError as error:
            return self.close(error)
        if not self._waiter and not response.is_complete and len(response.body) > PIECE_SIZE:
            self._is_paused = True
            self._transport.pause_reading()
        self._wake()

    def eof_received(self) -> None:
        self.buffer_updated(0)

    def connection_lost(self, exc: Exception | None) -> None:
        self._end(exc or "the connection was closed")

    def pause_writing(self) -> None:
        self._is_writable = False

    def resume_writing(self) -> None:
        self._is_writable = True
        self._wake()

    def _start_timer(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer = self._loop.call_at(self._deadline, self._on_timer, self._deadline)

    def _on_timer(self, deadline: float) -> None:
        self._timer = None
        if self._waiter and deadline < self._deadline:
            self._start_timer()
        elif self._waiter:
            self.close("timed out")

    def _end(self, cause: Exception | str) -> None:
        self._failure = self._failure or cause
        if self._timer:
            self._timer.cancel()
        self._wake()

    def _wake(self) -> None:
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)
        self._waiter = None
