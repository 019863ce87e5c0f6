"""Answers in HTTP/1.1, without I/O.

The libraries take several times the CPU for a call, and the standard one has no asyncio.
"""

import re
from functools import lru_cache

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
        head, end, rest = data.partition(b"\r\n\r\n")
        if not end and b"HTTP/1.".startswith(data[:7]):
            return self._keep(data)
        self.status, self.cluster, self._has_chunks, self._left, self.is_reusable = _parse(head)
        self.is_complete = self._left == 0 and not self._has_chunks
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


# Heads differ only in their date and their length.
@lru_cache(maxsize=128)
def _parse(head: bytes) -> tuple[int, int | None, bool, int | None, bool]:
    """Returns status, cluster, whether there are chunks, length, and whether more may follow."""
    if not head.startswith(b"HTTP/1."):
        raise ValueError("the server does not speak HTTP/1: check the port, and `tls=`")
    status = int(head[9:12])
    if status < 200:
        return 0, None, False, None, False
    headers = dict(_HEADERS.findall(head.lower()))
    cluster = int(headers[b"kiva-cluster"]) if b"kiva-cluster" in headers else None
    stays_open = headers.get(b"connection") != b"close" and not head.startswith(b"HTTP/1.0")
    if b"transfer-encoding" in headers:
        return status, cluster, True, 0, stays_open
    if b"content-length" in headers:
        return status, cluster, False, int(headers[b"content-length"]), stays_open
    return status, cluster, False, None, False
