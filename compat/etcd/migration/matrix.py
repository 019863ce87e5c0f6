"""Migrations from real etcd to the binary in KIVA_BIN: every case with every version."""

import argparse
import fnmatch
import os
import queue
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

import directories
import follow
import snapshots
import versions
from cell import Cell, interrupted
from launcher import reserve_ports
from versions import Version

# Target for the writers' pause in a takeover.
PAUSE_SECONDS_MAX = 1
# Version that cannot be followed.
TOO_OLD = "3.4"
BAR_WIDTH = 30
GREEN, YELLOW, RED = 32, 33, 31


@dataclass(frozen=True)
class Case:
    name: str
    run: Callable[[Cell], None]
    versions: Sequence[str]


@dataclass(frozen=True)
class Outcome:
    failure: str = ""
    pause_seconds: float | None = None

    def is_slow(self) -> bool:
        return self.pause_seconds is not None and self.pause_seconds >= PAUSE_SECONDS_MAX

    def summary(self) -> tuple[str, int]:
        """Returns the text for the table, and its colour."""
        if self.failure:
            return "FAILED", RED
        pause = "" if self.pause_seconds is None else f" {self.pause_seconds:.2f} s"
        return (f"slow{pause}", YELLOW) if self.is_slow() else (f"ok{pause}", GREEN)


def all_cases() -> list[Case]:
    every = list(versions.MODULES)
    groups = [
        ("directory", directories.CASES, every),
        ("snapshot", snapshots.CASES, every),
        ("follow", follow.CASES, [version for version in every if version != TOO_OLD]),
        ("follow", [follow.too_old], [TOO_OLD]),
    ]
    return [
        Case(f"{way}-{run.__name__}".replace("_", "-"), run, names)
        for way, cases, names in groups
        for run in cases
    ]


class Matrix:
    """Runs cells side by side, and keeps their outcomes."""

    def __init__(self, kiva: Path, jobs: int, total: int) -> None:
        self.outcomes: dict[tuple[str, str], Outcome] = {}
        self._kiva = kiva
        self._total = total
        self._port_blocks: queue.SimpleQueue[int] = queue.SimpleQueue()
        for _ in range(jobs):
            self._port_blocks.put(reserve_ports())

    def run(self, cells: Sequence[tuple[Case, Version]], jobs: int) -> None:
        with ThreadPoolExecutor(jobs) as pool:
            running = {pool.submit(self._run_cell, *cell): cell for cell in cells}
            for done in as_completed(running):
                case, version = running[done]
                if not interrupted.is_set():
                    self._record(case, version, done.result())

    def _run_cell(self, case: Case, version: Version) -> Outcome:
        if interrupted.is_set():
            return Outcome()
        first_port = self._port_blocks.get()
        folder = Path(tempfile.mkdtemp(prefix=f"kiva-{version.name}-{case.name}-"))
        cell = Cell(version, self._kiva, folder, first_port)
        failure = ""
        try:
            case.run(cell)
        except Exception as error:  # noqa: BLE001 - the other cells go on
            failure = describe(error, folder)
        finally:
            cell.close()
            self._port_blocks.put(first_port)
        # Logs are small, while each directory of etcd takes 128 MB.
        for path in [*folder.glob("*/")] if failure and not interrupted.is_set() else [folder]:
            if path.is_dir():
                shutil.rmtree(path)
        return Outcome(failure, cell.pause_seconds)

    def _record(self, case: Case, version: Version, outcome: Outcome) -> None:
        self.outcomes[case.name, version.name] = outcome
        count = f"{len(self.outcomes):{len(str(self._total))}}/{self._total}"
        line = f"{count} {version.name}/{case.name}: {outcome.summary()[0]}"
        if not sys.stdout.isatty():
            print(line + outcome.failure, flush=True)
            return
        print("\r\033[K", end="")
        if outcome.failure:
            print(line + outcome.failure)
        filled = BAR_WIDTH * len(self.outcomes) // self._total
        print(f"[{'=' * filled:{BAR_WIDTH}}] {line}", end="", flush=True)

    def print_table(self, cases: Sequence[Case], found: Sequence[Version]) -> None:
        first = max(len(case.name) for case in cases) + 2
        width = len("slow 10.00 s") + 2
        heading = "etcd".ljust(first) + "".join(it.release.ljust(width) for it in found)
        print(f"\n\n{heading.rstrip()}")
        for case in cases:
            row = case.name.ljust(first)
            for version in found:
                outcome = self.outcomes.get((case.name, version.name))
                row += painted(*outcome.summary(), width) if outcome else "-".ljust(width)
            print(row.rstrip())
        if any(outcome.pause_seconds for outcome in self.outcomes.values()):
            print(f"\nTimes are the writers' pause; the target is below {PAUSE_SECONDS_MAX} s.")


def painted(text: str, colour: int, width: int) -> str:
    has_colours = sys.stdout.isatty() and not os.environ.get("NO_COLOR")
    return f"\033[{colour}m{text:{width}}\033[0m" if has_colours else text.ljust(width)


def describe(error: Exception, folder: Path) -> str:
    """Returns an error with the steps of the case that led to it."""
    frames = traceback.extract_tb(error.__traceback__)[1:]
    own = [frame for frame in frames if Path(frame.filename).parent == versions.HERE]
    steps = ", ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in own)
    lines = [*f"{type(error).__name__}: {error}".splitlines(), f"at {steps}", f"logs: {folder}"]
    return "".join(f"\n    {line}" for line in lines)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="compat/run migration", description=__doc__)
    parser.add_argument("--built", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument(
        "cells", nargs="*", metavar="CELL", help="a part of VERSION/CASE, such as 3.5/follow"
    )
    parser.add_argument("--jobs", type=int, default=4, help="cells at once (default: 4)")
    parser.add_argument(
        "--check-pause",
        action="store_true",
        help=f"measure the writers' pause in one cell at a time; fail from {PAUSE_SECONDS_MAX} s",
    )
    parser.add_argument("--list", action="store_true", help="describe the cases, and run none")
    return parser.parse_intermixed_args()


def main() -> int:
    arguments = parse_arguments()
    patterns = [f"*{pattern}*" for pattern in arguments.cells or [""]]
    wanted = [
        (case, name)
        for case in all_cases()
        for name in case.versions
        if any(fnmatch.fnmatch(f"{name}/{case.name}", pattern) for pattern in patterns)
    ]
    if not wanted:
        sys.exit("no cell has such a name: see --list")
    cases = list({case.name: case for case, _ in wanted}.values())
    if arguments.list:
        for case in cases:
            print(f"{case.name:26}{case.run.__doc__}")
        return 0

    # The user's variables would be flags of all servers.
    for variable in [name for name in os.environ if name.startswith(("ETCD_", "ETCDCTL_"))]:
        del os.environ[variable]
    names = sorted({name for _, name in wanted})
    found = {name: it for name in names if (it := versions.find(name, arguments.built.resolve()))}
    cells = [(case, found[name]) for case, name in wanted if name in found]
    alone = [cell for cell in cells if arguments.check_pause and cell[0].run in follow.MEASURED]

    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: interrupted.set())
    started = time.monotonic()
    matrix = Matrix(Path(os.environ["KIVA_BIN"]).resolve(), arguments.jobs, len(cells))
    matrix.run([cell for cell in cells if cell not in alone], arguments.jobs)
    matrix.run(alone, jobs=1)
    matrix.print_table(cases, list(found.values()))

    missing = [name for name in names if name not in found]
    for name in missing:
        advice = f"on Debian 12 run `apt-get update`; elsewhere set {versions.READY}"
        print(f"migration: SKIPPED etcd {name}: {advice}")
    outcomes = matrix.outcomes.values()
    failed = sum(bool(it.failure) or (arguments.check_pause and it.is_slow()) for it in outcomes)
    seconds = time.monotonic() - started
    print(f"migration: {len(outcomes) - failed} passed, {failed} failed in {seconds:.0f} s")
    is_incomplete = interrupted.is_set() or (missing and os.environ.get("CI") == "true")
    return 1 if failed or is_incomplete else 0


if __name__ == "__main__":
    sys.exit(main())
