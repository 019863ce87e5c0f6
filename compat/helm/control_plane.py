"""A real control plane of Kubernetes in the current folder: API server, controllers, scheduler."""

import contextlib
import json
import os
import ssl
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

KIVA = os.environ["KIVA_BIN"]
# The address of this process in the pods' network.
HOST = "10.77.0.1"
ZONES = ["a", "b", "c"]
TOKEN = "test"
CORE = "/api/v1/namespaces/default"

Object = dict[str, Any]
T = TypeVar("T")
cleanup = contextlib.ExitStack()
spawning = threading.Lock()


def attempt(command: str | list[str], **options: Any) -> subprocess.CompletedProcess[str]:
    words = command.split() if isinstance(command, str) else command
    done = subprocess.run(
        words, capture_output=True, text=True, timeout=900, check=False, **options
    )
    assert "PodSecurity" not in done.stderr, done.stderr
    return done


def run(command: str | list[str], **options: Any) -> str:
    done = attempt(command, **options)
    assert done.returncode == 0, f"{done.args}: {done.stdout}{done.stderr}"
    return done.stdout


def spawn(name: str, words: list[str], **options: Any) -> subprocess.Popen[bytes]:
    with spawning, open(f"{name}.log", "a") as log:
        process = subprocess.Popen(words, stdout=log, stderr=log, **options)
        cleanup.callback(lambda: (process.kill(), process.wait()))
    return process


def stop() -> None:
    """Ends all processes. The threads of pods start no more, and their errors mean nothing now."""
    spawning.acquire()
    threading.excepthook = lambda _: None
    cleanup.close()


def eventually(action: Callable[[], T]) -> T:
    """Repeats an action until it neither fails nor returns something empty or false."""
    deadline = time.monotonic() + 240
    while True:
        try:
            result = action()
            assert result, f"{action} has returned {result!r}"
            return result
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def request(method: str, path: str, body: Object | None = None) -> Any:
    kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
    data = None if body is None else json.dumps(body).encode()
    call = urllib.request.Request(f"https://{HOST}:6443{path}", data, headers, method=method)
    return urllib.request.urlopen(call, context=ssl.create_default_context(cafile="certs/ca.pem"))


def api(method: str, path: str, body: Object | None = None) -> Object:
    with request(method, path, body) as response:
        return json.load(response)


def start() -> None:
    run(f"{KIVA} cert ca")
    run(f"{KIVA} cert node {HOST}")
    Path("tokens.csv").write_text(f"{TOKEN},admin,1,system:masters\n")
    spawn("etcd", [KIVA, "etcd"])
    # Without the plugin, nodes need no controller that finds them ready.
    flags = f"""--etcd-servers=http://127.0.0.1:2379 --bind-address={HOST}
        --advertise-address={HOST} --service-cluster-ip-range=10.78.0.0/24
        --tls-cert-file=certs/node.pem --tls-private-key-file=certs/node-key.pem
        --token-auth-file=tokens.csv --authorization-mode=RBAC
        --disable-admission-plugins=TaintNodesByCondition
        --feature-gates=PodTopologyLabelsAdmission=true
        --service-account-key-file=certs/node.pem
        --service-account-signing-key-file=certs/node-key.pem --service-account-issuer=test"""
    spawn("apiserver", ["kube-apiserver", *flags.split()])
    for setting in [
        f"set-cluster test --server=https://{HOST}:6443 --certificate-authority=certs/ca.pem",
        f"set-credentials test --token={TOKEN}",
        "set-context test --cluster=test --user=test",
        "use-context test",
    ]:
        run(f"kubectl config {setting}")
    eventually(lambda: request("GET", "/readyz").read())
    policy = "pod-security.kubernetes.io/warn=restricted"
    eventually(lambda: run(f"kubectl label namespace default {policy}"))

    common = [f"--kubeconfig={os.environ['KUBECONFIG']}", "--leader-elect=false", "--secure-port=0"]
    controllers = (
        "statefulset,job,serviceaccount,garbagecollector,persistentvolume-binder,pvc-protection"
    )
    spawn("controllers", ["kube-controller-manager", *common, f"--controllers={controllers}"])
    spawn("scheduler", ["kube-scheduler", *common])
    for name in [f"{zone}{number}" for zone in ZONES for number in range(3)]:
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": name[0]}
        status = {"capacity": {"cpu": "64", "memory": "1Ti", "pods": "100"}}
        api(
            "POST",
            "/api/v1/nodes",
            {"metadata": {"name": name, "labels": labels}, "status": status},
        )
    eventually(lambda: api("GET", f"{CORE}/serviceaccounts/default"))
