"""etcd's procedures of disaster recovery, with the same steps and outcomes on etcd and on Kiva.

Usage: test_recovery.py DIRECTORY [NAME…]. The directory has `etcdctl`, `etcdutl`, the `original`
server, and Kiva as `etcd`.
"""

import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

BIN = Path(sys.argv.pop(1)).resolve()
HOST = f"127.{os.getpid() % 250 + 1}.{os.getpid() // 250 % 250}.251"
# An operator's pause between two steps: longer than an election, and than etcd's commit interval.
PAUSE_S = 2


def run(line, check=True):
    program, *words = line.split()
    done = subprocess.run([BIN / program, *words], capture_output=True, text=True, timeout=90)
    assert not check or done.returncode == 0, f"{line}: {done.stderr}"
    return done


def ctl(member, line):
    """Repeats a command while the member starts or elects."""
    deadline = time.monotonic() + 90
    line = f"etcdctl --endpoints {HOST}:{12000 + member} {line}"
    while (done := run(line, check=time.monotonic() > deadline)).returncode != 0:
        time.sleep(0.3)
    return done.stdout


def peer(member):
    return f"http://{HOST}:{13000 + member}"


def identity(member, members):
    cluster = ",".join(f"m{it}={peer(it)}" for it in members)
    return f"--name m{member} --initial-advertise-peer-urls {peer(member)} --initial-cluster {cluster}"


def command(server, member, members, flags=""):
    url = f"http://{HOST}:{12000 + member}"
    return (
        f"{server} --data-dir m{member} {identity(member, members)} {flags} --listen-peer-urls "
        f"{peer(member)} --listen-client-urls {url} --advertise-client-urls {url}"
    )


def digest(folder):
    files = [file for file in Path(folder).rglob("*") if file.is_file()]
    return {file: hashlib.sha256(file.read_bytes()).digest() for file in files}


class OnEtcd(unittest.TestCase):
    server = "original"

    def setUp(self):
        os.chdir(self.enterContext(tempfile.TemporaryDirectory()))
        self.running = {}
        self.addCleanup(lambda: self.stop(*self.running, kill=True))

    def start(self, *started, of=None, flags="", server=None):
        for member in started:
            line = command(server or self.server, member, of or started, flags)
            program, *words = line.split()
            self.running[member] = subprocess.Popen([BIN / program, *words, "--log-level=fatal"])
            time.sleep(PAUSE_S)

    def stop(self, *members, kill=False):
        for process in [self.running.pop(member) for member in members]:
            process.kill() if kill else process.terminate()
            process.wait(60)

    def assert_state(self, member, keys, members):
        self.assertEqual(ctl(member, "get --prefix k --keys-only").split(), keys)
        listed = json.loads(ctl(member, "member list -w json"))["members"]
        self.assertEqual(sorted(it["peerURLs"][0] for it in listed), list(map(peer, members)))

    def save_between_two_writes(self):
        ctl(0, "put k1 saved")
        ctl(0, "snapshot save snapshot.db")
        ctl(0, "put k2 mistake")
        self.stop(*self.running)

    def test_three_members_are_restored_with_a_bumped_revision(self):
        self.start(0, 1, 2)
        self.save_between_two_writes()
        for member in range(3):
            shutil.rmtree(f"m{member}")
            flags = f"{identity(member, range(3))} --bump-revision 1000 --mark-compacted"
            run(f"etcdutl snapshot restore snapshot.db --data-dir m{member} {flags}")
        # As in kubeadm's manifests, the flags are those with which each member has once joined.
        self.start(0)
        self.start(1, of=[0, 1], flags="--initial-cluster-state existing")
        self.start(2, of=[0, 1, 2], flags="--initial-cluster-state existing")
        for member in 2, 1, 0:
            ctl(member, "get k1")
        self.assert_state(0, ["k1"], [0, 1, 2])
        self.assertGreater(json.loads(ctl(2, "put k3 new -w json"))["header"]["revision"], 1002)

    def test_a_restored_folder_is_moved_into_the_directory(self):
        self.start(0)
        self.save_between_two_writes()
        run(f"etcdutl snapshot restore snapshot.db --data-dir elsewhere {identity(0, [0])}")
        shutil.rmtree("m0/member", ignore_errors=True)
        shutil.move("elsewhere/member", "m0")
        self.start(0)
        ctl(0, "put k3 new")
        self.stop(0, kill=True)
        self.start(0)
        self.assert_state(0, ["k1", "k3"], [0])

    def test_the_last_member_gives_a_snapshot_and_forces_a_new_cluster(self):
        self.start(0, 1, 2)
        ctl(2, "put k1 kept")
        time.sleep(PAUSE_S)
        self.stop(0, 1, 2, kill=True)
        self.start(2, of=[0, 1, 2], flags="--force-new-cluster")
        self.assert_state(2, ["k1"], [2])
        self.stop(2)
        self.start(2, of=[0, 1, 2])
        ctl(2, f"member add m3 --peer-urls {peer(3)}")
        time.sleep(PAUSE_S)
        self.start(3, of=[2, 3], flags="--initial-cluster-state existing")
        ctl(3, "put k2 new")
        time.sleep(PAUSE_S)
        self.stop(2, kill=True)
        time.sleep(PAUSE_S)
        self.restore_from(3, ["k1", "k2"])

    def restore_from(self, member, keys):
        ctl(member, "snapshot save snapshot.db")
        run(f"etcdutl snapshot restore snapshot.db --data-dir m4 {identity(4, [4])}")
        self.start(4)
        self.assert_state(4, keys, [4])

    def test_members_of_etcd_that_stopped_one_by_one_keep_the_last_write(self):
        self.start(0, 1, 2, server="original")
        lease = ctl(0, "lease grant 600").split()[1]
        ctl(0, f"put k1 leased --lease {lease}")
        self.stop(0)
        ctl(1, "put k2 late")
        time.sleep(PAUSE_S)
        self.stop(1, 2)
        self.start(0, 1, 2)
        ctl(2, "get k1")
        self.assert_state(0, ["k1", "k2"], [0, 1, 2])
        self.assertIn("[k1]", ctl(0, f"lease timetolive --keys {lease}"))


class OnKiva(OnEtcd):
    """Adds the cases that have no counterpart on etcd."""

    server = "etcd"

    def assert_refused(self, words):
        refused = run(command(self.server, 5, [5], "--data-dir m0"), check=False)
        self.assertEqual(refused.returncode, 1, refused.stderr)
        self.assertIn(words, refused.stderr)

    def test_a_member_that_restarts_without_a_quorum_gives_a_snapshot(self):
        self.start(0, 1, 2)
        ctl(2, "put k1 kept")
        # A commit index reaches the disk with the next entry.
        ctl(2, "put next value")
        time.sleep(PAUSE_S)
        self.stop(0, 1, 2, kill=True)
        self.start(2, of=[0, 1, 2])
        self.restore_from(2, ["k1"])

    def test_a_takeover_loses_no_write_and_leaves_a_way_back(self):
        self.start(0, server="original", flags="--backend-batch-interval 1h")
        ctl(0, "put k1 logged")
        self.assert_refused("in use")
        self.stop(0, kill=True)
        self.assert_refused("start etcd again")
        self.start(0, server="original")
        ctl(0, "get k1")
        self.stop(0)
        before = digest("m0/member")
        self.start(0)
        ctl(0, "put k2 new")
        self.assert_state(0, ["k1", "k2"], [0])
        self.stop(0)
        self.assertEqual(digest("m0/member"), before)
        self.start(0, server="original")
        self.assert_state(0, ["k1"], [0])
        self.stop(0)
        self.assert_refused("has changed since")


if __name__ == "__main__":
    unittest.main(verbosity=2)
