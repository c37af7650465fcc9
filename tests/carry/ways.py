"""The ways to carry a collection. Each returns the new collection, and what the tool or the server has said."""

import contextlib
import dataclasses
import functools
import json

import rest_calls
from deployment import Deployment, start
from kinds import KINDS
from rest_calls import Refused, call
from samples import Collection, Sample


class Site(Deployment):
    """A source and a target, which are separate servers with the same archive."""

    def __init__(self, archive, files):
        super().__init__()
        self.settings, self.files = {"BACKUPS__PATH": archive, "BACKUPS__EVERY_HOURS": 0}, files
        self.source, self.target = self.node(self.settings), self.node(self.settings)
        start(self.source, self.target)

    @functools.cached_property
    def samples(self):
        return {name: Sample(self.source, name, kind) for name, kind in KINDS.items()}

    @functools.cached_property
    def backup(self):
        """Makes one backup of all collections, and returns the flags that restore it."""
        self.source.command("backup", "create")
        (own,) = [cluster for cluster in call(self.source, "GET", "/backups") if "schedule" in cluster]
        return ["--cluster", own["cluster"], "--to", own["backups"][-1]["time"]]

    @functools.cached_property
    def recovered(self):
        """A new server that has started from a full snapshot of the source."""
        (file := self.files / "full.snapshot").write_bytes(download(self.source, ""))
        start(node := self.node(self.settings, arguments=["--storage-snapshot", file]))
        return node


def request(node, method, path, body=None, content_type="application/json"):
    """Returns the body and the warnings of a response."""
    with contextlib.closing(node.connect()) as connection:
        connection.timeout = rest_calls.WAIT_S
        connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, {"Content-Type": content_type})
        response = connection.getresponse()
        data = response.read()
    if response.status != 200:
        raise Refused(response.status, data.decode())
    return data, response.getheader("quiver-warning", "")


def download(node, path):
    """Creates a snapshot of a node, a collection or a shard, and returns the file."""
    return request(node, "GET", f"{path}/snapshots/{call(node, 'POST', f'{path}/snapshots')['name']}")[0]


def upload(collection, path, file):
    form = b'--boundary\r\nContent-Disposition: form-data; name="snapshot"; filename="a"\r\n\r\n' + file + b"\r\n--boundary--\r\n"
    return request(collection.node, "POST", collection.path + path, form, "multipart/form-data; boundary=boundary")[1]


def outdated(site, sample):
    """Creates a collection on the target with the same settings and keys, but with another point in the first key."""
    points = {key: [{"id": 999, "vector": {}}] if key in sample.filled[:1] else [] for key in sample.kind.points}
    return Sample(site.target, sample.name, dataclasses.replace(sample.kind, points=points, later_points=[]))


def export(site, sample, extension):
    file = site.files / f"{sample.name}.{extension}"
    said = site.source.command("export", sample.name, file)
    return Collection(site.target, sample.name), said + site.target.command("import", sample.name, file)


def migrate(site, sample, *flags):
    said = site.target.command("migrate", "--from", site.source.url, "--collection", sample.name, *flags)
    return Collection(site.target, sample.name), said


def migrate_over(site, sample):
    outdated(site, sample)
    return migrate(site, sample, "--overwrite")


def copy(site, sample, fork=False, **settings):
    new = Collection(sample.node, f"{sample.name}-new")
    return new, request(new.node, "PUT", new.path, {"init_from": {"collection": sample.name, "fork": fork}} | settings)[1]


def snapshot(site, sample):
    new = Collection(site.target, sample.name)
    return new, upload(new, "/snapshots/upload", download(sample.node, sample.path))


def full_snapshot(site, sample):
    return Collection(site.recovered, sample.name), ""


def shard_snapshots(site, sample):
    new, said = outdated(site, sample), ""
    for shard in sample.shards:
        said += upload(new, f"/shards/{shard}/snapshots/upload", download(sample.node, f"{sample.path}/shards/{shard}"))
    return new, said


def partial_snapshots(site, sample):
    new, said = outdated(site, sample), ""
    for shard in sample.shards:
        path = f"/shards/{shard}/snapshot/partial"
        file, _ = request(sample.node, "POST", f"{sample.path}{path}/create", new.call("GET", f"{path}/manifest"))
        said += upload(new, f"{path}/recover", file)
    return new, said


def backup(site, sample):
    return Collection(site.target, sample.name), site.target.command("backup", "restore", sample.name, *site.backup)


def fork_of_history(site, sample):
    new = Collection(site.source, f"{sample.name}-new")
    return new, site.source.command("backup", "restore", sample.name, "--as", new.name, "--fork")


WAYS = {f"export_{name}": functools.partial(export, extension=name) for name in ("jsonl", "jsonl.gz", "parquet")}
WAYS |= {"fork": functools.partial(copy, fork=True)}
WAYS |= {way.__name__: way for way in (migrate, migrate_over, copy, backup, fork_of_history)}
WAYS |= {way.__name__: way for way in (snapshot, full_snapshot, shard_snapshots, partial_snapshots)}
