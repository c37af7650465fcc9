"""A release of the chart in its own namespace, with a client pod beside it."""

import contextlib
import json
import pathlib
import subprocess
import tempfile
import time

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
CHART = REPOSITORY / "helm" / "quiver"
NAME = "vectors-quiver"
IMAGE = "localhost/quiver"
#: The key has characters that are special in shells, in YAML and in Kubernetes.
KEY = "k3y: \"'$(POD_NAME) #"
VALUES = {
    "image": {"repository": IMAGE, "tag": "new"},
    "auth": {"apiKey": KEY},
    "resources": {"requests": {"cpu": "50m", "memory": "100Mi"}},
}
TIMEOUT_S = 300
#: The lines of the summary: the duration and the failed requests of each operation.
REPORT = []


class Failed(Exception):
    """A command or a request has failed. The argument is its output."""


def run(*command, stdin=None):
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S + 60, check=False)
    if done.returncode != 0:
        raise Failed(f"{' '.join(map(str, command))}:\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_until(condition):
    """Returns the first true result of the condition. A failure counts as false."""
    until, failure = time.monotonic() + TIMEOUT_S, None
    while time.monotonic() < until:
        try:
            if result := condition():
                return result
        except Failed as error:
            failure = error
        time.sleep(0.5)
    raise AssertionError(f"the condition was not met within {TIMEOUT_S} s; the last failure: {failure}")


def machines():
    """Returns the names of the Kubernetes nodes that pods can be scheduled on."""
    nodes = json.loads(run("kubectl", "get", "nodes", "--output=json"))["items"]
    return [node["metadata"]["name"] for node in nodes if not node["spec"].get("taints")]


class Release:
    def __init__(self, namespace):
        self.namespace = namespace
        self.next_id = 0

    def kubectl(self, *arguments, stdin=None):
        return run("kubectl", "--namespace", self.namespace, *arguments, stdin=stdin)

    def helm(self, *arguments, values=()):
        with contextlib.ExitStack() as files:
            for layer in values:
                file = files.enter_context(tempfile.NamedTemporaryFile("w"))
                json.dump(layer, file)
                file.flush()
                arguments += ("--values", file.name)
            return run("helm", "--namespace", self.namespace, *arguments)

    def install(self, values=None, chart=CHART, wait=True):
        self.helm("install", "vectors", chart, values=[VALUES, values or {}])
        if wait:
            self.wait_ready()

    def upgrade(self, values, wait=True):
        self.helm("upgrade", "vectors", CHART, "--reset-then-reuse-values", f"--timeout={TIMEOUT_S}s", values=[values])
        if wait:
            self.wait_ready()

    def wait_ready(self):
        self.kubectl("rollout", "status", f"statefulset/{NAME}", f"--timeout={TIMEOUT_S}s")

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def pods(self):
        return {pod["metadata"]["name"]: pod for pod in self.get("pods", "--selector=app.kubernetes.io/name=quiver")["items"]}

    def quiver(self, *arguments):
        return self.kubectl("exec", f"{NAME}-0", "--", "quiver", *arguments)

    def start_client(self):
        self.kubectl("run", "client", f"--image={IMAGE}:new", "--command", "--", "sleep", "infinity")
        self.kubectl("wait", "--for=condition=Ready", "pod/client", f"--timeout={TIMEOUT_S}s")
        self._write_file("client.sh", pathlib.Path(__file__).with_name("client.sh").read_text())
        self.use_key(KEY)

    def use_key(self, key):
        self._write_file("key", f"{key}\n")

    def _write_file(self, name, text):
        self.kubectl("exec", "--stdin", "client", "--", "sh", "-c", f"cat >/tmp/new && mv /tmp/new /tmp/{name}", stdin=text)

    def request(self, method, path, body=None, host=NAME):
        """Returns the whole response, through the Service unless `host` is another address."""
        return self.kubectl("exec", "client", "--", "bash", "/tmp/client.sh", "call", host, method, path, json.dumps(body) if body else "")

    def call(self, method, path, body=None, host=NAME):
        response = self.request(method, path, body, host)
        if not response.startswith("HTTP/1.1 200 "):
            raise Failed(f"{method} {path}: {response}")
        return json.loads(response.rpartition("\n")[2])["result"]

    def create(self, name="c", **settings):
        """Creates a collection, and returns its replication factor."""
        wait_until(lambda: self.call("GET", "/collections"))
        self.call("PUT", f"/collections/{name}", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 3, **settings})
        return self.call("GET", f"/collections/{name}")["config"]["params"]["replication_factor"]

    def nodes(self):
        """Returns the ID of each node of the cluster by the name of its pod."""
        peers = self.call("GET", "/cluster")["peers"]
        return {peer["uri"].removeprefix("http://").partition(".")[0]: node for node, peer in peers.items()}

    def wait_replicated(self, count=3):
        def is_replicated():
            shards = self.call("GET", "/cluster/telemetry")["collections"]["c"]["shards"]
            return all([replica["state"] for replica in shard["replicas"]] == ["Active"] * count for shard in shards)

        wait_until(is_replicated)

    def ids(self, host=NAME, collection="c", **fields):
        page = self.call("POST", f"/collections/{collection}/points/scroll", {"limit": 100_000, "with_payload": False, **fields}, host)
        return {point["id"] for point in page["points"]}

    @contextlib.contextmanager
    def timed(self, what):
        began = time.monotonic()
        yield
        REPORT.append(f"{what}: {time.monotonic() - began:.0f} s")

    @contextlib.contextmanager
    def load(self, what, may_fail=False):
        """Writes and reads through the Service during the block. No request may fail, and no acknowledged write may be lost."""
        self.kubectl("exec", "client", "--", "rm", "-f", "/tmp/stop")
        with tempfile.TemporaryFile("w+") as log:
            command = [
                "kubectl",
                "--namespace",
                self.namespace,
                "exec",
                "client",
                "--",
                "bash",
                "/tmp/client.sh",
                "load",
                NAME,
                str(self.next_id),
            ]
            with subprocess.Popen(command, stdout=log) as client:
                try:
                    time.sleep(1)
                    with self.timed(what):
                        yield
                    time.sleep(2)
                finally:
                    self.kubectl("exec", "client", "--", "touch", "/tmp/stop")
                    # An attempt to connect to a pod that is gone ends only after two minutes.
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        client.wait(15)
                    client.kill()
            log.seek(0)
            lines = [line.rstrip("\n").split(" ", 2) for line in log]
        if client.returncode != 0:
            lines.append([str(self.next_id + len(lines)), "15000000", "write or read without a response"])
        self.next_id += len(lines)
        failed = [line for line in lines if line[2] != "ok"]
        acknowledged = {int(number) for number, _, result in lines if not result.startswith("write")}
        lost = set().union(*(acknowledged - self.ids(pod["status"]["podIP"]) for pod in self._serving_pods()))
        slowest = max(int(microseconds) for _, microseconds, _ in lines) / 1e6
        REPORT[-1] += (
            f", {len(lines) + len(acknowledged)} requests, {len(failed)} failed, {len(lost)} writes lost, the slowest took {slowest:.2f} s"
        )
        assert len(acknowledged) > 10 and not lost
        assert may_fail or not failed

    def _serving_pods(self):
        pods = [pod for pod in self.pods().values() if "deletionTimestamp" not in pod["metadata"]]
        assert pods
        return pods
