"""Planned operations, done as the chart's README says. None may fail a request or lose a write."""

import json
import re
import subprocess

import pytest
from bucket import start_bucket
from certificates import Authority
from release import KEY, NAME, REPOSITORY, Failed, machines, run, wait_until


def test_install_and_rolling_restart(release):
    with release.timed("install"):
        release.install()
    assert release.create() == 3
    nodes = release.nodes()
    with release.load("rolling restart"):
        release.kubectl("rollout", "restart", f"statefulset/{NAME}")
        release.wait_ready()
    assert release.nodes() == nodes and len(nodes) == 3


def test_upgrade_from_the_last_release(release, tmp_path):
    commit = (REPOSITORY / "tests" / "compat" / "releases.txt").read_text().split()[-1]
    subprocess.run(f"git archive {commit} helm/quiver | tar --extract --directory {tmp_path}", shell=True, cwd=REPOSITORY, check=True)
    release.install({"image": {"tag": "released"}}, chart=tmp_path / "helm" / "quiver")
    release.create(replication_factor=3)
    nodes = release.nodes()
    with release.load("upgrade of the chart, with the released image"):
        release.upgrade({})
    with release.load("upgrade of the image"):
        release.upgrade({"image": {"tag": "new"}})
    assert release.nodes() == nodes
    assert release.create("later") == 3


def test_scaling_up_and_down(release):
    release.install({"networkPolicy": {"enabled": True}})
    release.create()
    three, pods = release.nodes(), {name: pod["metadata"]["uid"] for name, pod in release.pods().items()}
    with release.load("3 to 5 pods"):
        release.upgrade({"replicaCount": 5})
        wait_until(lambda: [peer["replicas"] > 0 for peer in release.call("GET", "/cluster")["peers"].values()] == [True] * 5)
    with release.load("5 to 3 pods"):
        release.upgrade({"replicaCount": 3})
    assert release.nodes() == three
    assert pods.items() <= {name: pod["metadata"]["uid"] for name, pod in release.pods().items()}.items(), "no pod has restarted"

    with (
        release.load("refusal of 3 to 1 pods"),
        pytest.raises(Failed, match=r"lower `replication_factor` of c.*scaleDown\.allowFewerReplicas"),
    ):
        release.upgrade({"replicaCount": 1})
    assert [peer["state"] for peer in release.call("GET", "/cluster")["peers"].values()] == ["up"] * 3
    # The only pod restarts, because its list of bootstrap nodes changes.
    with release.load("3 to 1 pods", may_fail=True):
        release.upgrade({"replicaCount": 1, "scaleDown": {"allowFewerReplicas": True}})
    assert release.nodes() == {f"{NAME}-0": three[f"{NAME}-0"]}

    with release.load("1 to 3 pods, on leftover volumes"):
        release.upgrade({"replicaCount": 3})
        release.wait_replicated()
    assert len(release.nodes()) == 3 and set(release.nodes().values()) & set(three.values()) == {three[f"{NAME}-0"]}
    assert release.ids() and release.create("later") == 3


def test_drain_of_a_machine(release):
    release.install()
    release.create()
    (command,) = re.findall(r"(?m)^ +(kubectl drain MACHINE .*)$", (REPOSITORY / "helm" / "quiver" / "README.md").read_text())
    used = {pod["spec"]["nodeName"] for pod in release.pods().values()}
    machine = min(used - {release.get("pod", "client")["spec"]["nodeName"]})
    with release.load("drain of a machine"):
        try:
            run(*command.replace("MACHINE", machine).split(), "--pod-selector=app.kubernetes.io/instance=vectors")
            assert machine not in {pod["spec"].get("nodeName") for pod in release.pods().values()}
        finally:
            run("kubectl", "uncordon", machine)
        release.wait_ready()


def test_replacement_of_a_volume(release):
    release.install()
    release.create()
    before = release.nodes()
    with release.load("replacement of a volume"):
        release.kubectl("delete", "pvc", f"storage-{NAME}-0", "--wait=false")
        release.kubectl("delete", "pod", f"{NAME}-0")
        wait_until(lambda: release.nodes().get(f"{NAME}-0", before[f"{NAME}-0"]) != before[f"{NAME}-0"])
        release.wait_ready()
        release.wait_replicated()


def test_rotation_of_the_key(release):
    release.install()
    release.create()
    with release.load("key rotation"):
        release.upgrade({"auth": {"apiKey": KEY, "altApiKey": "next"}})
        release.upgrade({"auth": {"apiKey": "next", "altApiKey": KEY}})
        release.use_key("next")
        release.upgrade({"auth": {"altApiKey": ""}})
    release.use_key(KEY)
    assert release.request("GET", "/collections").startswith(("HTTP/1.1 401 ", "HTTP/1.1 403 "))


def test_backup_and_restore_into_a_new_release(release):
    values = start_bucket(release) | {"persistence": {"whenDeleted": "Delete"}}
    release.install(values)
    release.create()
    with release.load("backup"):
        release.quiver("backup", "create")
    release.quiver("backup", "create")
    written, cluster = release.ids(), release.call("GET", "/backups")[0]["cluster"]
    release.helm("uninstall", "vectors", "--wait")
    wait_until(lambda: not release.get("pvc")["items"])
    release.install(values)
    assert wait_until(lambda: release.call("GET", "/collections")) == {"collections": []}
    with release.timed("restore into a new release"):
        release.quiver("backup", "restore", "c", "--cluster", cluster)
    assert release.ids() == written
    release.wait_replicated()


def test_scaling_down_with_tls(release, tmp_path):
    authority = Authority(tmp_path)
    files = authority.sign(f"DNS:localhost,DNS:*.{NAME}-headless.{release.namespace}.svc")
    entries = {"tls.crt": "TLS__CERT", "tls.key": "TLS__KEY", "ca.crt": "TLS__CA_CERT"}
    release.kubectl("create", "secret", "generic", "tls", *(f"--from-file={entry}={files[name]}" for entry, name in entries.items()))
    with release.timed("install with TLS"):
        release.install({"replicaCount": 4, "tls": {"secretName": "tls"}})
    release.upgrade({"replicaCount": 3})
    status = release.quiver("cluster", "status", "--url=https://localhost:6333", "--ca-cert=/etc/quiver-tls/ca.crt")
    assert sorted(re.findall(rf"http://{NAME}-(\d)", status)) == ["0", "1", "2"]
    assert '"score":25' in release.helm("test", "vectors", "--logs")


def test_helm_test_on_tainted_machines(release):
    tainted = machines()
    run("kubectl", "taint", "nodes", *tainted, "quiver-test=only:NoSchedule")
    try:
        release.install({"tolerations": [{"key": "quiver-test", "operator": "Exists"}]})
        wait_until(lambda: release.call("GET", "/collections"))
        assert '"score":25' in release.helm("test", "vectors", "--logs")
        release.helm("uninstall", "vectors", "--wait")
        wait_until(lambda: [pod["metadata"]["name"] for pod in release.get("pods")["items"]] == ["client"])
    finally:
        run("kubectl", "taint", "nodes", *tainted, "quiver-test-")


def test_rollout_status_waits_for_a_rollback(release):
    def changed():
        return [json.dumps(pod["metadata"]["annotations"]).count("changed") for pod in release.pods().values()]

    release.install()
    release.create()
    with release.load("rollback during a rollout"):
        release.upgrade({"podAnnotations": {"changed": "yes"}}, wait=False)
        wait_until(lambda: sum(changed()) == 2)
        release.helm("rollback", "vectors")
        release.wait_ready()
        assert changed() == [0, 0, 0]
