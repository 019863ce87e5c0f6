"""Packs the binary as the wheel `kiva-server`, and prints its name. `cargo xtask package` calls it.

Arguments: version, platform tag, output folder, the binary, and the files with licenses.
"""

import base64
import hashlib
import stat
import sys
import zipfile
from pathlib import Path

version, platform, out, binary, *licenses = sys.argv[1:]
package = f"kiva_server-{version}"
tag = f"py3-none-{platform}"
info = f"{package}.dist-info"

metadata = [
    "Metadata-Version: 2.4",
    "Name: kiva-server",
    f"Version: {version}",
    "Summary: The program kiva: a distributed, transactional key-value store",
    "License-Expression: Apache-2.0",
    *(f"License-File: {Path(path).name}" for path in licenses),
]
wheel = ["Wheel-Version: 1.0", "Generator: kiva", "Root-Is-Purelib: false", f"Tag: {tag}"]


def lines(texts: list[str]) -> bytes:
    return "".join(f"{text}\n" for text in texts).encode()


def record(path: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
    return f"{path},sha256={digest.decode()},{len(content)}"


# Installers put scripts beside the environment's `python`.
script = f"{package}.data/scripts/kiva"
files = {script: Path(binary).read_bytes()}
files |= {f"{info}/licenses/{path.name}": path.read_bytes() for path in map(Path, licenses)}
files |= {f"{info}/METADATA": lines(metadata), f"{info}/WHEEL": lines(wheel)}
files[f"{info}/RECORD"] = lines([*(record(*file) for file in files.items()), f"{info}/RECORD,,"])

name = f"{package}-{tag}.whl"
with zipfile.ZipFile(Path(out, name), "w") as archive:
    for path, content in files.items():
        entry = zipfile.ZipInfo(path)
        entry.external_attr = (stat.S_IFREG | (0o755 if path == script else 0o644)) << 16
        archive.writestr(entry, content, zipfile.ZIP_DEFLATED)
print(name)
