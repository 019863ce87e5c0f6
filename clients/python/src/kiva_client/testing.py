"""A private cluster for tests and first steps."""

import os
import shutil
import subprocess
import sysconfig
import tempfile
import threading
import weakref
from typing import IO, Self

from ._errors import UnavailableError

__all__ = ["Playground"]

# A start and a stop take about a second, but far longer on a machine that runs many tests.
_WAIT_SECONDS = 120
# Runs a program beside a guard, which stops it at the end of the input. So it ends even if this
# process is killed. Its own session keeps the guard's signal inside, and Ctrl-C outside.
_GUARDED = 'exec 3<&0; (read line <&3; kill 0) >/dev/null 2>&1 & exec "$0" "$@"'


class Playground:
    """A `kiva playground` on free ports of the loopback. Its data is removed at its end.

    `flags` are passed on, such as `"--api-version", "2"`. The binary is that in `KIVA_BIN`, that of
    the package `kiva-server`, or `kiva` on the path.
    """

    def __init__(self, *flags: str, stores: int = 1, port: int = 0) -> None:
        ports = [f"--port={port}", "--store-port=0", "--status-port=0"]
        command = [_find_binary(), "playground", f"--stores={stores}", *ports, *flags]
        with tempfile.TemporaryFile("a+", errors="replace") as log:
            process = subprocess.Popen(
                ["/bin/sh", "-c", _GUARDED, *command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,
            )
            # It runs until `close` or the end of the program, even if only its address is kept.
            self._stop = weakref.finalize(Playground, _stop, process, os.getpid())
            try:
                self.address = _read_address(process, log)
            except BaseException:
                self.close()
                raise

    def close(self) -> None:
        """Stops the cluster, and waits for its end."""
        self._stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _find_binary() -> str:
    # An environment that is not activated has its scripts outside of the path.
    folders = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])
    name = os.environ.get("KIVA_BIN") or "kiva"
    binary = shutil.which(name, path=folders)
    if not binary:
        hint = "install the wheel kiva-server, or set KIVA_BIN to the path of the binary"
        raise FileNotFoundError(f"cannot find the program {name}: {hint}")
    return binary


def _read_address(process: "subprocess.Popen[str]", log: IO[str]) -> str:
    timer = threading.Timer(_WAIT_SECONDS, process.kill)
    timer.start()
    try:
        for line in process.stdout or ():
            if line.startswith("ready "):
                return line.split()[1]
    finally:
        timer.cancel()
    log.seek(0)
    raise UnavailableError(f"the playground has not started:\n{log.read()}")


def _stop(process: "subprocess.Popen[str]", owner: int) -> None:
    if os.getpid() != owner:
        return
    with process:
        process.terminate()
        try:
            process.wait(_WAIT_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
