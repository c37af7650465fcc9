"""Mistakes of operators, and failures of machines."""

import re

import pytest
from release import CHART, KEY, NAME, VALUES, machines, run, wait_until

#: This writes 150,000 vectors with 768 dimensions, in 1,000 clusters.
WRITE_VECTORS = r"""
open my $random, "<", "/dev/urandom"; open my $out, ">", "/tmp/v.bvecs";
sub bytes { read $random, my $bytes, 768; $bytes }
my @centers = map { bytes() } 1..1000;
print $out pack("l<", 768), $centers[$_ % 1000] ^ (bytes() & "\x3f" x 768) for 1..150_000;
"""


@pytest.mark.parametrize(
    "wrong", [{"image": {"tag": "wrong", "pullPolicy": "Never"}}, {"resources": {"requests": {"cpu": "1000"}}}], ids=["image", "cpus"]
)
def test_readyz_gives_the_command_that_repairs_a_wrong_installation(release, wrong):
    def advice():
        address = release.pods().get(f"{NAME}-2", {}).get("status", {}).get("podIP")
        return address and re.search(r"replace them: (kubectl .*)$", release.request("GET", "/readyz", host=address))

    release.install(wrong, wait=False)
    wait_until(lambda: len(release.pods()) == 3)
    release.upgrade(VALUES, wait=False)
    run(*wait_until(advice)[1].split())
    release.wait_ready()
    assert release.create() == 3


def test_manifests_work_in_another_namespace(release):
    manifests = release.helm("template", "vectors", CHART, "--namespace=default", "--skip-tests", values=[VALUES])
    release.kubectl("apply", "--filename=-", stdin=manifests)
    release.wait_ready()
    assert release.create() == 3 and len(release.nodes()) == 3


def test_pods_on_one_machine_are_reported_or_prevented(release):
    two = {"key": "kubernetes.io/hostname", "operator": "In", "values": machines()[:2]}
    release.install(
        {
            "affinity": {
                "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchExpressions": [two]}]}}
            }
        }
    )
    assert re.search(r"warning: nodes \d+ and \d+.* run on the same machine", release.quiver("cluster", "status"))
    gauges = [release.request("GET", "/metrics", host=pod["status"]["podIP"]) for pod in release.pods().values()]
    assert max(int(re.search(r"(?m)^quiver_nodes_on_machine (\d)", text)[1]) for text in gauges) > 1

    release.upgrade({"requireSeparateMachines": True}, wait=False)
    release.kubectl("delete", "pods", "--selector=app.kubernetes.io/name=quiver")
    wait_until(lambda: "anti-affinity" in release.kubectl("get", "events", "--field-selector=reason=FailedScheduling"))
    used = [pod["spec"]["nodeName"] for pod in release.pods().values() if "nodeName" in pod["spec"]]
    assert len(used) == len(set(used))


def test_all_pods_are_killed_at_once(release):
    release.install()
    release.create()
    nodes = release.nodes()
    with release.load("all pods killed at once", may_fail=True):
        killed = {pod["metadata"]["uid"] for pod in release.pods().values()}
        release.kubectl("delete", "pods", "--selector=app.kubernetes.io/name=quiver", "--grace-period=1")
        wait_until(lambda: len({pod["metadata"]["uid"] for pod in release.pods().values()} - killed) == 3)
        release.kubectl("wait", "--for=condition=Ready", "pods", "--selector=app.kubernetes.io/name=quiver", "--timeout=300s")
    assert release.nodes() == nodes


def test_a_start_with_a_lower_memory_limit_is_not_killed(release):
    def restarts():
        return release.pods()[f"{NAME}-0"]["status"]["containerStatuses"][0]["restartCount"]

    release.install({"replicaCount": 1})
    wait_until(lambda: release.call("GET", "/collections"))
    release.kubectl("exec", "client", "--", "perl", "-e", WRITE_VECTORS)
    flags = [f"--url=http://{NAME}:6334", f"--api-key={KEY}", "--collection=c", "--base=/tmp/v.bvecs", "--metric=euclid", "--in-flight=1"]
    release.kubectl("exec", "client", "--", "quiver", "bench", "load", *flags)
    for limit in ("256Mi", "160Mi"):
        release.upgrade({"resources": {"limits": {"memory": limit}}})
        wait_until(lambda: "\nquiver_vectors_not_loaded 0" in release.request("GET", "/metrics"))
        assert len(release.call("POST", "/collections/c/points/query", {"query": 7})["points"]) == 10
        assert release.call("GET", "/collections/c")["points_count"] == 150_000 and restarts() == 0
