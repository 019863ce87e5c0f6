"""Keys that are tuples, in FoundationDB's encoding. They sort element by element."""

import struct
from dataclasses import dataclass
from typing import Any, Self, TypeAlias
from uuid import UUID

__all__ = ["Element", "Float32", "Subspace", "Versionstamp", "pack", "unpack"]

_NULL = 0x00
_BYTES = 0x01
_TEXT = 0x02
_NESTED = 0x05
# The code of an integer is this, plus or minus the number of its bytes.
_ZERO = 0x14
# From this many bytes on, their number follows the code.
_LONG = 9
_FLOAT32 = 0x20
_FLOAT64 = 0x21
_FALSE = 0x26
_TRUE = 0x27
_UUID = 0x30
_VERSIONSTAMP = 0x33
# A zero byte that does not end a string or a nested tuple.
_ESCAPED_ZERO = b"\x00\xff"
# As in the other clients, whose stacks it bounds too.
_DEPTH_MAX = 64


@dataclass(frozen=True, slots=True)
class Float32:
    """Number with single precision. A plain `float` has double."""

    value: float


@dataclass(frozen=True, slots=True)
class Versionstamp:
    """Twelve bytes that FoundationDB has filled in. Kiva only keeps them."""

    value: bytes


Element: TypeAlias = (
    "None | bytes | str | int | float | UUID | Float32 | Versionstamp | tuple[Element, ...]"
)


def pack(elements: tuple[Element, ...]) -> bytes:
    """Returns the key of a tuple."""
    if not isinstance(elements, tuple):
        raise TypeError(f'expected a tuple, such as ("users",), not {type(elements).__name__}')
    return b"".join([_encode(element, 0) for element in elements])


def unpack(key: bytes) -> tuple[Any, ...]:
    """Returns the tuple in a key. Raises `ValueError` for any other key."""
    reader = _Reader(bytes(memoryview(key)))
    elements = []
    while not reader.is_at_end():
        elements.append(reader.element(0))
    return tuple(elements)


class Subspace:
    """The tuples that begin with the same elements. It serves as a key, and as a scan's `prefix`.

    `Subspace(("users",))[7]["name"]` is the key `("users", 7, "name")`.
    """

    __slots__ = ("key",)
    # Otherwise Python would iterate by `[0]`, `[1]`, and so on for ever.
    __iter__ = None

    def __init__(self, elements: tuple[Element, ...] = (), raw_prefix: bytes = b"") -> None:
        self.key = raw_prefix + pack(elements)

    def __getitem__(self, element: Element) -> Self:
        return type(self)((element,), self.key)

    def pack(self, elements: tuple[Element, ...]) -> bytes:
        """Returns the key of these further elements."""
        return self.key + pack(elements)

    def unpack(self, key: bytes) -> tuple[Any, ...]:
        """Returns the further elements of a key. Raises `ValueError` for a key outside."""
        if key not in self:
            raise ValueError("the key is not in this subspace")
        return unpack(key[len(self.key) :])

    @property
    def start(self) -> bytes:
        """Lower bound of the keys with further elements."""
        return self.key + b"\x00"

    @property
    def end(self) -> bytes:
        """Their upper bound."""
        return self.key + b"\xff"

    def __contains__(self, key: bytes) -> bool:
        return self.key <= key < self.end

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Subspace) and self.key == other.key

    def __hash__(self) -> int:
        return hash(self.key)

    def __repr__(self) -> str:
        return f"Subspace(raw_prefix={self.key!r})"


def _encode(element: Element, depth: int) -> bytes:
    match element:
        case str():
            return b"%c%b\x00" % (_TEXT, element.encode().replace(b"\x00", _ESCAPED_ZERO))
        case bytes():
            return b"%c%b\x00" % (_BYTES, element.replace(b"\x00", _ESCAPED_ZERO))
        case bool():
            return bytes([_TRUE if element else _FALSE])
        case int():
            return _encode_int(element)
        case None:
            return _ESCAPED_ZERO if depth else bytes([_NULL])
        case float():
            return _encode_float(_FLOAT64, struct.pack(">d", element))
        case Float32(number):
            return _encode_float(_FLOAT32, struct.pack(">f", number))
        case UUID():
            return bytes([_UUID]) + element.bytes
        case Versionstamp(stamp):
            if len(stamp) != 12:
                raise ValueError("a versionstamp has 12 bytes")
            return bytes([_VERSIONSTAMP]) + stamp
        case tuple():
            inner = _deeper(depth)
            return b"%c%b\x00" % (_NESTED, b"".join([_encode(it, inner) for it in element]))
    raise TypeError(f"a tuple key cannot have a {type(element).__name__}: convert it to str or int")


def _encode_int(number: int) -> bytes:
    size = (number.bit_length() + 7) // 8
    if size > 255:
        raise ValueError("an integer in a tuple may have 255 bytes")
    digits = (bytes([size]) if size >= _LONG else b"") + abs(number).to_bytes(size)
    if number < 0:
        return bytes([_ZERO - min(size, _LONG)]) + _inverted(digits)
    return bytes([_ZERO + min(size, _LONG)]) + digits


def _encode_float(code: int, bits: bytes) -> bytes:
    return bytes([code]) + (_inverted(bits) if bits[0] & 0x80 else _other_sign(bits))


def _inverted(data: bytes) -> bytes:
    return bytes([byte ^ 0xFF for byte in data])


def _other_sign(bits: bytes) -> bytes:
    return bytes([bits[0] ^ 0x80]) + bits[1:]


def _deeper(depth: int) -> int:
    if depth == _DEPTH_MAX:
        raise ValueError(f"tuples may be nested {_DEPTH_MAX} deep")
    return depth + 1


class _Reader:
    def __init__(self, key: bytes) -> None:
        self._key = key
        self._at = 0

    def is_at_end(self) -> bool:
        return self._at == len(self._key)

    def element(self, depth: int) -> Element:
        (code,) = self._take(1)
        if code == _TEXT:
            return self._string().decode()
        if abs(code - _ZERO) <= _LONG:
            return self._int(code - _ZERO)
        if code == _BYTES:
            return self._string()
        if code == _NULL:
            return None
        if code in (_FALSE, _TRUE):
            return code == _TRUE
        if code == _FLOAT64:
            return self._float(">d")
        if code == _FLOAT32:
            return Float32(self._float(">f"))
        if code == _UUID:
            return UUID(bytes=self._take(16))
        if code == _VERSIONSTAMP:
            return Versionstamp(self._take(12))
        if code == _NESTED:
            return self._nested(_deeper(depth))
        raise ValueError(f"the key is no tuple: byte {self._at - 1} is no type code")

    def _nested(self, depth: int) -> Element:
        elements: list[Element] = []
        while True:
            if not self._skip(b"\x00"):
                elements.append(self.element(depth))
            elif self._skip(b"\xff"):
                elements.append(None)
            else:
                return tuple(elements)

    def _string(self) -> bytes:
        parts: list[bytes] = []
        while not parts or self._skip(b"\xff"):
            end = self._key.find(0, self._at)
            if end < 0:
                raise ValueError("the key is no tuple: a string has no end")
            parts.append(self._take(end + 1 - self._at))
        return b"".join(parts)[:-1]

    def _int(self, signed_size: int) -> int:
        def take(size: int) -> int:
            digits = self._take(size)
            return int.from_bytes(_inverted(digits) if signed_size < 0 else digits)

        magnitude = take(take(1) if abs(signed_size) == _LONG else abs(signed_size))
        return -magnitude if signed_size < 0 else magnitude

    def _float(self, layout: str) -> float:
        stored = self._take(struct.calcsize(layout))
        bits = _other_sign(stored) if stored[0] & 0x80 else _inverted(stored)
        return float(struct.unpack(layout, bits)[0])

    def _skip(self, byte: bytes) -> bool:
        is_next = self._key.startswith(byte, self._at)
        self._at += is_next
        return is_next

    def _take(self, size: int) -> bytes:
        self._at += size
        if self._at > len(self._key):
            raise ValueError("the key is no tuple: it ends within an element")
        return self._key[self._at - size : self._at]
