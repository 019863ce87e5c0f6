"""A release of the chart, with the commands that its operator and its clients have."""

import json
import subprocess
from pathlib import Path

import kubelet
from control_plane import CORE, KIVA, Object, api, attempt, eventually, run

CHART = Path(__file__).resolve().parents[2] / "packaging/helm/kiva"
TLS_FILES = "certs/ca.pem", "certs/admin.pem", "certs/admin-key.pem"


class Release:
    """Release whose `values` are the operator's file. Other values last for one command."""

    def __init__(self, name: str, mode: str, has_tls: bool, claim: str) -> None:
        self.name = name
        self.mode = mode
        self.has_tls = has_tls
        self.service = f"{name}.default.svc:2379"
        self.written: list[str] = []
        self.values: Object = {
            "mode": mode,
            "image.repository": "kiva",
            "minReadySeconds": 1,
            "restartTimeoutSeconds": 240,
            "backup.schedule": "@daily",
            "backup.claim": claim,
        }
        if mode == "etcd":
            self.values["backup.etcdctlImage"] = "etcd"
        else:
            self.values["backup.keySecret"] = "key"
        if has_tls:
            run(f"{KIVA} cert node {name}.default.svc *.{name}-peers.default.svc --name {name}")
            files = f"ca.crt=certs/ca.pem,tls.crt=certs/{name}.pem,tls.key=certs/{name}-key.pem"
            run(f"kubectl create secret generic {name} --from-file={files}")
            self.values["tlsSecret"] = name

    def flags(self, once: str = "", chart: Path = CHART) -> str:
        values = ",".join([*(f"{name}={value}" for name, value in self.values.items()), once])
        return f"{chart} --set {values.rstrip(',')} --set-file stores.config=store.toml"

    def helm(self, verb: str, once: str = "", chart: Path = CHART) -> str:
        return run(f"helm {verb} {self.name} --timeout 14m {self.flags(once, chart)}")

    def refusal(self, verb: str, once: str = "") -> str:
        done = attempt(f"helm {verb} {self.name} --timeout 14m {self.flags(once)}")
        assert done.returncode != 0, done.stdout
        return done.stderr

    def uninstall(self) -> None:
        for pod in self.pods("member") + self.pods("store"):
            # Spares the wait for drains that no member would answer.
            if pod.process:
                pod.process.kill()
        run(f"helm uninstall {self.name}")
        eventually(lambda: not self.stored_pods())

    def stored_pods(self) -> list[str]:
        found = api("GET", f"{CORE}/pods?labelSelector=app.kubernetes.io/instance={self.name}")
        return [pod["metadata"]["name"] for pod in found["items"]]

    def pods(self, component: str) -> list[kubelet.Pod]:
        names = sorted(name for name in self.stored_pods() if f"-{component}-" in name)
        return [kubelet.pods[name] for name in names if name in kubelet.pods]

    def wait_until_ready(self, members: int, stores: int) -> None:
        for component, count in ("member", members), ("store", stores):
            eventually(lambda c=component, n=count: sum(it.is_ready for it in self.pods(c)) == n)

    def log(self, job: str) -> str:
        """Returns the output of the latest job of a kind."""
        names = [name for name in list(kubelet.pods) if name.startswith(f"{self.name}-{job}-")]
        return Path(f"{names[-1]}.log").read_text()

    def delete_claims(self, pods: list[kubelet.Pod]) -> None:
        run(["kubectl", "delete", "pvc", *(f"data-{pod.name}" for pod in pods)])

    def try_ctl(self, words: str) -> subprocess.CompletedProcess[str]:
        """Runs `kiva ctl` in the first member, as docs/kubernetes.md does."""
        first = f"{self.name}-member-0"
        peer = f"{first}.{self.name}-peers.default.svc:2380"
        command = f"kiva ctl --schedulers {peer if self.mode == 'etcd' else self.service} {words}"
        return kubelet.pods[first].containers[0].execute(command.split())

    def ctl(self, words: str) -> list[Object]:
        done = self.try_ctl(f"{words} --json")
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return [json.loads(line) for line in done.stdout.splitlines()]

    def voters(self) -> list[str]:
        members = self.ctl("member list")
        assert all(it["state"] == "up" and it["role"] != "learner" for it in members), members
        return sorted(it["name"] for it in members)

    def client(self) -> str:
        scheme = "https" if self.has_tls else "http"
        hosts = [f"{self.name}-member-{it}.{self.name}-peers.default.svc" for it in range(3)]
        members = ",".join(f"{scheme}://{host}:2379" for host in hosts if host in kubelet.hosts)
        if self.mode == "etcd":
            tls = "--cacert {} --cert {} --key {}".format(*TLS_FILES) * self.has_tls
            return f"etcdctl --endpoints {members} {tls}"
        tls = "--ca-path {} --cert-path {} --key-path {}".format(*TLS_FILES) * self.has_tls
        return f"{KIVA} ctl --schedulers {members} {tls} raw"

    def write(self) -> str:
        key = f"key{len(self.written):06}"
        run(f"{self.client()} put {key} value")
        self.written.append(key)
        return key

    def check_keys(self) -> None:
        scan = "get --prefix key" if self.mode == "etcd" else "scan --limit 100000"
        found = eventually(lambda: run(f"{self.client()} {scan}")).split()
        assert self.written and set(self.written) <= set(found), (self.written, found)
