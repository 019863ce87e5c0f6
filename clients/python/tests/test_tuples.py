"""The encoding of tuples, against shared vectors and against FoundationDB's own package."""

import json
import random
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import UUID

import fdb.tuple  # type: ignore[import-not-found]
from kiva_client.tuples import Float32, Subspace, Versionstamp, pack, unpack

VECTORS = json.loads((Path(__file__).parent.parent / "tuples.json").read_text())
TYPES: dict[str, Callable[[str], object]] = {
    "bytes": bytes.fromhex,
    "int": int,
    "float32": lambda text: Float32(float(text)),
    "float64": float,
    "uuid": UUID,
    "stamp": lambda text: Versionstamp(bytes.fromhex(text)),
}


def element(written: Any) -> Any:
    if isinstance(written, dict):
        ((name, text),) = written.items()
        return TYPES[name](text)
    return tuple(map(element, written)) if isinstance(written, list) else written


def draw(choices: random.Random, depth: int) -> tuple[Any, ...]:
    kinds: list[Callable[[], object]] = [
        lambda: choices.choice([None, True, False]),
        lambda: bytes(choices.choices(b"\0\1a\xff", k=choices.randrange(4))),
        lambda: "".join(choices.choices("\0aé😀", k=choices.randrange(4))),
        lambda: choices.choice([1, -1]) * choices.getrandbits(choices.randrange(150)),
        lambda: choices.uniform(-1, 1) * 10.0 ** choices.randrange(-300, 300),
        lambda: UUID(bytes=choices.randbytes(16)),
        lambda: draw(choices, depth - 1),
    ]
    return tuple(choices.choice(kinds)() for _ in range(choices.randrange(depth + 1)))


class Tuples(unittest.TestCase):
    def test_the_shared_vectors(self) -> None:
        for vector in VECTORS["ascending"]:
            elements = element(vector["elements"])
            self.assertEqual(pack(elements).hex(), vector["hex"])
            # Equality would confuse 1, 1.0 and True.
            self.assertEqual(repr(unpack(pack(elements))), repr(elements))
        for digits in VECTORS["malformed"]:
            self.assertRaises(ValueError, unpack, bytes.fromhex(digits))

    def test_foundationdb_has_the_same_bytes(self) -> None:
        choices = random.Random(1)
        for _ in range(5000):
            elements = draw(choices, 4)
            self.assertEqual(pack(elements), fdb.tuple.pack(elements))
            self.assertEqual(repr(unpack(pack(elements))), repr(elements))
        # For these two it departs from its specification, but each side reads the other's form.
        edges = (2**64 - 1, 1 - 2**64)
        self.assertEqual(unpack(fdb.tuple.pack(edges)), edges)
        self.assertEqual(fdb.tuple.unpack(pack(edges)), edges)

    def test_a_subspace_has_only_its_own_keys(self) -> None:
        users = Subspace(("users",))
        self.assertEqual(users[7]["name"].key, pack(("users", 7, "name")))
        self.assertEqual(users.unpack(users.pack((7, None))), (7, None))
        for other in ("user", "users2", "users\0"):
            self.assertRaises(ValueError, users.unpack, pack((other, 7)))
        self.assertRaises(TypeError, Subspace, "users")
        self.assertRaises(TypeError, list, users)
