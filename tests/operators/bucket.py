"""A bucket on a moto server that shares a clock with its servers, so that days can pass."""

import contextlib
import datetime
import logging
import threading
import time
import urllib.request
import uuid
from unittest import mock

from deployment import eventually
from moto.core import DEFAULT_ACCOUNT_ID
from moto.moto_server.werkzeug_app import create_backend_app
from moto.s3.models import s3_backends
from node import Clock
from seaweed import S3_CONFIG
from werkzeug.serving import make_server

HOUR_S, DAY_S = 3600, 86_400


class Bucket(contextlib.ExitStack):
    """A context manager. Servers that are started with `environment` have the same time as the bucket."""

    def __init__(self, directory):
        super().__init__()
        self.name, self.moto, self.lock = uuid.uuid4().hex, create_backend_app("s3"), threading.Lock()
        self.clock = Clock(directory / "clock")
        self.environment = {"LD_PRELOAD": str(Clock.build(directory)), "QUIVER_TEST_CLOCK": str(self.clock.path)}
        #: The method and path of each request.
        self.requests = []
        self.used_at = time.monotonic()
        self.before_request = lambda method, path: None
        self.is_forbidden = lambda method, path: False
        # Cleaning does nothing unless the modification time of a new object matches the server's clock.
        self.enter_context(mock.patch("moto.s3.models.utcnow", self.now))
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        server = make_server("127.0.0.1", 0, self.respond, threaded=True)
        threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
        self.callback(server.shutdown)
        self.url = f"http://127.0.0.1:{server.port}"
        urllib.request.urlopen(urllib.request.Request(f"{self.url}/{self.name}", method="PUT")).close()
        config = S3_CONFIG | {"BUCKET": self.name, "ENDPOINT_URL": self.url}
        self.settings = {f"BACKUPS__S3_CONFIG__{name}": value for name, value in config.items()}

    def now(self):
        return datetime.datetime.fromtimestamp(time.time() + self.clock.wall_ns / 1e9, datetime.UTC).replace(tzinfo=None)

    def respond(self, environ, start_response):
        request = environ["REQUEST_METHOD"], environ["PATH_INFO"]
        self.before_request(*request)
        if self.is_forbidden(*request):
            start_response("403 Forbidden", [])
            return [b"<Error><Code>AccessDenied</Code></Error>"]
        # moto is not thread-safe.
        with self.lock:
            response = self.moto(environ, start_response)
            self.requests.append(request)
            self.used_at = time.monotonic()
            return response

    def objects(self, prefix=""):
        with self.lock:
            keys = s3_backends[DEFAULT_ACCOUNT_ID]["aws"].get_bucket(self.name).keys
            return {name: keys[name].value for name in keys if name.startswith(prefix)}

    def is_quiet(self):
        with self.lock:
            return time.monotonic() - self.used_at > 0.3

    def pass_days(self, *steps):
        """Moves the clock ahead by each number of days, and waits each time until the one running server has begun to clean."""
        # A server cleans once at a time, so the additional round shows that the one before it has ended.
        for days in [*steps, 0]:
            eventually(self.is_quiet)
            self.requests.clear()
            self.jump(days * DAY_S, HOUR_S)
            eventually(self.has_begun_to_clean)
        eventually(self.is_quiet)

    def has_begun_to_clean(self):
        if any(path.endswith("/clock") for _, path in self.requests):
            return True
        # A server that was busy during the last jump has set its timers afterwards.
        if time.monotonic() - self.used_at > 2:
            self.jump(0, HOUR_S)
        return False

    def jump(self, wall_s, monotonic_s):
        self.clock.set(self.clock.wall_ns // 10**9 + wall_s, monotonic_s)
        self.used_at = time.monotonic()
