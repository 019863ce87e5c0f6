"""Answers in HTTP/1.1, without I/O.

The libraries take several times the CPU for a call, and the standard one has no asyncio.
"""

import re

# Bytes that must move within the allowed silence, so that a slow link is not taken for a dead one.
PIECE_SIZE = 64 * 1024
# Longest head of an answer or of a chunk. Proxies allow less.
HEAD_SIZE_MAX = 64 * 1024

_HEADERS = re.compile(rb"\n(content-length|transfer-encoding|connection|kiva-cluster):\s*(\w+)")


class Response:
    """An answer while it arrives. It ends by its length, its last chunk, or with its connection."""

    # Zero until the head has arrived.
    status = 0
    cluster: int | None = None
    is_complete = False
    is_reusable = False
    _has_chunks = False
    _is_in_trailer = False
    # Missing bytes of the body or of its current chunk; `None` if unknown.
    _left: int | None = None
    # Start of a head whose end is missing.
    _unparsed = b""
    # Bytes of the body that are known to have no end of a line.
    _searched = 0

    def __init__(self) -> None:
        self.body = bytearray()

    def feed(self, data: bytes) -> None:
        """Takes the next bytes; none at the end of the connection. Raises `ValueError`."""
        if not data:
            if not self.status or self._left is not None:
                raise ValueError("the connection was closed")
            self.is_complete = True
        if self._unparsed:
            data = self._unparsed + data
            self._unparsed = b""
        while data and not self.is_complete:
            if not self.status:
                data = self._read_head(data)
            elif self._left is None:
                self.body += data
                return
            elif self._left:
                piece = data[: self._left]
                self.body += piece
                self._left -= len(piece)
                self.is_complete = not self._left and not self._has_chunks
                data = data[len(piece) :]
            else:
                data = self._read_chunk_head(data)
        if data:
            self.is_reusable = False

    def take_lines(self) -> list[bytearray]:
        """Removes the whole lines of the body."""
        end = self.body.rfind(b"\n", self._searched) + 1
        lines = self.body[:end].splitlines()
        del self.body[:end]
        self._searched = len(self.body)
        return lines

    def _read_head(self, data: bytes) -> bytes:
        if not b"HTTP/1.".startswith(data[:7]):
            raise ValueError("the server does not speak HTTP/1: check the port, and `tls=`")
        head, end, rest = data.partition(b"\r\n\r\n")
        if not end:
            return self._keep(data)
        status = int(head[9:12])
        if status < 200:
            return rest
        self.status = status
        headers = dict(_HEADERS.findall(head.lower()))
        if b"kiva-cluster" in headers:
            self.cluster = int(headers[b"kiva-cluster"])
        if b"transfer-encoding" in headers:
            self._has_chunks = True
            self._left = 0
        elif b"content-length" in headers:
            self._left = int(headers[b"content-length"])
            self.is_complete = not self._left
        closes = headers.get(b"connection") == b"close" or head.startswith(b"HTTP/1.0")
        self.is_reusable = self._left is not None and not closes
        return rest

    def _read_chunk_head(self, data: bytes) -> bytes:
        line, end, rest = data.partition(b"\r\n")
        if not end:
            return self._keep(data)
        if self._is_in_trailer:
            self.is_complete = not line
        elif line:
            self._left = int(line.partition(b";")[0], 16)
            if self._left < 0:
                raise ValueError("a chunk has a negative size")
            self._is_in_trailer = not self._left
        return rest

    def _keep(self, data: bytes) -> bytes:
        if len(data) > HEAD_SIZE_MAX:
            raise ValueError("the head of the answer is too long")
        self._unparsed = data
        return b""
