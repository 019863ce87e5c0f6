"""Installs the chart on a real API server, and runs the stored pods as processes.

Each pod has a network namespace, and a new address after every restart. /etc/hosts stands in for
the DNS, and rewritten paths for volumes. ../run starts this in namespaces of its own, with
KIVA_BIN set, and helm, kubectl, kube-apiserver and etcdctl on the PATH.
"""

import base64
import contextlib
import itertools
import json
import os
import re
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

KIVA = os.environ["KIVA_BIN"]
CHART = Path(__file__).resolve().parents[2] / "packaging/helm/kiva"
NUMBERS = itertools.count(2)
hosts = {"localhost": "127.0.0.1"}
cleanup = contextlib.ExitStack()


def run(command, **options):
    words = command.split() if isinstance(command, str) else command
    done = subprocess.run(words, capture_output=True, text=True, timeout=300, **options)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    assert "PodSecurity" not in done.stderr, done.stderr
    return done.stdout


def spawn(name, words, **options):
    with open(f"{name}.log", "a") as log:
        process = subprocess.Popen(words, stdout=log, stderr=log, **options)
    cleanup.callback(lambda: (process.kill(), process.wait()))
    return process


def eventually(attempt):
    deadline = time.monotonic() + 180
    while True:
        try:
            return attempt()
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.3)


def get(kind):
    return json.loads(run(f"kubectl get {kind} -o json"))


def set_host(name, address):
    """Overwrites the file in place, with lines of a fixed width, so no reader finds it empty."""
    hosts[name] = address
    with open("hosts", "r+") as file:
        file.write("".join(f"{address:16}{name}\n" for name, address in hosts.items()))


class Container:
    """Container with its volumes and variables, as the kubelet would resolve them."""

    def __init__(self, pod, spec, container):
        self.pod, self.fields, self.mounts = pod, container, {}
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        for mount in container["volumeMounts"]:
            folder, volume = Path(pod, mount["name"]), volumes.get(mount["name"], {})
            folder.mkdir(parents=True, exist_ok=True)
            if "secret" in volume:
                for name, data in get("secret/" + volume["secret"]["secretName"])["data"].items():
                    (folder / name).write_bytes(base64.b64decode(data))
            if "configMap" in volume:
                for name, text in get("configmap/" + volume["configMap"]["name"])["data"].items():
                    (folder / name).write_text(text)
            self.mounts[mount["mountPath"]] = str(folder)
        self.env = {"PATH": os.environ["PATH"]}
        for variable in container["env"]:
            self.env[variable["name"]] = self.expand(variable.get("value", pod))
        program, *words = container.get("command", [KIVA]) + container["args"]
        self.command = [program, *map(self.expand, words)]

    def expand(self, text):
        text = re.sub("|".join(self.mounts), lambda found: self.mounts[found[0]], text)
        return re.sub(r"\$\((\w+)\)", lambda found: self.env[found[1]], text)

    def start(self, domain):
        number = next(NUMBERS)
        self.address = f"10.77.0.{number}"
        run(f"ip netns add pod{number}")
        run(f"ip link add v{number} up master pods type veth peer name eth0 netns pod{number}")
        for setup in f"addr add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up":
            run(f"ip -n pod{number} {setup}")
        self.link, self.inside = f"v{number}", ["nsenter", f"--net=/run/netns/pod{number}"]
        self.process = spawn(self.pod, self.inside + self.command, env=self.env)
        # The DNS learns of a pod after its start.
        time.sleep(1)
        set_host(f"{self.pod}.{domain}", self.address)

    def probe(self):
        if self.process.poll() is not None:
            raise RuntimeError(f"{self.pod} has exited")
        ports = {port["name"]: port["containerPort"] for port in self.fields["ports"]}
        for kind in "startupProbe", "livenessProbe", "readinessProbe":
            call = self.fields[kind]["httpGet"]
            url = f"{call['scheme']}://{self.address}:{ports[call['port']]}{call['path']}"
            # The kubelet verifies no certificate, and presents none.
            urllib.request.urlopen(url, timeout=5, context=ssl._create_unverified_context()).close()

    def stop(self):
        if "lifecycle" in self.fields:
            hook = self.fields["lifecycle"]["preStop"]["exec"]["command"]
            assert "leads no region" in run([*self.inside, KIVA, *hook[1:]], env=self.env)
        self.process.terminate()
        assert self.process.wait(120) == 0
        run(f"ip link del {self.link}")


def start_api_server():
    run(f"{KIVA} cert ca")
    run(f"{KIVA} cert node 127.0.0.1")
    run(f"{KIVA} cert client admin")
    spawn("etcd", [KIVA, "etcd"])
    flags = """--etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1
        --advertise-address=10.77.0.1 --service-cluster-ip-range=10.78.0.0/24
        --tls-cert-file=certs/node.pem --tls-private-key-file=certs/node-key.pem
        --client-ca-file=certs/ca.pem --service-account-key-file=certs/node.pem
        --service-account-signing-key-file=certs/node-key.pem --service-account-issuer=test"""
    spawn("apiserver", ["kube-apiserver", *flags.split()])
    for setting in [
        "set-cluster test --server=https://127.0.0.1:6443 --certificate-authority=certs/ca.pem",
        "set-credentials test --client-certificate=certs/admin.pem --client-key=certs/admin-key.pem",
        "set-context test --cluster=test --user=test",
        "use-context test",
    ]:
        run(f"kubectl config {setting}")
    policy = "pod-security.kubernetes.io/warn=restricted"
    eventually(lambda: run(f"kubectl label namespace default {policy}"))
    run(f"kubectl create secret generic key --from-literal=backup.key={'7' * 64}")


def install(name, mode, has_tls):
    values = f"mode={mode},image.repository=kiva,backup.schedule=@daily,backup.claim=backups"
    values += ",backup.etcdctlImage=etcd" if mode == "etcd" else ",backup.keySecret=key"
    if has_tls:
        run(f"{KIVA} cert node {name}.default.svc *.{name}-peers.default.svc --name {name}")
        files = f"ca.crt=certs/ca.pem,tls.crt=certs/{name}.pem,tls.key=certs/{name}-key.pem"
        run(f"kubectl create secret generic {name} --from-file={files}")
        values += f",tlsSecret={name}"
    Path("store.toml").write_text("[store]\nmemory-bytes = 268435456\n")
    flags = f"{CHART} --set {values} --set-file stores.config=store.toml"
    run(f"helm lint --strict {flags}")
    rendered = run(f"helm template {name} {flags}")
    run("kubectl create --dry-run=server --validate=strict -f -", input=rendered)
    run(f"helm install {name} {flags}")
    for servers in get(f"statefulsets -l app.kubernetes.io/instance={name}")["items"]:
        spec = servers["spec"]["template"]["spec"]
        for number in range(servers["spec"]["replicas"]):
            yield Container(f"{servers['metadata']['name']}-{number}", spec, spec["containers"][0])


def check(name, mode, has_tls):
    domain, pods = f"{name}-peers.default.svc", list(install(name, mode, has_tls))
    for pod in pods:
        pod.start(domain)
    for pod in pods:
        eventually(pod.probe)
    scheme = "https" if has_tls else "http"
    members = ",".join(f"{scheme}://{name}-member-{it}.{domain}:2379" for it in range(3))
    files = "certs/ca.pem", "certs/admin.pem", "certs/admin-key.pem"
    if mode == "etcd":
        tls = "--cacert {} --cert {} --key {}".format(*files) * has_tls
        client, scan = f"etcdctl --endpoints {members} {tls}", "get --prefix key"
    else:
        tls = "--ca-path {} --cert-path {} --key-path {}".format(*files) * has_tls
        ctl = f"{KIVA} ctl --schedulers {members} {tls}"
        client, scan = f"{ctl} raw", "scan --limit 100000"
        eventually(lambda: run(f"{ctl} upgrade check"))

    written, failures, is_done = [], [], threading.Event()

    def write():
        while not is_done.wait(0.1):
            key = f"key{len(written):06}"
            try:
                run(f"{client} put {key} value")
                written.append(key)
            except AssertionError as failure:
                failures.append(failure)

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    for pod in reversed(pods):
        pod.stop()
        pod.start(domain)
        eventually(pod.probe)
    is_done.set()
    writer.join()
    # A write that is on its way through a stopping member has an unknown outcome.
    assert len(failures) <= (len(pods) if mode == "etcd" else 0), failures
    assert written and set(written) <= set(run(f"{client} {scan}").split())

    set_host(f"{name}.default.svc", pods[0].address)
    job = get(f"cronjob/{name}-backup")["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    for fields in job.get("initContainers", []) + job["containers"]:
        container = Container(f"{name}-backup", job, fields)
        run(container.command, env=container.env)
    backups = Path(f"{name}-backup/backups")
    if mode == "etcd":
        assert written[-1].encode() in next(backups.glob("*.db")).read_bytes()
    else:
        assert json.loads(run(f"{ctl} backup list {backups / name} --json"))["records"] == len(written)
    for pod in pods:
        pod.process.kill()
    print(f"{name}: {len(pods)} restarts, {len(written)} writes, {len(failures)} failed", flush=True)


def main():
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "start this by `compat/run helm`"
    folder = cleanup.enter_context(tempfile.TemporaryDirectory())
    os.chdir(folder)
    os.environ.update(HOME=folder, KUBECONFIG=f"{folder}/kubeconfig", no_proxy="*", NO_PROXY="*")
    Path("hosts").write_text("127.0.0.1 localhost\n")
    run("mount --bind hosts /etc/hosts")
    run("mount -t tmpfs tmpfs /run")
    bridge = "link add pods address 02:00:00:00:00:01 up type bridge"
    for setup in "link set lo up", bridge, "addr add 10.77.0.1/24 dev pods":
        run(f"ip {setup}")
    try:
        start_api_server()
        for mode, has_tls in itertools.product(["cluster", "etcd"], [True, False]):
            check(f"{mode}-{'tls' if has_tls else 'plain'}", mode, has_tls)
    except Exception:
        for log in sorted(Path().glob("*.log"), key=os.path.getmtime)[-8:]:
            print(f"--- {log}", *log.read_text().splitlines()[-8:], sep="\n")
        raise


if __name__ == "__main__":
    with cleanup:
        main()
