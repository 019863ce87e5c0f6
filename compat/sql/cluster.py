"""A scheduler, three stores and a SQL server, as processes on loopback in a temporary directory."""

import argparse
import contextlib
import json
import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "crates/launcher"))
from launcher import Processes, reserve_ports

HOST = "127.0.0.1"
STORES = range(3)


def program(name):
    """Returns the absolute path of a program, because processes run in another directory."""
    if found := shutil.which(name):
        return str(pathlib.Path(found).absolute())
    raise argparse.ArgumentTypeError(f"{name} is not a program: check its path, or install it")


def first_port(argument: str) -> int:
    """Returns the given port, or for `auto` the first of a block reserved for this process."""
    return reserve_ports() if argument == "auto" else int(argument)


def argument_parser(description):
    """Returns a parser with the arguments of `running_cluster`."""
    parser = argparse.ArgumentParser(description=description,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kiva", type=program, help="binary of Kiva")
    parser.add_argument("sql_server", type=program, help="binary of the SQL server")
    parser.add_argument("--port", type=first_port, default="auto", help="first of ten free ports")
    return parser


@contextlib.contextmanager
def running_cluster(arguments, store_config="", kind=None, sql_options=()):
    """Runs a cluster. Its directory, with the logs, is kept after an exception."""
    directory = pathlib.Path(tempfile.mkdtemp(prefix="kiva-sql-"))
    cluster = (kind or Cluster)(arguments, directory, sql_options)
    try:
        cluster.start(store_config)
        yield cluster
        cluster.check_processes()
    except BaseException:
        print(f"the logs are in {cluster.directory}", file=sys.stderr)
        raise
    finally:
        for name in reversed(list(cluster.processes)):
            cluster.kill(name)
    shutil.rmtree(cluster.directory)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


class Cluster(Processes):
    """Processes by name. Ports: two for the SQL server, two for the scheduler, two per store."""

    def __init__(self, arguments, directory, sql_options):
        self.kiva, self.sql_server, self.port = arguments.kiva, arguments.sql_server, arguments.port
        self.sql_options = sql_options
        super().__init__(directory)

    def start(self, store_config):
        (self.directory / "store.toml").write_text(f"[store]\n{store_config}")
        self.spawn("scheduler", self.port + 2, [
            self.kiva, "scheduler", "--name", "one", "--data-dir", "scheduler",
            "--addr", self.address(2), "--peer-addr", self.address(3)])
        for store in STORES:
            self.start_store(store)
        self.start_sql_server()
        self.wait_for_regions(1)

    def start_store(self, store):
        name, offset = f"store-{store}", 4 + 2 * store
        self.spawn(name, self.port + offset, [
            self.kiva, "store", "--config", "store.toml", "--data-dir", name,
            "--schedulers", self.address(2),
            "--addr", self.address(offset), "--status-addr", self.address(offset + 1)])

    def kill_store(self, store):
        self.kill(f"store-{store}")

    def start_sql_server(self, *options):
        command = [self.sql_server, "--store", "tikv", "--path", self.address(2),
                   "--host", HOST, "-P", str(self.port),
                   "--status-host", HOST, "--status", str(self.port + 1),
                   *self.sql_options, *options]
        # TiDB would keep these in the system's temporary directory. TinySQL has neither.
        usage = subprocess.run([self.sql_server, "--help"], capture_output=True, text=True)
        for flag, name in [("-socket", "sql.sock"), ("-temp-dir", "sql-temp")]:
            if f" {flag} " in usage.stdout + usage.stderr:
                command += [flag, str(self.directory / name)]
        self.spawn("sql", self.port, command)

    def mysql(self, *options):
        """Returns the command of a client that prints rows with tabs between their values."""
        return ["mysql", "--no-defaults", "--protocol", "tcp", "-h", HOST, "-P", str(self.port),
                "-u", "root", "--batch", "--skip-column-names", *options]

    def wait_for_regions(self, count):
        """Waits until there are `count` regions or more, each with a voter on every store."""
        command = [self.kiva, "ctl", "region", "list", "--json", "--schedulers", self.address(2)]

        def is_replicated():
            lines = subprocess.run(command, capture_output=True, text=True).stdout.splitlines()
            voters = [sum(not peer["is_learner"] for peer in json.loads(line)["peers"])
                      for line in lines]
            return len(voters) >= count and min(voters) == len(STORES)

        self.wait_for(f"{count} replicated regions", is_replicated)

    def spawn(self, name, port, command):
        if is_listening(port):
            sys.exit(f"port {port} is in use: choose others with --port")
        self.launch(name, *command)
        self.wait_for(name, lambda: is_listening(port))

    def address(self, offset):
        return f"{HOST}:{self.port + offset}"
