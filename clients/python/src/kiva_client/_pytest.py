"""Fixtures, which pytest finds by the package's entry point."""

from collections.abc import Iterator

import pytest

from . import Client
from .testing import Playground


@pytest.fixture
def kiva_address() -> Iterator[str]:
    """Address of an empty cluster, which only this test uses."""
    with Playground() as playground:
        yield playground.address


@pytest.fixture
def kiva(kiva_address: str) -> Iterator[Client]:
    """Client of that cluster."""
    with Client(kiva_address) as client:
        yield client
