"""Empty buckets of the three clouds on the loopback interface.

S3 is moto, and Azure is Microsoft's emulator Azurite. Google has no emulator for its XML API. That API follows S3's, so moto serves it
too. Every server gets credentials or the address of a mock token service, so none of them asks a cloud's metadata address.
"""

import base64
import contextlib
import dataclasses
import json
import logging
import ssl
import subprocess
import threading
import time
import urllib.request
import uuid
from xml.etree import ElementTree

from moto.moto_server.werkzeug_app import create_backend_app
from quiver_server import REPOSITORY, die_with_parent, free_ports
from rest_calls import wait_until
from test_bucket_access import tls_context
from werkzeug import Request, Response
from werkzeug.serving import make_server

AZURE_ACCOUNT, AZURE_KEY = "account", base64.b64encode(b"key").decode()
GOOGLE_TOKEN = "token-of-the-pod"


@dataclasses.dataclass
class Bucket:
    #: The settings in `s3_config`.
    config: dict
    #: The URL of a listing.
    listing: str
    #: What the server needs besides: other settings, and environment variables.
    settings: dict = dataclasses.field(default_factory=dict)
    environment: dict = dataclasses.field(default_factory=dict)
    headers: dict = dataclasses.field(default_factory=dict)
    tls: ssl.SSLContext | None = None

    def for_backups(self, **changes):
        """Returns the arguments of a `Server` that has its archive here."""
        return self.arguments("BACKUPS", changes, {})

    def for_snapshots(self, **changes):
        return self.arguments("STORAGE__SNAPSHOTS_CONFIG", changes, {"STORAGE__SNAPSHOTS_CONFIG__SNAPSHOTS_STORAGE": "s3"})

    def arguments(self, section, changes, more):
        config = {f"{section}__S3_CONFIG__{name}": value for name, value in (self.config | changes).items() if value}
        return {"settings": self.settings | config | more, "environment": dict(self.environment)}

    def send(self, method, url):
        request = urllib.request.Request(url, method=method, headers=self.headers)
        with urllib.request.urlopen(request, context=self.tls, timeout=30) as response:
            return response.read()

    def sizes(self):
        """Returns the size of each object by its name."""
        listed = ElementTree.fromstring(self.send("GET", self.listing))
        blobs = {blob.findtext("Name"): int(blob.findtext("Properties/Content-Length")) for blob in listed.iter("Blob")}
        return blobs | {one.findtext("{*}Key"): int(one.findtext("{*}Size")) for one in listed.iterfind("{*}Contents")}


@contextlib.contextmanager
def serving(application, tls=None):
    """Yields the host and port of a WSGI application."""
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = make_server("127.0.0.1", 0, application, threaded=True, ssl_context=tls)
    threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
    try:
        yield f"127.0.0.1:{server.port}"
    finally:
        server.shutdown()


def moto():
    application, lock = create_backend_app("s3"), threading.Lock()

    def respond(environ, start_response):
        # moto is not thread-safe.
        with lock:
            return application(environ, start_response)

    return respond


@contextlib.contextmanager
def aws(_directory):
    with serving(moto()) as host:
        name = uuid.uuid4().hex
        config = {"BUCKET": f"s3://{name}", "REGION": "us-east-1", "ACCESS_KEY": "key", "SECRET_KEY": "secret"}
        bucket = Bucket(config | {"ENDPOINT_URL": f"http://{host}"}, f"http://{host}/{name}?list-type=2")
        bucket.send("PUT", f"http://{host}/{name}")
        yield bucket


@contextlib.contextmanager
def google(directory):
    """The bucket accepts only the token of the metadata server, which is how workload identity works on GKE."""
    storage = moto()

    @Request.application
    def respond(request):
        if request.path == "/computeMetadata/v1/instance/service-accounts/default/token" and request.headers["Metadata-Flavor"] == "Google":
            return Response(json.dumps({"access_token": GOOGLE_TOKEN, "expires_in": 3600}))
        return storage if request.headers.get("Authorization") == f"Bearer {GOOGLE_TOKEN}" else Response(status=401)

    with serving(respond) as host:
        name = uuid.uuid4().hex
        bucket = Bucket({"BUCKET": f"gs://{name}", "ENDPOINT_URL": f"http://{host}"}, f"http://{host}/{name}?list-type=2")
        bucket.environment = {"HOME": str(directory), "GCE_METADATA_HOST": host, "GCE_METADATA_IP": host}
        bucket.headers = {"Authorization": f"Bearer {GOOGLE_TOKEN}"}
        bucket.send("PUT", f"http://{host}/{name}")
        yield bucket


def azure_token():
    """Returns an access token. Azurite checks its claims, but not its signature."""
    now = int(time.time())
    claims = {"aud": "https://storage.azure.com", "iss": "https://sts.windows.net/tenant/", "iat": now, "nbf": now - 60, "exp": now + 7200}
    parts = (json.dumps(part).encode() for part in ({"alg": "RS256", "typ": "JWT"}, claims, "signature"))
    return ".".join(base64.urlsafe_b64encode(part).decode().rstrip("=") for part in parts)


@contextlib.contextmanager
def azure(directory):
    subprocess.run([REPOSITORY / "scripts/node-modules", "tests/azurite"], check=True)
    tls_context(directory)
    (port,), certificate = free_ports(1), directory / "certificate.pem"
    flags = ["--blobHost", "127.0.0.1", "--blobPort", str(port), "--disableTelemetry", "--inMemoryPersistence", "--silent"]
    flags += ["--oauth", "basic", "--cert", certificate, "--key", directory / "key.pem"]
    command = ["env", f"AZURITE_ACCOUNTS={AZURE_ACCOUNT}:{AZURE_KEY}", REPOSITORY / "tests/azurite/node_modules/.bin/azurite-blob", *flags]
    endpoint = f"https://127.0.0.1:{port}/{AZURE_ACCOUNT}"
    config = {"BUCKET": f"az://container@{AZURE_ACCOUNT}", "SECRET_KEY": AZURE_KEY, "ENDPOINT_URL": endpoint}
    bucket = Bucket(config, f"{endpoint}/container?restype=container&comp=list", {"TLS__CA_CERT": certificate})
    bucket.environment = {"AZURE_MSI_ENDPOINT": f"{endpoint}/no-managed-identity"}
    bucket.headers = {"Authorization": f"Bearer {azure_token()}", "x-ms-version": "2023-11-03"}
    bucket.tls = ssl.create_default_context(cafile=certificate)

    def has_container():
        with contextlib.suppress(OSError):
            return bucket.send("PUT", f"{endpoint}/container?restype=container") is not None

    with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, preexec_fn=die_with_parent) as process:
        try:
            wait_until(has_container)
            yield bucket
        finally:
            process.kill()
