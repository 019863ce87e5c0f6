"""The launcher for Python scripts: reserved ports, and named processes with their logs."""

import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

# A debug build on a busy machine needs minutes for the first start of TiDB.
WAIT_SECONDS = 300


def reserve_ports() -> int:
    """Returns the first of 99 free ports, which are reserved until this process ends."""
    run = Path(__file__).resolve().with_name("run")
    return int(subprocess.check_output([run, "ports", str(os.getpid())]))


class Processes:
    """Processes by name, which run in a directory and log to NAME.log there."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def launch(self, name: str, *command: str | Path) -> subprocess.Popen[bytes]:
        with open(self.directory / f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(
                command, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return self.processes[name]

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def wait_for(self, subject: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + WAIT_SECONDS
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                if condition():
                    return
            self.check_processes()
            time.sleep(0.2)
        sys.exit(f"timeout while waiting: {subject}")

    def check_processes(self) -> None:
        for name, process in self.processes.items():
            if process.poll() is not None:
                log = self.directory / f"{name}.log"
                tail = log.read_text()[-2000:] if log.exists() else ""
                sys.exit(f"{name} has exited with status {process.returncode}\n{tail}")
