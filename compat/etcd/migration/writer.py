"""A client that writes throughout a takeover, and moves to Kiva once etcd refuses."""

import contextlib
import itertools
import threading
import time
from dataclasses import dataclass, replace
from typing import Self

from cell import POLL_SECONDS, Member, expect
from gateway import CALL_ERRORS, Json, decode
from history import LEASE_SECONDS

# Bounds the load, and the error of the measured pause.
INTERVAL_SECONDS = POLL_SECONDS / 10


@dataclass(frozen=True)
class Write:
    """An acknowledged write."""

    key: str
    revision: int
    time: float
    is_on_kiva: bool


class Writer:
    """Writes during a `with` block. Beside that, leases begin and end on etcd."""

    def __init__(self, etcd: Member, kiva: Member) -> None:
        self.writes: list[Write] = []
        self._etcd = replace(etcd.client)
        self._kiva = replace(kiva.client)
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=it) for it in (self._write, self._churn_leases)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def _churn_leases(self) -> None:
        etcd = replace(self._etcd)
        while not self._stopped.wait(INTERVAL_SECONDS):
            with contextlib.suppress(*CALL_ERRORS):
                lease = etcd.call("lease/grant", TTL=LEASE_SECONDS)["ID"]
                etcd.put(f"/leased/{lease}", lease=lease)
                etcd.call("lease/revoke", ID=lease)

    def _write(self) -> None:
        for count in itertools.count():
            if self._stopped.wait(INTERVAL_SECONDS):
                return
            # It always tries etcd first, to show that etcd takes no write after Kiva's first.
            for client in self._etcd, self._kiva:
                key = f"/writer/{count}/{client.port}"
                try:
                    revision = client.put(key)
                except CALL_ERRORS:
                    continue
                self.writes.append(Write(key, revision, time.monotonic(), client is self._kiva))
                break

    def count_on_kiva(self) -> int:
        return sum(write.is_on_kiva for write in self.writes)

    def pause_seconds(self, since: float) -> float:
        """Returns the longest time between two writes."""
        pairs = itertools.pairwise(write.time for write in self.writes)
        return max(later - earlier for earlier, later in pairs if later > since)

    def expect_all_in(self, events: list[Json]) -> None:
        for earlier, later in itertools.pairwise(self.writes):
            is_back_on_etcd = earlier.is_on_kiva and not later.is_on_kiva
            is_ordered = earlier.revision < later.revision and not is_back_on_etcd
            expect(is_ordered, f"{later} was acknowledged after {earlier}")
        found = {decode(it["kv"]["key"]): int(it["kv"]["mod_revision"]) for it in events}
        lost = [write for write in self.writes if found.get(write.key) != write.revision]
        expect(not lost, f"{len(lost)} acknowledged writes are lost, such as {lost[:1]}")
