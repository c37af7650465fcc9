"""These tests need the cluster and the images that scripts/kubernetes-test provides."""

import os
import uuid

import pytest
from release import REPORT, Release, run


def pytest_configure():
    # The tests drain and taint machines, so they must never use the caller's default cluster.
    if not os.environ.get("QUIVER_KUBECONFIG"):
        raise pytest.UsageError("run these tests with scripts/kubernetes-test")
    os.environ["KUBECONFIG"] = os.environ["QUIVER_KUBECONFIG"]


@pytest.fixture
def release():
    yield from namespace()


@pytest.fixture
def staging():
    yield from namespace()


def namespace():
    """A namespace for a release, with a client pod. The state and the logs of its pods are shown if the test fails."""
    made = Release(f"quiver-{uuid.uuid4().hex[:8]}")
    run("kubectl", "create", "namespace", made.namespace)
    try:
        made.kubectl("wait", "--for=create", "serviceaccount/default")
        made.start_client()
        yield made
    finally:
        print(made.kubectl("get", "pods", "--output=wide"))
        print(made.kubectl("logs", "--selector=app.kubernetes.io/instance=vectors", "--prefix", "--tail=60", "--ignore-errors"))
        made.kubectl("delete", "statefulset,pod", "--all", "--force", "--grace-period=0", "--wait=false")
        run("kubectl", "delete", "namespace", made.namespace, "--wait=false")


def pytest_terminal_summary(terminalreporter):
    for line in REPORT:
        terminalreporter.write_line(line)
