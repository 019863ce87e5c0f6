"""Stand-in for the kubelets of all nodes, which runs the pods as processes.

Each pod has a network namespace, and a new address after every restart. /etc/hosts stands in for
the DNS, and rewritten paths for volumes. Every image is KIVA_BIN.
"""

import base64
import contextlib
import itertools
import json
import os
import re
import shutil
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

from control_plane import CORE, HOST, KIVA, Object, api, attempt, request, run, spawn

ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
NUMBERS = itertools.count(2)
# The kubelet verifies no certificate, and presents none.
PROBE_TLS = ssl._create_unverified_context()

# The latest pod of each name.
pods: dict[str, "Pod"] = {}
# Pairs of a server's pod and "ready" or "stop", in the order in which that happened.
events: list[tuple[str, str]] = []
# Servers that have not drained or shut down cleanly.
unclean: list[str] = []
# Folders of volumes whose disks are gone.
lost: set[Path] = set()
hosts = {"localhost": "127.0.0.1"}
hosts_lock = threading.Lock()


def set_host(name: str, address: str) -> None:
    """Overwrites the file in place, with lines of a fixed width, so no reader finds it empty."""
    with hosts_lock, open("hosts", "r+") as file:
        hosts[name] = address
        file.write("".join(f"{address:16}{name}\n" for name, address in hosts.items()))


def claim_folder(name: str) -> Path:
    claim = api("GET", f"{CORE}/persistentvolumeclaims/{name}")
    return Path("volumes", claim["metadata"]["uid"]).resolve()


def read_secret(name: str) -> dict[str, bytes]:
    secret = api("GET", f"{CORE}/secrets/{name}")
    return {key: base64.b64decode(data) for key, data in secret["data"].items()}


def provision(name: str) -> None:
    """Creates the volume of a claim, unless it has one."""
    claim = api("GET", f"{CORE}/persistentvolumeclaims/{name}")
    uid = claim["metadata"]["uid"]
    spec = {
        "accessModes": claim["spec"]["accessModes"],
        "capacity": claim["spec"]["resources"]["requests"],
        "claimRef": {"namespace": "default", "name": name, "uid": uid},
        "hostPath": {"path": "/unused"},
    }
    api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": spec})


class Container:
    """Container with its volumes and variables resolved."""

    def __init__(self, pod: "Pod", fields: Object) -> None:
        self.pod = pod
        self.fields = fields
        self.mounts = {
            it["mountPath"]: str(pod.volumes[it["name"]]) for it in fields.get("volumeMounts", [])
        }
        self.env = {
            "PATH": os.environ["PATH"],
            "KUBERNETES_SERVICE_HOST": HOST,
            "KUBERNETES_SERVICE_PORT": "6443",
        }
        for source in fields.get("envFrom", []):
            secret = read_secret(source["secretRef"]["name"])
            self.env |= {name: data.decode() for name, data in secret.items()}
        known = {"metadata.name": pod.name, "spec.nodeName": pod.spec["nodeName"]}
        known |= {f"metadata.labels['{name}']": value for name, value in pod.labels.items()}
        for variable in fields["env"]:
            source = variable.get("valueFrom")
            value = known[source["fieldRef"]["fieldPath"]] if source else variable["value"]
            self.env[variable["name"]] = self.expand(value)

    def expand(self, text: str) -> str:
        if self.mounts:
            text = re.sub("|".join(self.mounts), lambda found: self.mounts[found[0]], text)
        return re.sub(r"\$\((\w+)\)", lambda found: self.env[found[1]], text)

    def command(self, words: list[str]) -> list[str]:
        program = KIVA if words[0] == "kiva" else words[0]
        inside = ["nsenter", f"--net=/run/netns/pod{self.pod.number}"]
        if ACCOUNT in self.mounts:
            script = f'mount --bind {self.mounts[ACCOUNT]} {ACCOUNT} && exec "$@"'
            inside += ["unshare", "--mount", "sh", "-c", script, "sh"]
        return [*inside, program, *map(self.expand, words[1:])]

    def start(self) -> subprocess.Popen[bytes]:
        words = self.fields.get("command", ["kiva"]) + self.fields["args"]
        return spawn(self.pod.name, self.command(words), env=self.env)

    def execute(self, words: list[str]) -> subprocess.CompletedProcess[str]:
        """Does what `kubectl exec` does."""
        return attempt(self.command(words), env=self.env)

    def passes(self, probe: str) -> bool:
        call = self.fields[probe]["httpGet"]
        [port] = [it["containerPort"] for it in self.fields["ports"] if it["name"] == call["port"]]
        url = f"{call['scheme']}://{self.pod.address}:{port}{call['path']}"
        try:
            urllib.request.urlopen(url, timeout=5, context=PROBE_TLS).close()
        except OSError:
            return False
        return True


class Pod:
    """Pod on its node, from its start to its deletion."""

    def __init__(self, stored: Object) -> None:
        self.name = stored["metadata"]["name"]
        self.uid = stored["metadata"]["uid"]
        self.labels = stored["metadata"]["labels"]
        self.spec = stored["spec"]
        self.number = next(NUMBERS)
        self.address = f"10.77.{self.number // 250}.{self.number % 250 + 2}"
        self.is_deleted = threading.Event()
        self.is_ready = False
        self.reported: Object = {}
        self.process: subprocess.Popen[bytes] | None = None
        self.volumes = {it["name"]: self.mount(it) for it in self.spec.get("volumes", [])}
        containers = self.spec.get("initContainers", []) + self.spec["containers"]
        self.containers = [Container(self, fields) for fields in containers]

    def mount(self, volume: Object) -> Path:
        folder = Path("volumes", self.uid, volume["name"]).resolve()
        if "persistentVolumeClaim" in volume:
            folder = claim_folder(volume["persistentVolumeClaim"]["claimName"])
        folder.mkdir(parents=True, exist_ok=True)
        if "secret" in volume:
            for name, data in read_secret(volume["secret"]["secretName"]).items():
                (folder / name).write_bytes(data)
        if "configMap" in volume:
            config = api("GET", f"{CORE}/configmaps/{volume['configMap']['name']}")
            for name, text in config["data"].items():
                (folder / name).write_text(text)
        if "projected" in volume:
            path = f"{CORE}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            (folder / "token").write_text(api("POST", path, {"spec": {}})["status"]["token"])
            (folder / "namespace").write_text("default")
            shutil.copy("certs/ca.pem", folder / "ca.crt")
        return folder

    def live(self) -> None:
        space = f"pod{self.number}"
        run(f"ip netns add {space}")
        run(f"ip link add v{self.number} up master pods type veth peer name eth0 netns {space}")
        for setup in f"addr add {self.address}/16 dev eth0", "link set eth0 up", "link set lo up":
            run(f"ip -n {space} {setup}")
        if self.spec["restartPolicy"] == "Never":
            self.run_job()
        else:
            self.serve()
        self.is_deleted.wait()
        run(f"ip link del v{self.number}")
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        # A finished pod goes without waiting for its kubelet.
        with contextlib.suppress(urllib.error.HTTPError):
            api("DELETE", f"{CORE}/pods/{self.name}", options)

    def run_job(self) -> None:
        self.report("Running")
        for container in self.containers:
            self.process = container.start()
            while self.process.poll() is None:
                if self.is_deleted.wait(0.2):
                    self.process.kill()
            if self.process.returncode != 0:
                return self.report("Failed")
        return self.report("Succeeded")

    def serve(self) -> None:
        [container] = self.containers
        while not self.is_deleted.is_set() and self.volumes["data"] not in lost:
            self.process = container.start()
            is_started = False
            while self.process.poll() is None and not self.is_deleted.wait(0.5):
                # The DNS learns of a pod after its start.
                set_host(f"{self.name}.{self.spec['subdomain']}.default.svc", self.address)
                is_started = is_started or container.passes("startupProbe")
                self.set_ready(is_started and container.passes("readinessProbe"))
                self.report("Running", is_started)
            self.set_ready(False)
            if self.process.poll() is None:
                self.stop(container, self.process)
            self.report("Running")
            self.is_deleted.wait(2)

    def stop(self, container: Container, process: subprocess.Popen[bytes]) -> None:
        events.append((self.name, "stop"))
        if hook := container.fields.get("lifecycle"):
            drain = container.execute(hook["preStop"]["exec"]["command"])
            if "leads no region" not in drain.stdout:
                unclean.append(f"{self.name}: {drain.stderr}")
        process.terminate()
        if process.wait() != 0:
            unclean.append(f"{self.name}: status {process.returncode}")

    def set_ready(self, is_ready: bool) -> None:
        if is_ready == self.is_ready:
            return
        self.is_ready = is_ready
        if is_ready:
            events.append((self.name, "ready"))
        # A service leads to a member that is ready.
        for pod in list(pods.values()):
            if pod.is_ready and pod.labels["app.kubernetes.io/component"] == "member":
                set_host(f"{pod.labels['app.kubernetes.io/instance']}.default.svc", pod.address)

    def report(self, phase: str, is_started: bool = False) -> None:
        ready = {"type": "Ready", "status": str(self.is_ready)}
        is_running = self.process is not None and self.process.poll() is None
        state = {"running": {}} if is_running else {}
        name = self.spec["containers"][0]["name"]
        container = {"name": name, "started": is_started, "state": state}
        status = {"phase": phase, "conditions": [ready], "containerStatuses": [container]}
        if status == self.reported:
            return
        self.reported = status
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        status = {**status, "conditions": [{**ready, "lastTransitionTime": now}]}
        api("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})

    def lose_disk(self) -> None:
        """Kills the server. It starts again only on a new claim."""
        assert self.process
        lost.add(self.volumes["data"])
        self.process.kill()


def on_change(kind: str, stored: Object) -> None:
    metadata = stored["metadata"]
    known = pods.get(metadata["name"])
    if "nodeName" not in stored["spec"]:
        for volume in stored["spec"].get("volumes", []):
            if kind == "ADDED" and "persistentVolumeClaim" in volume:
                with contextlib.suppress(urllib.error.HTTPError):
                    provision(volume["persistentVolumeClaim"]["claimName"])
        return
    if known is None or known.uid != metadata["uid"]:
        known = pods[metadata["name"]] = Pod(stored)
        threading.Thread(target=known.live, daemon=True).start()
    if "deletionTimestamp" in metadata:
        known.is_deleted.set()


def watch() -> None:
    with request("GET", f"{CORE}/pods?watch=true&timeoutSeconds=86400") as changes:
        for change in map(json.loads, changes):
            on_change(change["type"], change["object"])


def prepare_network() -> None:
    Path("hosts").write_text("127.0.0.1 localhost\n")
    run("mount --bind hosts /etc/hosts")
    run("mount -t tmpfs tmpfs /run")
    os.makedirs(ACCOUNT)
    bridge = "link add pods address 02:00:00:00:00:01 up type bridge"
    for setup in "link set lo up", bridge, f"addr add {HOST}/16 dev pods":
        run(f"ip {setup}")


def start() -> None:
    threading.Thread(target=watch, daemon=True).start()
