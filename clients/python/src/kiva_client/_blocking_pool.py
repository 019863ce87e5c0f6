"""Connections of the blocking client."""

import contextlib
import os
import select
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Generator

from ._calls import CONNECT_SECONDS, Fields, Request, Servers, Steps, T
from ._errors import KivaError, cannot_connect, no_answer, pool_is_busy
from ._fork import PerProcess
from ._http import PIECE_SIZE, Response
from ._lane import Places

# A socket counts its timeout in milliseconds, with 31 bits.
SOCKET_SECONDS_MAX = (2**31 - 1) // 1000


class Pool:
    """Executor of requests, over a bounded number of connections in each process."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._local = PerProcess(lambda: _Connections(servers))

    def drive(self, steps: Steps[T]) -> T:
        """Executes the requests and pauses of an operation."""
        try:
            step = next(steps)
            while True:
                if not isinstance(step, Request):
                    time.sleep(step)
                    step = next(steps)
                    continue
                try:
                    answer = self._local.get().call(step)
                except KivaError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as stop:
            result: T = stop.value
            return result

    def lines(self, request: Request) -> Generator[Fields, None, None]:
        """Yields the lines of an endless answer, which has a connection outside of the pool."""
        process = os.getpid()
        message = self._servers.route(request)
        with contextlib.closing(_Connection(request, self._servers.tls)) as connection:
            response = connection.send(message, request.silence)
            while not response.is_complete and os.getpid() == process:
                connection.receive(response)
                if response.status == 200:
                    for line in response.take_lines():
                        yield self._servers.decode(response, line)
        if response.status != 200:
            self._servers.decode(response, response.body)
        raise no_answer("the stream has ended, or belongs to the parent process")

    def close(self) -> None:
        self._servers.is_closed = True
        self._local.get().close_idle()


class _Connections:
    """The pool of one process. A call connects only if no connection is idle."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._lanes = {lane: Places(size) for lane, size in servers.lanes.items()}
        # Appending and popping need no lock.
        self._idle: deque[_Connection] = deque()

    def call(self, request: Request) -> Fields:
        lane = self._lanes[request.lane]
        connection = None
        if not lane.try_take():
            _wait_for_place(lane, request)
        try:
            message = self._servers.route(request)
            connection = self._take_idle(request) or _Connection(request, self._servers.tls)
            response = connection.send(message, request.silence)
            while not response.is_complete:
                connection.receive(response)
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
        return self._servers.decode(response, response.body)

    def close_idle(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop().close()

    def _take_idle(self, request: Request) -> "_Connection | None":
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            if connection.address is request.address and connection.is_open():
                return connection
            connection.close()


class _Connection:
    def __init__(self, request: Request, tls: ssl.SSLContext | None) -> None:
        self.address = request.address
        host, port, _ = request.address
        self._timeout = min(CONNECT_SECONDS, request.silence)
        try:
            self._socket = socket.create_connection((host, port), self._timeout)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls:
                self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        except OSError as error:
            raise cannot_connect(error) from error
        # `select` fails above 1,024 open files, but Windows has nothing else.
        self._poll = select.poll() if hasattr(select, "poll") else None
        if self._poll:
            self._poll.register(self._socket, select.POLLIN)

    def is_open(self) -> bool:
        """Returns false if the server or a proxy has closed this idle connection."""
        if self._poll:
            return not self._poll.poll(0)
        return not select.select([self._socket], [], [], 0)[0]

    def send(self, message: bytes, silence: float) -> Response:
        try:
            if silence != self._timeout:
                self._timeout = silence
                self._socket.settimeout(min(silence, SOCKET_SECONDS_MAX))
            for offset in range(0, len(message), PIECE_SIZE):
                self._socket.sendall(message[offset : offset + PIECE_SIZE])
        except (ConnectionError, ssl.SSLEOFError):
            # A server that refuses a request may answer and close before it has read the body.
            pass
        except OSError as error:
            raise no_answer(error) from error
        return Response()

    def receive(self, response: Response) -> None:
        try:
            response.feed(self._socket.recv(PIECE_SIZE))
        except (OSError, ValueError) as error:
            raise no_answer(error) from error

    def close(self) -> None:
        self._socket.close()


def _wait_for_place(lane: Places, request: Request) -> None:
    granted = threading.Event()
    with lane.waiting(granted, request.contended):
        if not granted.wait(min(request.deadline - time.monotonic(), threading.TIMEOUT_MAX)):
            raise pool_is_busy()
