"""Runs the procedures of docs/kubernetes.md with Helm, each with its likely mistake.

../run starts this in namespaces of its own, with KIVA_BIN set, and with helm, etcdctl, weed and
the programs of Kubernetes on the PATH. Arguments select scenarios by name.
"""

import contextlib
import json
import os
import re
import shutil
import socket
import sys
import tempfile
import threading
import time
from pathlib import Path

import control_plane
import kubelet
from control_plane import CORE, HOST, KIVA, ZONES, api, cleanup, eventually, run, spawn
from release import CHART, Release

ONE_STORE_PER_ZONE = {f"stores.zones.{zone}": 1 for zone in ZONES}


@contextlib.contextmanager
def restarts(release):
    """Yields the list of the pods that restart, and checks that they do so one by one."""
    first_event, first_unclean = len(kubelet.events), len(kubelet.unclean)
    order, failures, is_done = [], [], threading.Event()

    def write():
        while not is_done.wait(0.5):
            try:
                release.write()
            except AssertionError as failure:
                failures.append(failure)

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    try:
        yield order
    finally:
        is_done.set()
        writer.join()
    down = None
    for pod, event in kubelet.events[first_event:]:
        if event == "stop":
            assert down is None, f"{pod} has stopped before {down} was back"
            down = pod
            order.append(pod)
        elif pod == down:
            down = None
    assert down is None and not kubelet.unclean[first_unclean:], (down, kubelet.unclean)
    # A write that is on its way through a stopping member has an unknown outcome.
    assert len(failures) <= (len(order) if release.mode == "etcd" else 0), failures
    release.check_keys()


def components(pods):
    return ["member" if "-member-" in pod else "store" for pod in pods]


def install(release, chart=CHART):
    run(f"helm lint --strict {release.flags()}")
    rendered = run(f"helm template {release.name} {release.flags()}")
    assert rendered.count("\nkind: Job\n") == 1
    run("kubectl create --dry-run=server --validate=strict -f -", input=rendered)
    release.helm("install", chart=chart)
    if release.values.get("waitForPods"):
        pods = release.pods("member") + release.pods("store")
        assert [pod.is_ready for pod in pods] == [True] * 6
    release.wait_until_ready(3, 0 if release.mode == "etcd" else 3)
    eventually(lambda: release.ctl("upgrade check"))
    eventually(release.write)


def install_in_zones(release):
    release.values |= {"stores.replicas": 0, "members.requireZones": "true", **ONE_STORE_PER_ZONE}
    release.values["waitForPods"] = "true"
    install(release)
    assert sorted(pod.spec["nodeName"][0] for pod in release.pods("member")) == ZONES
    check_zones(release)


def check_zones(release):
    stores = {it["address"].split(".")[0]: it["labels"] for it in release.ctl("store list")}
    nodes = {pod.name: pod.spec["nodeName"] for pod in release.pods("store")}
    assert stores == {pod: {"zone": node[0], "host": node} for pod, node in nodes.items()}, stores
    assert sorted(labels["zone"] for labels in stores.values()) == ZONES
    eventually(lambda: "zone,host" in release.try_ctl("config show").stdout)
    for pod in release.pods("member"):
        row = rf"(?m)^{pod.name} .* {pod.spec['nodeName'][0]}$"
        eventually(lambda row=row: re.search(row, release.try_ctl("status").stdout))


def upgrade_earlier_chart(release):
    """Begins with StatefulSets that Kubernetes updates itself, as earlier charts have them."""
    chart = Path(shutil.copytree(CHART, f"{release.name}-chart")).resolve()
    servers = chart / "templates/servers.yaml"
    lines = servers.read_text().splitlines(keepends=True)
    servers.write_text("".join(line for line in lines if "updateStrategy" not in line))
    (chart / "templates/restart.yaml").unlink()
    install(release, chart)
    path = f"/apis/apps/v1/namespaces/default/statefulsets/{release.name}-store"
    with restarts(release) as order:
        assert "rollingUpdate" in release.refusal("upgrade")
        release.helm("upgrade --server-side=false")
        # The earlier chart has no job, so Kubernetes has to take over again.
        run(f"helm rollback {release.name} 1")
        assert api("GET", path)["spec"]["updateStrategy"]["type"] == "RollingUpdate"
        release.helm("upgrade --server-side=false")
    assert order == []


def grow(release):
    """The members are in the flags of all pods, so this is also an upgrade of each."""
    before = {pod.name: pod.volumes["data"] for pod in release.pods("member")}
    stores = len(release.pods("store"))
    release.values["members.replicas"] = 5
    with restarts(release) as order:
        release.helm("upgrade")
    assert components(order) == ["member"] * 3 + ["store"] * stores, order
    assert release.voters() == [f"{release.name}-member-{it}" for it in range(5)]
    assert all(kubelet.pods[name].volumes["data"] == folder for name, folder in before.items())
    with restarts(release) as order:
        release.helm("upgrade")
    assert order == []


def shrink(release):
    release.refusal("upgrade", "members.replicas=4,restartTimeoutSeconds=20")
    assert "has no pod" in release.log("restart") and "restarting" not in release.log("restart")
    for member in release.ctl("member list"):
        if member["name"] >= f"{release.name}-member-3":
            release.ctl(f"member remove {member['id']}")
    release.values["members.replicas"] = 3
    release.helm("upgrade")
    assert len(release.voters()) == 3
    release.check_keys()


def roll_back(release):
    with restarts(release) as order:
        release.helm("upgrade", "members.podAnnotations.new=a,stores.podAnnotations.new=a")
        run(f"helm rollback {release.name} --timeout 14m")
    assert components(order) == ["member"] * 3 + ["store"] * 6 + ["member"] * 3, order


def upgrade_with_a_wrong_flag(release):
    """The upgrade fails after one pod, and the next one mends that pod."""
    first_event = len(kubelet.events)
    release.refusal("upgrade", "members.args={--no-such-flag},restartTimeoutSeconds=15")
    [pod] = [pod for pod, event in kubelet.events[first_event:] if event == "stop"]
    assert f"gave up: pod {pod} is not ready" in release.log("restart")
    release.write()
    release.helm("upgrade")
    assert len(release.voters()) == 3


def move_into_zones(release):
    release.values |= ONE_STORE_PER_ZONE
    assert "add the zones first" in release.refusal("upgrade", "stores.replicas=0")
    assert "3 stores have NO ZONE" in release.helm("upgrade")
    release.refusal("upgrade", "stores.replicas=2,restartTimeoutSeconds=20")
    assert "has no pod" in release.log("restart")
    release.helm("upgrade")
    for store in release.ctl("store list"):
        if not store["labels"]:
            release.ctl(f"store remove {store['id']}")
    eventually(lambda: len(release.ctl("store list")) == 3)
    release.values["stores.replicas"] = 0
    release.helm("upgrade")
    check_zones(release)
    release.check_keys()


def back_up(release):
    job = f"{release.name}-backup"
    run(f"kubectl create job {job} --from=cronjob/{job}")
    path = f"/apis/batch/v1/namespaces/default/jobs/{job}"
    eventually(lambda: api("GET", path)["status"].get("conditions"))
    assert api("GET", path)["status"].get("succeeded"), release.log("backup")


def restore(release):
    """Ends the release, and continues with a copy from its backup."""
    claim = release.values["backup.claim"]
    back_up(release)
    release.uninstall()
    copy = Release(f"{release.name}-copy", release.mode, release.has_tls, claim)
    copy.written = release.written
    if release.mode == "etcd":
        [snapshot] = kubelet.claim_folder(claim).glob("*.db")
        source = f"restore.from={snapshot.name}"
        assert "members.replicas=1" in copy.refusal("install", source)
        once = f"{source},members.replicas=1"
        assert "instead of the snapshot" in release.refusal("install", once)
        assert "ONE member" in copy.helm("install", once)
    else:
        copy.refusal("install", "restore.from=misspelt")
        assert "misspelt" in copy.log("restore")
        copy.uninstall()
        once = f"restore.from={release.name}"
        copy.helm("install", once)
        assert f"restored and verified {len(copy.written)} keys" in copy.log("restore")
    copy.check_keys()

    # Neither a restart nor the forgotten value brings the backup back.
    copy.write()
    with_value = kubelet.pods[f"{copy.name}-member-0"]
    run(f"kubectl delete pod {with_value.name}")
    eventually(lambda: kubelet.pods[with_value.name] is not with_value)
    eventually(lambda: kubelet.pods[with_value.name].is_ready)
    assert "only for `helm install`" in copy.refusal("upgrade", once)
    copy.helm("upgrade")
    assert len(copy.voters()) == 3
    copy.check_keys()
    copy.uninstall()


def restore_from_url(release):
    os.mkdir("s3")
    key = {"accessKey": "test-key", "secretKey": "test-secret"}
    user = {"name": "test", "actions": ["Admin", "Read", "Write", "List"], "credentials": [key]}
    Path("s3.json").write_text(json.dumps({"identities": [user]}))
    flags = f"""-dir=s3 -ip={HOST} -ip.bind={HOST} -master.telemetry=false
        -master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=0 -s3 -s3.port.iceberg=0
        -filer.localSocket=filer.sock -s3.localSocket=s3.sock -s3.config=s3.json"""
    server, endpoint = spawn("s3", ["weed", "server", *flags.split()]), f"http://{HOST}:8333"
    signed = "--aws-sigv4 aws:amz:us-east-1:s3 --user test-key:test-secret"
    signed += " --header x-amz-content-sha256:UNSIGNED-PAYLOAD"
    eventually(lambda: run(f"curl --fail --include {signed} -X PUT {endpoint}/backups"))
    variables = [
        f"AWS_ENDPOINT_URL={endpoint}",
        "AWS_ACCESS_KEY_ID=test-key",
        "AWS_SECRET_ACCESS_KEY=test-secret",
    ]
    run("kubectl create secret generic s3 --from-literal=" + " --from-literal=".join(variables))
    url = "s3://backups/shop"
    release.helm("upgrade", f"backup.claim=,backup.url={url},backup.envSecret=s3")
    back_up(release)
    release.uninstall()

    copy = Release(f"{release.name}-copy", release.mode, release.has_tls, claim="")
    copy.written = release.written
    copy.values |= {"backup.url": "s3://backups/copy", "backup.envSecret": "s3"}
    assert "backup.claim" in copy.refusal("install", "restore.from=backups/shop")
    copy.helm("install", f"restore.from={url}")
    copy.check_keys()
    copy.uninstall()
    server.kill()


def recover_member(release):
    """Three of five members are lost, and the last one by ordinal continues."""
    members = release.pods("member")
    *others, survivor = members
    plan = f"recover.member={survivor.name}"
    confirmed = f"{plan},recover.confirm=true"
    assert "nothing to recover" in release.refusal("upgrade", confirmed)
    for pod in members[:3]:
        pod.lose_disk()
    path = f"/apis/apps/v1/namespaces/default/statefulsets/{release.name}-member"
    eventually(lambda: not api("GET", path)["status"].get("readyReplicas"))

    assert "recover.member" in release.refusal("upgrade", "members.args={--force-new-cluster}")
    assert "is no pod" in release.refusal("upgrade", f"recover.member={release.name}-member-7")
    assert "STOPPED" in release.helm("upgrade", plan)
    assert all(pod.name in release.log("recover") for pod in others)
    assert "recovered" not in release.log("recover")
    # The other survivor still has its data.
    release.delete_claims(others[:3])
    assert f"delete the claims data-{others[3].name}" in release.refusal("upgrade", confirmed)
    release.delete_claims(others[3:])
    for _ in range(2):
        release.helm("upgrade", confirmed)
        assert "recovered" in release.log("recover")
        assert not release.pods("member")

    release.helm("upgrade")
    assert release.voters() == [pod.name for pod in members]
    release.check_keys()
    release.write()
    assert "nothing to recover" in release.refusal("upgrade", confirmed)


def recover_scheduler(release):
    members = release.pods("member")
    plan = f"recover.fromStore={release.pods('store')[-1].name}"
    confirmed = f"{plan},recover.confirm=true"
    assert "nothing to recover" in release.refusal("upgrade", plan)
    for pod in members:
        pod.lose_disk()
    path = f"/apis/apps/v1/namespaces/default/statefulsets/{release.name}-member"
    eventually(lambda: not api("GET", path)["status"].get("readyReplicas"))

    assert "delete the claims" in release.refusal("upgrade", confirmed)
    release.helm("upgrade", plan)
    assert "new scheduler for cluster" in release.log("recover")
    release.delete_claims(members)
    release.helm("upgrade", confirmed)
    assert "delete the claims" in release.refusal("upgrade", confirmed)
    release.helm("upgrade")
    assert release.voters() == [pod.name for pod in members]
    release.check_keys()
    release.write()


def recover_stores(release):
    _, *gone = release.pods("store")
    ids = {it["address"].split(".")[0]: str(it["id"]) for it in release.ctl("store list")}
    for pod in gone:
        pod.lose_disk()
    # Every silent store has to be named.
    assert release.try_ctl(f"recover stores --lost {ids[gone[0].name]} --yes").returncode != 0
    release.ctl(f"recover stores --lost {','.join(ids[pod.name] for pod in gone)} --yes")
    for pod in gone:
        run(f"kubectl delete pvc data-{pod.name} --wait=false")
        run(f"kubectl delete pod {pod.name}")
    release.wait_until_ready(len(release.pods("member")), 3)
    # The pods share this machine's disk, however full it is.
    eventually(lambda: all(it["result"] == "ok" or it["check"] == "disks"
                           for it in release.ctl("upgrade check")))
    release.check_keys()


# Mode, TLS and procedures by name.
SCENARIOS = {
    "etcd-tls": ("etcd", True, [install, grow, recover_member, restore]),
    "etcd-plain": ("etcd", False, [install, upgrade_with_a_wrong_flag, grow, shrink, restore]),
    "cluster-tls": ("cluster", True, [install_in_zones, grow]),
    "scheduler": ("cluster", True, [install, recover_scheduler, restore]),
    "cluster-plain": ("cluster", False, [upgrade_earlier_chart, grow, recover_member]),
    "stores": ("cluster", False, [install, roll_back, move_into_zones, recover_stores]),
    "s3": ("cluster", False, [install, restore_from_url]),
}


def run_scenario(name):
    mode, has_tls, procedures = SCENARIOS[name]
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    api("POST", f"{CORE}/persistentvolumeclaims", {"metadata": {"name": name}, "spec": claim})
    release = Release(name, mode, has_tls, claim=name)
    for procedure in procedures:
        began = time.monotonic()
        procedure(release)
        print(f"{name}: {procedure.__name__}, {time.monotonic() - began:.0f} s", flush=True)
    if release.stored_pods():
        release.uninstall()


def main():
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "start this by `compat/run helm`"
    folder = cleanup.enter_context(tempfile.TemporaryDirectory())
    os.chdir(folder)
    os.environ.update(HOME=folder, KUBECONFIG=f"{folder}/kubeconfig", no_proxy="*", NO_PROXY="*")
    kubelet.prepare_network()
    try:
        control_plane.start()
        kubelet.start()
        run(f"{KIVA} cert client admin")
        run(f"kubectl create secret generic key --from-literal=backup.key={'7' * 64}")
        Path("store.toml").write_text("[store]\nmemory-bytes = 268435456\n")
        for name in sys.argv[1:] or SCENARIOS:
            run_scenario(name)
    except Exception:
        for log in sorted(Path().glob("*.log"), key=os.path.getmtime)[-12:]:
            print(f"--- {log}", *log.read_text().splitlines()[-8:], sep="\n")
        raise
    finally:
        control_plane.stop()


if __name__ == "__main__":
    main()
