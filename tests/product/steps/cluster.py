"""Resharding, and moves of replicas, points and leaders."""

import contextlib

from checks import read_replicas
from deployment import set_bootstrap, start, stop, wait_for_voters
from model import assume, matches
from qdrant_client import grpc as pb
from rest_calls import Refused
from step import Step


@contextlib.contextmanager
def unless_outdated():
    """The model does not know where shards are, and they can move or become cold at any time. A request about them may come too late."""
    try:
        yield
    except Refused as error:
        if error.status not in (400, 404, 409):
            raise


class Reshard(Step):
    """The command waits for the end. Otherwise the next steps run during the resharding, which may be a second try after an abort."""

    ways, role, aborts_others = ("rest", "abort", "command"), "background", True

    def draw(self, dice, model):
        self.name, self.shards = dice.collection(model), dice.randint(1, 3)
        self.key = dice.pick(model.get(self.name).keys)

    def apply(self, model):
        collection = model.existing(self.name)
        assume(self.key in collection.keys)
        if not collection.is_custom:
            assume(collection.settings["shard_number"] != self.shards)
            collection.settings["shard_number"] = self.shards

    def run(self, client, stage, model):
        if self.via == "abort":
            self.start(client)
            with unless_outdated():
                client.call("POST", f"/collections/{self.name}/cluster", {"abort_resharding": {}})
        self.start(client)

    def start(self, client):
        try:
            if self.via == "command":
                client.command("cluster", "split", self.name, "--shards", self.shards, *(["--shard-key", self.key] if self.key else []))
            else:
                body = {"start_resharding": {"shard_number": self.shards, "shard_key": self.key}}
                client.call("POST", f"/collections/{self.name}/cluster", body)
        except Refused as error:
            if "shards already" not in str(error):
                raise


class MoveReplica(Step):
    """Moves a replica to a node that has none, or else drops it, so that it is filled again."""

    ways, sizes, role, goes_with = ("rest", "grpc"), (3,), "background", ("set_replication",)

    def draw(self, dice, model):
        self.name, self.choice = dice.collection(model), dice.randrange(100)

    def apply(self, model):
        assume(model.existing(self.name).keys)

    def run(self, client, stage, model):
        while not (replicas := read_replicas(client, self.name)):
            client.call("POST", f"/collections/{self.name}/wake", {})
        shard, peer = (replicas[self.choice % len(replicas)][member] for member in ("shard_id", "peer_id"))
        free = set(map(int, client.call("GET", "/cluster")["peers"])) - {one["peer_id"] for one in replicas if one["shard_id"] == shard}
        body = {"drop_replica": {"shard_id": shard, "peer_id": peer}}
        if free:
            body = {"move_shard": {"shard_id": shard, "from_peer_id": peer, "to_peer_id": min(free)}}
        with unless_outdated():
            if self.via == "grpc":
                request = pb.UpdateCollectionClusterSetupRequest(collection_name=self.name, **body)
                client.grpc.send("Collections/UpdateCollectionClusterSetup", request)
            else:
                client.call("POST", f"/collections/{self.name}/cluster", body)


class ReplicatePoints(Step):
    role, goes_with = "sequence", ("create", "create_key", "delete")

    def draw(self, dice, model):
        self.name, self.filter = dice.collection(model), dice.maybe_filter()
        self.key = dice.pick(model.get(self.name).keys)
        self.to_key = dice.pick(model.get(self.name).keys - {self.key})

    def apply(self, model):
        collection = model.existing(self.name)
        assume({self.key, self.to_key} <= collection.keys)
        for (_, point_id), point in collection.points_of(self.key).items():
            if matches(self.filter, point_id, point):
                collection.points.setdefault((self.to_key, point_id), point)

    def run(self, client, stage, model):
        body = {"from_shard_key": self.key, "to_shard_key": self.to_key, "filter": self.filter}
        client.call("POST", f"/collections/{self.name}/cluster", {"replicate_points": body})


class Rebalance(Step):
    """Begins to drain a node, takes that back, and spreads the replicas again."""

    ways, sizes, role, weight = ("rest", "command"), (3,), "background", 0.5

    def run(self, client, stage, model):
        peer = client.call("GET", "/cluster")["peer_id"]
        # An interrupted step would leave the node draining.
        client.is_patient = True
        if self.via == "command":
            for arguments in (["drain", peer, "--no-wait"], ["resume", peer], ["rebalance"]):
                client.command("cluster", *arguments)
        else:
            for path in (f"peer/{peer}/drain", f"peer/{peer}/resume", "rebalance", "recover"):
                client.call("POST", f"/cluster/{path}")


class HandOver(Step):
    ways, sizes, weight = ("rest", "command"), (3,), 0.5

    def run(self, client, stage, model):
        if self.via == "command":
            client.command("cluster", "handover", "--linger", 0)
        else:
            client.call("POST", "/cluster/handover")
        client.node.restart("term")


class ReplaceNode(Step):
    """Adds a fourth node, and removes one of the others."""

    ways, sizes, weight = ("command",), (3,), 0.5

    def apply(self, model):
        model.forget("volumes", "snapshot")

    def run(self, client, stage, model):
        old, new = stage.members[self.node - 1], stage.node(stage.backups | {"CLUSTER__BOOTSTRAP": client.node.uri})
        new.take_new_address()
        start(new)
        peer = old.peer_id()
        client.command("cluster", "scale-down", peer)
        stop(old)
        client.command("cluster", "scale-down", peer, "--finish")
        stage.members[self.node - 1] = new
        set_bootstrap(stage.members)
        wait_for_voters(stage.members)
