"""Binaries of etcd: ready ones, builds of the pinned Go modules, and Debian's package."""

import functools
import os
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
# Folder with the Go module that pins a version. 3.4 comes from Debian 12.
MODULES = {"3.4": None, "3.5": HERE / "3.5", "3.6": HERE.parent, "3.7": HERE / "3.7"}
# Variable that names a folder with ready binaries, as VERSION/bin/PROGRAM.
READY = "KIVA_ETCD_BINARIES"


@dataclass(frozen=True)
class Version:
    name: str
    release: str
    etcd: Path
    etcdutl: Path
    etcdctl: Path


def find(name: str, built: Path) -> Version | None:
    """Returns a version, which is built if necessary; None if it cannot be had."""
    if MODULES[name] is None:
        etcd = _ready(name, "etcd") or _from_debian(built / name)
        # etcdutl is younger than 3.4.
        etcdutl = _program("3.5", "etcdutl", built)
    else:
        etcd = _program(name, "etcd", built)
        etcdutl = _program(name, "etcdutl", built)
    if etcd is None:
        return None
    release = subprocess.check_output([etcd, "--version"], text=True).split()[2]
    if not release.startswith(f"{name}."):
        return None
    return Version(name, release, etcd, etcdutl, _program("3.6", "etcdctl", built))


def _ready(name: str, program: str) -> Path | None:
    folder = os.environ.get(READY)
    if not folder:
        return None
    path = Path(folder, name, "bin", program).resolve()
    return path if path.exists() else None


def _from_debian(folder: Path) -> Path | None:
    """Unpacks Debian's package. Installed, it would start a service on the port of other suites."""
    path = folder / "usr/bin/etcd"
    if not path.exists() and shutil.which("apt-get"):
        with tempfile.TemporaryDirectory() as downloads:
            download = ["apt-get", "-qq", "download", "etcd-server"]
            subprocess.run(download, cwd=downloads, check=False)
            for package in Path(downloads).glob("*.deb"):
                folder.mkdir(parents=True, exist_ok=True)
                subprocess.run(["dpkg-deb", "--extract", package, folder], check=True)
    return path if path.exists() else None


@functools.cache
def _program(name: str, program: str, built: Path) -> Path:
    if ready := _ready(name, program):
        return ready
    print(f"building {program} {name}", flush=True)
    path = built / name / "bin" / program
    package = f"go.etcd.io/etcd/{'server' if program == 'etcd' else program}/v3"
    build = ["go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", str(path), package]
    subprocess.run(build, cwd=MODULES[name], check=True)
    return path
