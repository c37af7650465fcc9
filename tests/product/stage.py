"""The nodes, the archive and the files of one episode."""

import contextlib
import functools
import pathlib
import shutil
import tempfile

import clouds
from client import API_KEY, Client
from deployment import Deployment, connect_nodes, start, wait_for_voters
from node import Clock

ACCESS = {"SERVICE__API_KEY": API_KEY, "SERVICE__JWT_RBAC": "true"}
scratch = tempfile.TemporaryDirectory(prefix="quiver-product-")


@functools.cache
def clock_library():
    return Clock.build(pathlib.Path(scratch.name))


class Archive:
    """An empty directory or bucket, and the settings and environment variables with which a node uses it."""

    def __init__(self, kind, directory):
        self.resources = contextlib.ExitStack()
        self.resources.callback(shutil.rmtree, directory)
        self.settings, self.environment = {"BACKUPS__PATH": directory}, {}
        if kind != "directory":
            arguments = self.resources.enter_context(getattr(clouds, kind)(directory)).for_backups()
            self.settings, self.environment = arguments["settings"], arguments["environment"]

    def as_previous(self):
        return {name.replace("BACKUPS__", "BACKUPS__PREVIOUS__"): value for name, value in self.settings.items()}

    def close(self):
        self.resources.close()


class Stage(Deployment):
    def __init__(self):
        super().__init__()
        self.root = pathlib.Path(tempfile.mkdtemp(dir=scratch.name))
        self.archive, self.clock = Archive("directory", self.directory()), Clock(self.root / "clock")
        #: The nodes that the model describes. `nodes` also has copies and other servers.
        self.members = []
        #: The member that a step has left stopped.
        self.down = None
        #: The files, times and versions that steps keep for later steps.
        self.kept = {}

    def directory(self):
        return pathlib.Path(tempfile.mkdtemp(dir=self.root))

    def node(self, settings=None, snapshot=None, **options):
        environment = {"LD_PRELOAD": str(clock_library()), "QUIVER_TEST_CLOCK": str(self.clock.path)}
        node = super().node(ACCESS | (settings or {}), snapshot, environment=environment | self.archive.environment, **options)
        node.headers = {"api-key": API_KEY}
        return node

    @property
    def backups(self):
        return self.archive.settings | {"BACKUPS__EVERY_HOURS": 0}

    def open(self, count):
        # These read their quantized vectors from the database, as large shards do. The others keep them in memory.
        uncached = self.backups | {"STORAGE__VECTOR_CACHE_MB": 0}
        self.members = [self.node(self.backups if number % 2 else uncached) for number in range(count)]
        start_together(self.members)

    @functools.cached_property
    def other_server(self):
        start(node := self.node({"BACKUPS__PATH": self.directory()}))
        return node

    def running(self):
        return [node for node in self.members if node is not self.down]

    def client(self, number=0, via="rest", token=None):
        node = self.members[number]
        return Client(self.running()[0] if node is self.down else node, via, token)

    def heal(self):
        if self.down:
            start(self.down)
            self.down = None

    def logs(self):
        return [node.log_tail(10**7) for node in self.nodes]

    def close(self):
        for node in self.nodes:
            node.close()
        self.archive.close()
        shutil.rmtree(self.root)


def start_together(nodes):
    """Starts a standalone server, or a cluster at new addresses."""
    if len(nodes) == 1:
        start(*nodes)
    else:
        start(*connect_nodes(nodes))
        wait_for_voters(nodes)
