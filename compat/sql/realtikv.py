"""Runs TiDB's tests for a real cluster, `tests/realtikvtest`, on a playground with three stores.

    python3 realtikv.py kiva pushdowntest.test sessiontest.test …

Build each program in a checkout of TiDB, after `make failpoint-enable`:

    go test -c -tags intest ./tests/realtikvtest/pushdowntest

The tests require the port 2379. Each runs in a process of its own. Those in realtikv.skip are left
out.
"""

import argparse
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time

from cluster import HOST, Cluster, program, running_cluster

SCHEDULER_PORT = 2379
TEST_SECONDS_MAX = 600
# As in the configuration of TiKV that comes with the tests.
STORE_CONFIG = "replicate-pessimistic-locks = true\n"


class Playground(Cluster):
    """Three stores without a SQL server: the tests bring their own."""

    def start(self, store_config):
        (self.directory / "kiva.toml").write_text(f"[store]\n{store_config}")
        self.spawn("kiva", self.port + 2, [
            self.kiva, "playground", "--config", "kiva.toml", "--data-dir", "kiva", "--host", HOST,
            "--port", str(SCHEDULER_PORT), "--store-port", str(self.port),
            "--status-port", str(self.port + 3)])


def list_tests(binary, pattern):
    listed = subprocess.run([binary, "-test.list", pattern], capture_output=True, text=True)
    lines = pathlib.Path(__file__).with_suffix(".skip").read_text().splitlines()
    return [name for name in re.findall(r"^Test\w+$", listed.stdout, re.M) if name not in lines]


def run_test(binary, name, log):
    """Returns `ok`, `FAILED`, or `skipped` if the test skips itself."""
    command = [binary, "-with-real-tikv", "-test.v", "-test.run", f"^{name}$",
               f"-test.timeout={TEST_SECONDS_MAX}s"]
    with open(log, "w") as output:
        if subprocess.run(command, cwd=log.parent, stdout=output, stderr=output).returncode != 0:
            return "FAILED"
    return "skipped" if f"--- SKIP: {name} ".encode() in log.read_bytes() else "ok"


def main():
    parser = argparse.ArgumentParser(description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kiva", type=program, help="binary of Kiva")
    parser.add_argument("binaries", type=program, nargs="+", help="programs with the tests")
    parser.add_argument("--run", default=".", help="regular expression for the names of tests")
    parser.add_argument("--port", type=int, default=24000, help="first of six free ports")
    parser.set_defaults(sql_server=None)
    arguments = parser.parse_args()
    logs = pathlib.Path(tempfile.mkdtemp(prefix="kiva-realtikv-"))
    left = [(binary, name) for binary in arguments.binaries
            for name in list_tests(binary, arguments.run)]
    results = []
    while left:
        # A failure leaves state, so the cluster is replaced.
        with running_cluster(arguments, STORE_CONFIG, kind=Playground):
            result = None
            while left and result != "FAILED":
                (binary, name), started = left.pop(0), time.monotonic()
                title = f"{pathlib.Path(binary).stem}.{name}"
                results.append(result := run_test(binary, name, logs / f"{title}.log"))
                print(f"{len(results):3}/{len(results) + len(left)} {title:80}",
                      f"{time.monotonic() - started:5.1f} s {result}", flush=True)
    print(*(f"{results.count(result)} {result}" for result in ["ok", "skipped", "FAILED"]), sep=", ")
    if "FAILED" in results or not results:
        sys.exit(f"the logs are in {logs}")
    shutil.rmtree(logs)


if __name__ == "__main__":
    main()
