"""SeaweedFS as a real S3 server on the loopback interface, for tests and benchmarks."""

import contextlib
import json
import pathlib
import subprocess
import urllib.request
from collections.abc import Iterator
from typing import IO

from quiver_server import REPOSITORY, die_with_parent, free_ports
from rest_calls import wait_until

BUCKET = "bucket"
S3_CONFIG = {"BUCKET": BUCKET, "REGION": "us-east-1", "ACCESS_KEY": "key", "SECRET_KEY": "secret"}


@contextlib.contextmanager
def running_seaweedfs(directory: pathlib.Path, volume_mb: int = 64, log: IO[bytes] | None = None) -> Iterator[tuple[int, int]]:
    """Yields the process ID and the port of an S3 server with an empty bucket. It holds up to 100 volumes."""
    prefix = subprocess.run([REPOSITORY / "scripts/conda", "seaweedfs"], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
    user = {"name": "test", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [user, {"name": "anonymous", "actions": ["Admin"]}]}))
    names = [f"{part}.port{suffix}" for part in ("master", "volume", "filer", "s3") for suffix in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    flags = [f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
    flags += [f"-master.volumeSizeLimitMB={volume_mb}", "-volume.max=100"]
    flags += ["-s3", "-s3.port.iceberg=0", f"-s3.config={directory}/s3.json", *(f"-{name}={port}" for name, port in ports.items())]

    def has_bucket() -> object:
        try:
            return urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{ports['s3.port']}/{BUCKET}", method="PUT"), timeout=5)
        except OSError:
            return False

    command = [f"{prefix}/bin/weed", "server", *flags]
    with subprocess.Popen(command, cwd=directory, stdout=log, stderr=log, preexec_fn=die_with_parent) as process:
        try:
            wait_until(has_bucket)
            yield process.pid, ports["s3.port"]
        finally:
            process.kill()
