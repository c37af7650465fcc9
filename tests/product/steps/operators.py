"""What happens to processes, volumes, addresses, clocks and the archive."""

import contextlib
import datetime
import shutil
import signal
import time

from checks import assert_equal, compare, soon, wait_until_settled
from client import Client
from deployment import eventually, kill, set_bootstrap, start, stop, wait_for_voters
from model import assume
from stage import Archive, start_together
from step import Step

from .archive import Carry
from .schema import wait_for_deletion_of_expired

DAY_S = 86_400


class Restart(Step):
    ways, role, weight = ("kill", "stop"), "fault", 0.7

    def draw(self, dice, model):
        self.victims = dice.some(range(model.nodes), dice.choice([1, 3]))

    def run(self, client, stage, model):
        (kill if self.via == "kill" else stop)(*(stage.members[number] for number in self.victims))
        start(*stage.members)


class Outage(Carry):
    """Kills a node, which stays down for as long as the following steps tolerate that."""

    sizes, role, goes_with = (3,), "fault", ("offload", "wake")

    def apply(self, model):
        assume(model.is_replicated())

    def prepare(self, stage, model):
        # The first offload switches to a newer data format, for which all nodes must run.
        client = stage.client()
        client.rest.create("first", {})
        client.call("POST", "/collections/first/offload", {})
        client.rest.drop("first")
        super().prepare(stage, model)

    def run(self, client, stage, model):
        stage.down = client.node
        kill(client.node)


class ChangeAddress(Step):
    sizes, weight = (3,), 0.5

    def apply(self, model):
        model.forget("volumes")

    def run(self, client, stage, model):
        stop(client.node)
        client.node.take_new_address()
        start(client.node)
        wait_for_voters(stage.members)
        set_bootstrap(stage.members)


class LoseVolume(Carry):
    """Starts a node with an empty volume. The operator may remove the lost node first."""

    ways, sizes, weight = ("unannounced", "rest", "command"), (3,), 0.5

    def apply(self, model):
        assume(model.is_replicated())
        model.forget("volumes")

    def run(self, client, stage, model):
        victim = stage.members[self.node - 1]
        peer = victim.peer_id()
        kill(victim)
        shutil.rmtree(victim.storage)
        if self.via == "command":
            client.command("cluster", "remove", peer, "--force")
        elif self.via == "rest":
            client.call("DELETE", f"/cluster/peer/{peer}?force=true")
        start(victim)
        wait_for_voters(stage.members)


def copy_volumes(nodes):
    """Returns copies of one instant."""
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    return [node.snapshot() for node in nodes]


class SaveVolumes(Carry):
    goes_with, weight = ("roll_back_all", "roll_back_one"), 0.5

    def draw(self, dice, model):
        self.label = dice.label()

    def apply(self, model):
        model.save("volumes", self.label)

    def run(self, client, stage, model):
        stage.kept[self.label] = copy_volumes(stage.members)


class RollBackOne(Carry):
    sizes, goes_with, weight = (3,), ("save_volumes",), 0.5

    def draw(self, dice, model):
        self.volumes = dice.pick(model.labels("volumes"))

    def apply(self, model):
        assume(model.is_replicated() and model.load("volumes", self.volumes).is_replicated())

    def run(self, client, stage, model):
        client.node.restore_volume(stage.kept[self.volumes][self.node])
        start(client.node)


class RollBackAll(Step):
    goes_with, weight = ("save_volumes",), 0.5

    def draw(self, dice, model):
        self.volumes, self.label = dice.pick(model.labels("volumes")), dice.label()

    def apply(self, model):
        then = model.load("volumes", self.volumes)
        model.collections = {name: one.copy(f"{self.label} {name}") for name, one in then.collections.items()}
        model.aliases = then.aliases
        # The writes before a noted time may not have reached the archive yet.
        model.forget("volumes", "time")

    def run(self, client, stage, model):
        kill(*stage.members)
        for node, volume in zip(stage.members, stage.kept[self.volumes], strict=True):
            node.restore_volume(volume)
            node.arguments = ["--timeline", self.label]
        start(*stage.members)


class StagingCopy(Carry):
    """A copy that shares the archive has everything, and what it deletes stays in the original."""

    weight = 0.5

    def draw(self, dice, model):
        self.label = dice.label()

    def run(self, client, stage, model):
        copies = [stage.node(stage.backups, volume, arguments=["--timeline", self.label]) for volume in copy_volumes(stage.members)]
        start_together(copies)
        compare(copies, model)
        staging = Client(copies[0])
        for name, collection in model.collections.items():
            for key in collection.keys:
                staging.rest.delete(name, {"filter": {}, "shard_key": key})
            staging.call("POST", f"/collections/{name}/offload", {})
            staging.rest.drop(name)
        kill(*copies)


class MoveArchive(Step):
    ways, goes_with, weight = ("directory", "aws", "azure", "google"), ("offload", "note_time", "restore"), 0.2

    def apply(self, model):
        # A node trusts the certificate, or asks the token service, of only one emulator of each cloud.
        assume(model.days_ahead is None and (self.via == "directory" or self.via != model.archive))
        model.archive = self.via
        model.forget("volumes")

    def run(self, client, stage, model):
        old, stage.archive = stage.archive, Archive(self.via, stage.directory())
        with contextlib.closing(old):
            for node in stage.members:
                stop(node)
                node.environment |= stage.archive.environment
                node.configure("BACKUPS", stage.backups | old.as_previous())
                start(node)
            eventually(lambda: all(node.metric("quiver_archive_moving") == 0 for node in stage.members))
            for node in stage.members:
                node.settings = {name: value for name, value in node.settings.items() if name not in old.as_previous()} | stage.backups
                # A deleted directory is noticed at once, but a node would wait for an emulator that has ended.
                if model.archive != "directory":
                    stop(node)
                    start(node)


class AdvanceClock(Step):
    """Moves all clocks ahead by more than the TTL."""

    goes_with = ("set_expiry",)

    def draw(self, dice, model):
        self.days = dice.choice([1, 1, 365])

    def apply(self, model):
        # A cloud refuses requests that are signed with a wrong time.
        assume(model.archive == "directory")
        model.days_ahead = (model.days_ahead or 0) + self.days
        # A TTL that was set on this day would expire nothing, because to the server, the clock has only been behind in between.
        assume(model.days_ahead not in model.days_seen)
        model.days_seen |= {model.days_ahead}
        model.forget("time", "volumes")
        model.saved = {at: state.copy() for at, state in model.saved.items()}
        for state in [model, *model.saved.values()]:
            for collection in state.collections.values():
                collection.expire(ttl_has_passed=True)

    def run(self, client, stage, model):
        set_clocks(stage, (model.days_ahead or 0) + self.days)


class CorrectClock(Step):
    """Sets the clocks back, and writes to all points that have a TTL, which starts it again."""

    goes_with = ("advance_clock", "set_expiry")

    def apply(self, model):
        assume(model.days_ahead)
        model.days_ahead = 0
        model.saved = {}

    def run(self, client, stage, model):
        expiring = {name: one for name, one in model.collections.items() if "ttl_seconds" in one.settings["expiry_config"]}
        wait_until_settled(stage.members)
        for name in expiring:
            wait_for_deletion_of_expired(client, name)
        set_clocks(stage, 0, expiring)
        for name, collection in expiring.items():
            for key in collection.keys:
                if points := [point | {"id": at[1]} for at, point in collection.points_of(key).items()]:
                    client.rest.upsert(name, {"points": points, "shard_key": key})


def set_clocks(stage, days, with_ttl=()):
    """Returns when every node writes the new time into points. The nodes of a cluster have to agree on it first."""

    def check(client):
        client.rest.upsert("clock", {"points": [{"id": 0, "vector": {}}]})
        written_at = client.rest.payload("clock", 0)["_written_at"]
        assert_equal("time", round((written_at - time.time()) / DAY_S), days)
        for name in with_ttl:
            since = datetime.datetime.fromisoformat(client.rest.info(name)["ttl_since"])
            assert since.timestamp() < written_at + DAY_S / 2, f"the TTL of {name} still starts in the future"

    # The other server would keep points that were written at the wrong time.
    if other := vars(stage).pop("other_server", None):
        kill(other)
    stage.clock.set(days * DAY_S)
    stage.client().rest.create("clock", {"expiry_config": {"ttl_seconds": 10**9}})
    soon(lambda: [check(Client(node)) for node in stage.members])
    stage.client().rest.drop("clock")
