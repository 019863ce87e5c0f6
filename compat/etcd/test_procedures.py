"""Procedures of etcd's operators, with the same steps and outcomes on etcd and on Kiva.

Usage: test_procedures.py DIRECTORY [NAME…]. The directory has `etcdctl`, `etcdutl`, the `original`
server, and Kiva as `etcd`.
"""

import base64
import json
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path

BIN = Path(sys.argv.pop(1)).resolve()
HOST = f"127.{os.getpid() % 250 + 1}.{os.getpid() // 250 % 250}.251"
# An operator's pause between two steps: longer than an election, and than etcd's commit interval.
PAUSE_S = 2
TLS_FILES = "--cert-file node.pem --key-file node.key --trusted-ca-file ca.pem --client-cert-auth=true"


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


def refusal(member, line):
    done = run(f"etcdctl --endpoints {HOST}:{12000 + member} {line}", check=False)
    assert done.returncode != 0, f"{line}: {done.stdout}"
    return done.stderr


def member_id(member, asked=0):
    listed = json.loads(ctl(asked, "member list -w json"))["members"]
    return next(f"{it['ID']:x}" for it in listed if peer(member) in it["peerURLs"])


def http(member, path, body=None, tls=None):
    url = f"{'https' if tls else 'http'}://{HOST}:{12000 + member}{path}"
    handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
    data = body and json.dumps(body).encode()
    with urllib.request.build_opener(*handlers).open(url, data, timeout=30) as response:
        return response.read().decode()


def openssl(line):
    subprocess.run(["openssl", *line.split()], capture_output=True, check=True)


def certificates():
    """Creates a CA on the curve P-521, and with it the certificates of a node and a client."""
    new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:{1} -nodes -keyout {0}.key -out {0}.pem -subj /CN={0}"
    signed = f" -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{HOST},IP:127.0.0.1"
    openssl(new.format("ca", "P-521"))
    openssl(new.format("node", "P-256") + signed)
    openssl(new.format("client", "P-521") + signed)
    return "--cacert ca.pem --cert client.pem --key client.key"


def peer(member):
    return f"http://{HOST}:{13000 + member}"


def identity(member, members):
    cluster = ",".join(f"m{it}={peer(it)}" for it in members)
    return f"--name m{member} --initial-advertise-peer-urls {peer(member)} --initial-cluster {cluster}"


def command(server, member, members, flags=""):
    url = f"http://{HOST}:{12000 + member}"
    return (
        f"{server} --data-dir m{member} {identity(member, members)} --listen-peer-urls "
        f"{peer(member)} --listen-client-urls {url} --advertise-client-urls {url} {flags}"
    )


class OnEtcd(unittest.TestCase):
    server = "original"

    def setUp(self):
        os.chdir(self.enterContext(tempfile.TemporaryDirectory()))
        self.running = {}
        self.addCleanup(lambda: self.stop(*self.running, kill=True))

    def start(self, *started, of=None, flags=""):
        for member in started:
            self.launch(member, command(self.server, member, of or started, flags))

    def launch(self, member, line, env=None):
        program, *words = line.split()
        self.running[member] = subprocess.Popen([BIN / program, *words, "--log-level=fatal"], env=env)
        time.sleep(PAUSE_S)

    def join(self, member, of):
        time.sleep(PAUSE_S)
        self.start(member, of=of, flags="--initial-cluster-state existing")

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

    def test_a_cluster_grows_by_learners_as_with_kubeadm(self):
        self.start(0)
        ctl(0, "put k1 first")
        for member in 1, 2:
            ctl(0, f"member add m{member} --learner --peer-urls {peer(member)}")
            self.assertIn("in sync", refusal(0, f"member promote {member_id(member)}"))
            self.assertIn("too many", refusal(0, f"member add m5 --learner --peer-urls {peer(5)}"))
            self.join(member, range(member + 1))
            ctl(0, f"member promote {member_id(member)}")
            self.assertIn("only promote a learner", refusal(0, f"member promote {member_id(member)}"))
        ctl(1, f"member remove {member_id(0)}")
        self.stop(0, kill=True)
        self.assert_state(2, ["k1"], [1, 2])

    def test_a_learner_never_counts(self):
        self.start(0)
        ctl(0, f"member add m1 --learner --peer-urls {peer(1)}")
        self.join(1, [0, 1])
        self.assertIn("not enough started", refusal(0, f"member remove {member_id(0)}"))
        self.stop(0, 1, kill=True)
        self.start(0)
        ctl(0, "put k1 alone")
        self.assertIn("ok", http(0, "/readyz"))
        self.assertIn("in sync", refusal(0, f"member promote {member_id(1)}"))
        ctl(0, f"member remove {member_id(1)}")
        self.assert_state(0, ["k1"], [0])

    def test_only_added_members_join(self):
        self.start(0, 1, 2)
        ctl(2, "put k1 secret")
        for is_removed, flags in [(False, "token other"), (True, "state existing")]:
            if is_removed:
                ctl(0, f"member remove {member_id(2)}")
            self.stop(2, kill=True)
            shutil.rmtree("m2")
            time.sleep(PAUSE_S)
            self.start(2, of=[0, 1, 2], flags=f"--initial-cluster-{flags}")
            refusal(2, "get k1")
        self.assert_state(0, ["k1"], [0, 1])
        self.stop(2, kill=True)
        ctl(0, f"member add m2 --peer-urls {peer(2)}")
        self.join(2, [0, 1, 2])
        self.assert_state(2, ["k1"], [0, 1, 2])

    def test_members_restart_without_initial_flags_and_move(self):
        self.start(0, 1, 2)
        ctl(2, "put k1 kept")
        for member in range(3):
            self.stop(member)
            listen = f"--listen-peer-urls {peer(member + 5)},{peer(member)}"
            line = command(self.server, member, [member], listen)
            self.launch(member, line.replace(identity(member, [member]), f"--name new{member}"))
            self.assert_state(member, ["k1"], [0, 1, 2])
        ctl(0, f"member update {member_id(2)} --peer-urls {peer(3)}")
        self.stop(2)
        self.start(2, of=[0, 1, 2], flags=f"--listen-peer-urls {peer(3)}")
        self.stop(0)
        ctl(2, "put k2 moved")
        self.assert_state(2, ["k1", "k2"], [0, 1, 3])

    def test_a_file_like_that_of_k3s_with_a_socket_and_large_values(self):
        socket, url = f"unix://{Path.cwd()}/etcd.sock", f"http://{HOST}:12000"
        Path("config").write_text(f"""
            name: m0
            data-dir: m0
            listen-client-urls: {socket},{url}
            advertise-client-urls: {url}
            listen-metrics-urls: http://{HOST}:12001
            listen-peer-urls: {peer(5)},{peer(0)}
            initial-advertise-peer-urls: {peer(0)},{peer(5)}
            initial-cluster: m0={peer(0)},m0={peer(5)}
            heartbeat-interval: 500
            election-timeout: 5000
            experimental-initial-corrupt-check: true
            max-request-bytes: 10485760
            logger: zap
            log-outputs: [etcd.log]""")
        for _ in range(2):
            self.launch(0, f"{self.server} --config-file config")
            ctl(0, "put k1 value")
            self.assertIn("value", run(f"etcdctl --endpoints {socket} get k1").stdout)
            large = base64.b64encode(bytes(8_000_000)).decode()
            self.assertIn("revision", http(0, "/v3/kv/put", {"key": "YQ==", "value": large}))
            self.assertIn("true", http(1, "/health"))
            self.stop(0, kill=True)
        self.assertIn("ready to serve client requests", Path("etcd.log").read_text())

    def test_flags_like_those_of_talos_and_a_file_like_that_of_rke2(self):
        tls, url, peer_url = certificates(), f"https://{HOST}:12001", f"https://{HOST}:13001"
        flags = f"""{TLS_FILES} {TLS_FILES.replace("--", "--peer-")} --auto-tls=false --peer-auto-tls=false
            --feature-gates=InitialCorruptCheck=true,CompactHashCheck=true
            --watch-progress-notify-interval=5s --tls-min-version=TLS1.3"""
        self.launch(0, command(self.server, 0, [0], flags).replace("http:", "https:"))
        ctl(0, f"{tls} put k1 value")
        added = ctl(0, f"{tls} member add m1 --learner --peer-urls {peer_url}").split()[1]
        security = "{cert-file: node.pem, key-file: node.key, trusted-ca-file: ca.pem, client-cert-auth: true}"
        Path("config").write_text(f"""
            name: m1
            data-dir: m1
            listen-client-urls: {url}
            listen-client-http-urls: https://{HOST}:12002
            advertise-client-urls: {url}
            listen-peer-urls: {peer_url}
            initial-advertise-peer-urls: {peer_url}
            initial-cluster: m0=https://{HOST}:13000,m1={peer_url}
            initial-cluster-state: existing
            client-transport-security: {security}
            peer-transport-security: {security}
            snapshot-count: 10000
            experimental-watch-progress-notify-interval: 5000000000
            socket-options: {{reuse-address: true, reuse-port: true}}
            log-outputs: [etcd.log]""")
        time.sleep(PAUSE_S)
        self.launch(1, f"{self.server} --config-file config")
        ctl(0, f"{tls} member promote {added}")
        self.assertIn("value", ctl(1, f"{tls} get k1"))

    def test_variables_like_those_of_bitnami_with_automatic_certificates(self):
        url = f"https://{HOST}:12000"
        variables = dict(
            NAME="m0", DATA_DIR="m0", LISTEN_CLIENT_URLS=url, ADVERTISE_CLIENT_URLS=url,
            LISTEN_PEER_URLS=peer(0), INITIAL_ADVERTISE_PEER_URLS=peer(0), AUTO_TLS="true",
            CLIENT_CERT_AUTH="false", INITIAL_CLUSTER="", CERT_FILE="", TRUSTED_CA_FILE="",
            ON_K8S="yes", DISASTER_RECOVERY="no", CONF_FILE="etcd.yaml", ROOT_PASSWORD="secret")
        fixtures = "--cert m0/fixtures/client/cert.pem --key m0/fixtures/client/key.pem"
        for version in 1, 2:
            self.launch(0, self.server, {f"ETCD_{name}": value for name, value in variables.items()})
            ctl(0, f"{fixtures} --insecure-skip-tls-verify put k1 value")
            found = json.loads(ctl(0, f"{fixtures} --insecure-skip-tls-verify get k1 -w json"))
            self.assertEqual(found["kvs"][0]["version"], version)
            self.stop(0)

    def test_client_certificates_of_openssl(self):
        new = "req -newkey rsa:2048 -nodes -keyout {0}.key -out {0}.pem -subj /CN={1} "
        signed = new + "-x509 -CA ca.pem -CAkey ca.key -addext "
        for name in "ca", "stranger":
            openssl(new.format(name, "ca") + "-x509")
        openssl(signed.format("node", "node") + f"subjectAltName=IP:{HOST}")
        openssl(signed.format("marked", "ann") + "extendedKeyUsage=clientAuth")
        openssl(signed.format("server", "ann") + "extendedKeyUsage=serverAuth")
        for name, ca, days in [("plain", "ca", 1), ("revoked", "ca", 1), ("expired", "ca", 0), ("foreign", "stranger", 1)]:
            openssl(new.format(name, "ann"))
            os.rename(f"{name}.pem", "request")
            openssl(f"x509 -req -in request -CA {ca}.pem -CAkey {ca}.key -days {days} -out {name}.pem")
        Path("index").touch()
        Path("number").write_text("01\n")
        Path("ca.cnf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\n")
        for action in "-revoke revoked.pem", "-gencrl -crldays 1 -out crl.pem":
            openssl(f"ca -config ca.cnf -md sha256 -cert ca.pem -keyfile ca.key {action}")
        openssl("crl -in crl.pem -outform der -out crl.der")
        self.start(0, flags=f"--listen-client-urls https://{HOST}:12000 {TLS_FILES} --client-crl-file crl.der")

        def version(name, protocol):
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.load_verify_locations("ca.pem")
            tls.load_cert_chain(f"{name}.pem", f"{name}.key")
            tls.maximum_version = protocol
            return http(0, "/version", tls=tls)

        ctl(0, "--cacert ca.pem --cert plain.pem --key plain.key put k1 value")
        for protocol in ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3:
            for name in "plain", "marked":
                self.assertIn("etcdserver", version(name, protocol))
            for name in "server", "revoked", "expired", "foreign":
                self.assertRaises(OSError, version, name, protocol)

    def test_the_alerts_and_the_dashboard_have_their_metrics(self):
        self.start(0, 1, 2, flags="--metrics extensive")
        ctl(0, "put k1 value")
        refusal(0, "get k1 --rev 99")
        time.sleep(5 * PAUSE_S)
        self.stop(2, kill=True)
        missing = """
            etcd_server_has_leader etcd_server_leader_changes_seen_total etcd_server_id
            etcd_server_proposals_committed_total etcd_server_quota_backend_bytes
            etcd_disk_wal_fsync_duration_seconds_bucket etcd_mvcc_db_total_size_in_bytes
            etcd_disk_backend_commit_duration_seconds_bucket process_resident_memory_bytes
            etcd_network_peer_round_trip_time_seconds_bucket etcd_network_peer_sent_failures_total
            etcd_network_peer_sent_bytes_total etcd_network_peer_received_bytes_total
            etcd_network_client_grpc_sent_bytes_total etcd_network_client_grpc_received_bytes_total
            grpc_server_started_total grpc_server_handling_seconds_bucket
            grpc_code="OK" grpc_code="OutOfRange" grpc_type="unary" grpc_method="Put"
        """.split()
        deadline = time.monotonic() + 90
        while missing and time.monotonic() < deadline:
            time.sleep(PAUSE_S)
            lines = (http(0, "/metrics") + http(1, "/metrics")).splitlines()
            counted = "".join(it for it in lines if not it.startswith("#") and not it.endswith(" 0"))
            missing = [name for name in missing if name not in counted]
        self.assertEqual(missing, [])


class OnKiva(OnEtcd):
    """Adds the cases that have no counterpart on etcd."""

    server = "etcd"

    def test_a_member_that_restarts_without_a_quorum_gives_a_snapshot(self):
        self.start(0, 1, 2)
        ctl(2, "put k1 kept")
        # A commit index reaches the disk with the next entry.
        ctl(2, "put next value")
        time.sleep(PAUSE_S)
        self.stop(0, 1, 2, kill=True)
        self.start(2, of=[0, 1, 2])
        self.restore_from(2, ["k1"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
