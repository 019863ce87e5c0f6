"""Keys and ranges, and their form in requests."""

from binascii import b2a_base64
from numbers import Number
from typing import Any, NamedTuple, TypeAlias

from ._errors import InvalidError
from .tuples import Element, Subspace, pack

Key: TypeAlias = bytes | str | tuple[Element, ...] | Subspace


def to_key(key: Key) -> bytes:
    if isinstance(key, str):
        return key.encode()
    if isinstance(key, bytes):
        return key
    if isinstance(key, tuple):
        return pack(key)
    if isinstance(key, Subspace):
        return key.key
    try:
        return copy_buffer(key)
    except TypeError:
        kind = type(key).__name__
        raise TypeError(f"a key is str, bytes, a tuple or a Subspace, not {kind}") from None


def copy_buffer(data: Any) -> bytes:
    """Returns the bytes of a buffer. Raises `TypeError` for anything else."""
    # NumPy's numbers are buffers too, and `bytes(7)` would be seven zeros.
    if isinstance(data, Number):
        raise TypeError("a number is no buffer")
    return bytes(memoryview(data))


def encode(data: bytes) -> str:
    return b2a_base64(data, newline=False).decode()


class Range(NamedTuple):
    """Keys from `start` up to but excluding `end`. An empty `end` is unbounded."""

    start: bytes
    end: bytes

    @classmethod
    def of(cls, start: Key, end: Key, prefix: Key | None) -> "Range":
        if prefix is None:
            return cls(to_key(start), to_key(end))
        if start or end:
            raise InvalidError("a range has either a prefix, or a start and an end")
        if isinstance(prefix, tuple):
            prefix = Subspace(prefix)
        if isinstance(prefix, Subspace):
            return cls(prefix.start, prefix.end)
        stem = to_key(prefix).rstrip(b"\xff")
        return cls(to_key(prefix), stem and stem[:-1] + bytes([stem[-1] + 1]))

    def has(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)

    def is_empty(self) -> bool:
        return not self.has(self.start)

    def encode(self) -> dict[str, str]:
        return {"start": encode(self.start), "end": encode(self.end)}
