"""Conversion of values to bytes and back."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic

from ._keys import copy_buffer

if TYPE_CHECKING:
    # Type checkers bring this module. The standard library has defaults only from Python 3.13 on.
    from typing_extensions import TypeVar

    V = TypeVar("V", default=bytes)
else:
    from typing import TypeVar

    V = TypeVar("V")


@dataclass(frozen=True)
class Codec(Generic[V]):
    """Form in which a client stores its values."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], V]


def _encode_bytes(value: bytes | str | int) -> bytes:
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, int):
        return b"%d" % value
    try:
        return copy_buffer(value)
    except TypeError:
        message = f"a value is bytes, str or int, not {type(value).__name__}"
        raise TypeError(f"{message}: for others, give the client codec=JSON") from None


def _encode_json(value: object) -> bytes:
    if value is None:
        raise TypeError("None would read like an absent key: delete the key instead")
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode()


BYTES: Codec[Any] = Codec(_encode_bytes, bytes)

JSON: Codec[Any] = Codec(_encode_json, json.loads)
"""Values as JSON in UTF-8. An integer has the form on which `add` works."""
