"""One client for REST, gRPC and the command line. It repeats what the product asks clients to repeat, and records what was used."""

import functools
import http.client
import json
import re
import subprocess
import time

import grpc
import jwt
import wire
from deployment import WAIT_S
from qdrant_client import grpc as pb
from rest_calls import Refused

API_KEY = "a key that is long enough to sign tokens"
STATUSES = {
    "INVALID_ARGUMENT": 400,
    "PERMISSION_DENIED": 403,
    "NOT_FOUND": 404,
    "DEADLINE_EXCEEDED": 408,
    "ALREADY_EXISTS": 409,
    "ABORTED": 409,
    "FAILED_PRECONDITION": 409,
    "RESOURCE_EXHAUSTED": 429,
    "UNAVAILABLE": 503,
}
#: Errors that ask the client to wait for another operation.
BUSY = re.compile(r"is being (copied|resharded)|concurrently; try again")
#: The requests, gRPC methods and command lines of this process, for `interfaces.py`.
used = set()


class Client:
    """`rest` and `grpc` have the methods of `wire.Wire`, and `api` is the one that `via` selects. Errors are raised as `Refused`."""

    def __init__(self, node, via="rest", token=None):
        self.node, self.via = node, via
        self.headers = {"api-key": jwt.encode({"access": [token]}, API_KEY) if token else API_KEY}
        #: Whether a request was repeated although an earlier attempt may have had an effect.
        self.has_repeated = False
        self.is_patient = True

    @property
    def rest(self):
        return Rest(self)

    @property
    def grpc(self):
        return Grpc(self)

    @property
    def api(self):
        return self.grpc if self.via == "grpc" else self.rest

    def patiently(self, attempt):
        until = time.monotonic() + WAIT_S
        while True:
            try:
                return attempt()
            except Refused as error:
                is_unsure = error.status == 503 or re.search("outcome .* unknown", str(error))
                is_busy = BUSY.search(str(error)) or (error.status == 429 and "rate limit" not in str(error).lower())
                if not self.is_patient or not (is_unsure or is_busy):
                    raise
                assert time.monotonic() < until, f"still refused after {WAIT_S} s: {error}"
                self.has_repeated |= bool(is_unsure)
            time.sleep(0.1)

    def call(self, method, path, body=None):
        return self.rest.json(method, path, body)

    def download(self, path, method="GET", body=None):
        return self.rest.send(method, path, body)[2]

    def upload(self, path, file):
        rest = self.rest
        rest.content_type = "multipart/form-data; boundary=end-of-the-file"
        head = b'--end-of-the-file\r\nContent-Disposition: form-data; name="snapshot"; filename="file"\r\n\r\n'
        rest.json("POST", path, head + file + b"\r\n--end-of-the-file--\r\n")

    def command(self, *arguments):
        def attempt():
            line = [self.node.binary, *map(str, arguments), "--url", self.node.url, "--api-key", self.headers["api-key"]]
            done = subprocess.run(line, capture_output=True, text=True, timeout=WAIT_S)
            assert done.returncode in (0, 1, 2), f"exit code {done.returncode}: {done.stderr}"
            if done.returncode:
                known = re.search(r"\b(408|429|500|503)\b", done.stderr)
                is_down = done.returncode == 1 or "unavailable" in done.stderr
                raise Refused(503 if is_down else int(known[1]) if known else 400, done.stdout + done.stderr)
            return done.stdout + done.stderr

        used.add(" ".join(map(str, ["quiver", *arguments[:2]])))
        return self.patiently(attempt)


class Rest(wire.Rest):
    content_type = "application/json"

    def __init__(self, client):
        self.client = client

    def send(self, method, path, body=None, **parameters):
        used.add(f"{method} {path.partition('?')[0]}")
        return self.client.patiently(functools.partial(self.send_once, method, path, body, parameters))

    def send_once(self, method, path, body, parameters):
        self.headers = self.client.headers | {"Content-Type": self.content_type}
        self.connection = self.client.node.connect()
        self.connection.timeout = WAIT_S
        try:
            status, headers, raw = super().send(method, path, body, **parameters)
        except (ConnectionError, http.client.HTTPException) as error:
            raise Refused(503, repr(error)) from None
        finally:
            self.connection.close()
        if status >= 400:
            raise Refused(status, json.loads(raw)["status"]["error"] if raw.startswith(b"{") else raw.decode())
        return status, headers, raw


class Grpc(wire.Grpc):
    def __init__(self, client):
        self.client = client

    def send(self, method, message):
        method = method if "/" in method else f"Points/{method}"
        used.add(method)
        return self.client.patiently(functools.partial(self.send_once, *method.split("/"), message))

    def send_once(self, service, method, message):
        process = self.client.node.process
        # A shared connection would wait before it reconnects to a node that has restarted.
        with grpc.insecure_channel(f"127.0.0.1:{self.client.node.grpc_port}", [("grpc.use_local_subchannel_pool", 1)]) as channel:
            send = getattr(getattr(pb, f"{service}Stub")(channel), method)
            try:
                return send(message, timeout=WAIT_S, metadata=list(self.client.headers.items()))
            except grpc.RpcError as error:
                status = STATUSES.get(error.code().name, 500)
                # gRPC's client can miss the end of a server that stops while it connects, and then waits for its own deadline.
                if status == 408 and process.poll() is not None:
                    status = 503
                raise Refused(status, f"{error.code().name}: {error.details()}") from None
