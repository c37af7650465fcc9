"""Snapshots and backups on a real S3 server that hangs or fails for a while. `make release-check` runs this file."""

import http.client
import http.server
import re
import threading
import time
import urllib.parse
import urllib.request

import pytest
from quiver_server import Server
from rest_calls import call, wait_until
from seaweed import BUCKET, S3_CONFIG, running_seaweedfs


@pytest.fixture(scope="module")
def seaweedfs(tmp_path_factory):
    """Returns the port of an S3 server with an empty bucket."""
    with running_seaweedfs(tmp_path_factory.mktemp("seaweedfs")) as (_, port):
        yield port


class Proxy(http.server.ThreadingHTTPServer):
    """Passes requests on, unless `fault` returns a status for their method and path, or "hang"."""

    daemon_threads = True

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.port, self.fault = port, lambda method, path: None
        #: The time, method and path of each request, and its fault.
        self.requests = []

    def settings(self, prefix):
        return {f"{prefix}__S3_CONFIG__{name}": value for name, value in (S3_CONFIG | {"ENDPOINT_URL": f"http://127.0.0.1:{self.server_port}"}).items()}


class Forwarder(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body, fault = self.rfile.read(int(self.headers.get("Content-Length", 0))), self.server.fault(self.command, self.path)
        self.server.requests.append((time.monotonic(), self.command, self.path, fault))
        if fault == "hang":
            # This returns when the client has given up.
            self.rfile.read()
        elif fault:
            self.send_error(fault)
        else:
            connection = http.client.HTTPConnection("127.0.0.1", self.server.port)
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() != "transfer-encoding":
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.read())
            connection.close()

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture
def proxy(seaweedfs):
    with Proxy(seaweedfs) as running:
        threading.Thread(target=running.serve_forever, daemon=True).start()
        yield running
        running.shutdown()


def create(server, name):
    call(server, "PUT", f"/collections/{name}", {"vectors": {"size": 2, "distance": "Dot"}})
    write(server, name, 0)


def write(server, name, number):
    call(server, "PUT", f"/collections/{name}/points?wait=true", {"points": [{"id": number, "vector": [1, number]}]})


def lag(server):
    with urllib.request.urlopen(f"{server.url}/metrics") as response:
        return float(re.search(r"(?m)^quiver_archive_lag_seconds (.*)$", response.read().decode())[1])


def test_an_upload_without_a_response_is_retried_and_delays_no_other_shard(proxy):
    def uploads(group, since):
        return [(at, fault) for at, method, path, fault in proxy.requests if method == "PUT" and f"/{group}/log-" in path and at > since]

    with Server(settings=proxy.settings("BACKUPS") | {"BACKUPS__ARCHIVE_INTERVAL_S": 1}) as server:
        create(server, "stuck")
        create(server, "other")
        wait_until(lambda: uploads(1, 0) and uploads(2, 0) and lag(server) == 0)
        proxy.fault, began = lambda method, path: "hang" if "/1/log-" in path else None, time.monotonic()
        write(server, "stuck", 1)
        wait_until(lambda: uploads(1, began))
        write(server, "other", 1)
        wait_until(lambda: uploads(2, began))
        assert len(uploads(1, began)) == 1, "the first upload still hangs"
        wait_until(lambda: lag(server) > 5)
        proxy.fault = lambda method, path: None
        wait_until(lambda: lag(server) == 0)
        (hung_at, _), *_, (retried_at, fault) = uploads(1, began)
        assert fault is None and retried_at - hung_at < 30
        assert "a request to the bucket has failed or timed out" in server.log_tail()


def test_a_snapshot_and_its_recovery_outlast_server_errors(proxy):
    def fail_for(seconds):
        until = time.monotonic() + seconds
        proxy.fault = lambda method, path: 503 if time.monotonic() < until else None

    name, prefix = urllib.parse.quote("Bücher"), "STORAGE__SNAPSHOTS_CONFIG"
    with Server(settings=proxy.settings(prefix) | {f"{prefix}__SNAPSHOTS_STORAGE": "s3"}) as server:
        create(server, name)
        fail_for(40)
        snapshot = call(server, "POST", f"/collections/{name}/snapshots")["name"]
        fail_for(20)
        call(server, "PUT", "/collections/copy/snapshots/recover", {"location": f"s3://{BUCKET}/Bücher/{snapshot}"})
        assert call(server, "POST", "/collections/copy/points/count", {})["count"] == 1
