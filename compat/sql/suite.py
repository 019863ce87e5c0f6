"""Runs TiDB's recorded SQL suite on Kiva, and each file that fails also on the built-in store.

    python3 suite.py kiva tidb-server mysql_tester tidb/tests/integrationtest [FILE…]

Fails if a file passes on the built-in store only. The suite's run-tests.sh says which version of
mysql-tester it needs.
"""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile

from cluster import argument_parser, program, running_cluster
from single import OnBuiltIn, OnKiva

FILE_SECONDS_MAX = 600


def run_file(arguments, suite, name, log):
    """Returns true if the file passes. Otherwise the log has its first difference."""
    command = [arguments.tester, "-port", str(arguments.port), "-check-error", "-color", "never",
               "-retry-connection-count", "3",
               f"-collation-disable={arguments.old_collations}", name]
    with open(log, "w") as output:
        try:
            return subprocess.run(command, cwd=suite, stdout=output, stderr=output,
                                  timeout=FILE_SECONDS_MAX).returncode == 0
        except subprocess.TimeoutExpired:
            return False


def failures(arguments, suite, kind, names):
    """Runs files, and returns those that fail. A failure leaves state, so the servers restart."""
    left, failed = list(names), []
    config = suite / ("disable_new_collation.toml" if arguments.old_collations else "config.toml")
    while left:
        with running_cluster(arguments, kind=kind, sql_options=["--config", config]):
            has_passed = True
            while left and has_passed:
                name, started = left.pop(0), time.monotonic()
                log = suite / f"{name.replace('/', '.')}.{kind.__name__}.log"
                if not (has_passed := run_file(arguments, suite, name, log)):
                    failed.append(name)
                print(f"{len(names) - len(left):3}/{len(names)} {kind.__name__:9} {name:60}",
                      f"{time.monotonic() - started:5.1f} s", "ok" if has_passed else f"FAILED {log}",
                      flush=True)
    return failed


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("tester", type=program, help="binary of mysql-tester")
    parser.add_argument("suite", type=pathlib.Path, help="directory tests/integrationtest of TiDB")
    parser.add_argument("files", nargs="*", help="names such as expression/json; default: all")
    parser.add_argument("--old-collations", action="store_true",
                        help="run the files about collations on a cluster that compares bytes")
    arguments = parser.parse_intermixed_args()
    # The results were recorded in this zone.
    os.environ["TZ"] = "Asia/Shanghai"
    suite = pathlib.Path(tempfile.mkdtemp(prefix="kiva-suite-"))
    shutil.copytree(arguments.suite, suite, dirs_exist_ok=True, copy_function=shutil.copyfile)
    zipfile.ZipFile(suite / "s.zip").extractall(suite)
    paths = suite.glob("t/**/collation*.test" if arguments.old_collations else "t/**/*.test")
    names = arguments.files or sorted(str(path.relative_to(suite / "t").with_suffix(""))
                                      for path in paths)
    on_kiva = failures(arguments, suite, OnKiva, names)
    on_both = failures(arguments, suite, OnBuiltIn, on_kiva)
    only_kiva = [name for name in on_kiva if name not in on_both]
    print(f"{len(names) - len(on_kiva)} passed, {len(on_both)} failed on both stores,",
          f"{len(only_kiva)} failed on Kiva only", *only_kiva)
    if not on_kiva:
        shutil.rmtree(suite)
    sys.exit(bool(only_kiva))


if __name__ == "__main__":
    main()
