"""Snapshots of collections, shards and whole deployments."""

from checks import compare, read_replicas
from deployment import eventually, start
from dice import NAMES
from model import assume
from qdrant_client import grpc as pb
from rest_calls import Refused
from step import Step

from .archive import Carry
from .writes import Fill


class Snapshot(Carry):
    ways, role, goes_with = ("rest", "grpc"), "schema", ("recover",)

    def draw(self, dice, model):
        self.name, self.label = dice.collection(model), dice.label()

    def apply(self, model):
        model.existing(self.name)
        model.save("snapshot", self.label, [self.name])

    def run(self, client, stage, model):
        if self.via == "grpc":
            file = client.grpc.send("Snapshots/Create", pb.CreateSnapshotRequest(collection_name=self.name)).snapshot_description.name
        else:
            file = client.call("POST", f"/collections/{self.name}/snapshots")["name"]
        stage.kept[self.label] = self.node, self.name, file, client.download(f"/collections/{self.name}/snapshots/{file}")


class UseSnapshot(Step, abstract=True):
    goes_with = ("snapshot",)

    def draw(self, dice, model):
        self.snapshot = dice.pick(model.labels("snapshot"))

    def contents(self, model):
        """Returns the name and the state that the collection had."""
        return model.load("snapshot", self.snapshot).collections.popitem()


class Recover(UseSnapshot):
    ways, role, goes_with = ("rest", "upload"), "schema", ("snapshot", "set_replication")
    aborts_others = True

    def draw(self, dice, model):
        super().draw(dice, model)
        self.to, self.label = dice.choice([self.contents(model)[0], dice.choice(NAMES)]), dice.label()

    def apply(self, model):
        model.replace(self.to, self.contents(model)[1].copy(self.label))

    def run(self, client, stage, model):
        number, name, file, data = stage.kept[self.snapshot]
        if self.via == "upload":
            client.upload(f"/collections/{self.to}/snapshots/upload", data)
        else:
            client.node = stage.members[number]
            client.call("PUT", f"/collections/{self.to}/snapshots/recover", {"location": f"{name}/{file}"})


class DownloadWithToken(UseSnapshot):
    """The token of a collection gets its snapshots, but not those of an earlier collection with its name."""

    goes_with = ("snapshot", "drop", "create", "rename")

    def apply(self, model):
        name, then = self.contents(model)
        is_same = model.existing(name).origin == then.origin
        assume(is_same or model.get(name).origin.startswith("created"))
        return is_same

    def run(self, client, stage, model):
        number, name, file, data = stage.kept[self.snapshot]
        try:
            return stage.client(number, token={"collection": name, "access": "r"}).download(f"/collections/{name}/snapshots/{file}") == data
        except Refused as error:
            if error.status not in (403, 404):
                raise
            return False


class DeleteSnapshot(UseSnapshot):
    ways, weight = ("rest", "grpc"), 0.5

    def apply(self, model):
        model.existing(self.contents(model)[0])
        del model.saved["snapshot", self.snapshot]

    def run(self, client, stage, model):
        number, name, file, _ = stage.kept[self.snapshot]
        client.node = stage.members[number]
        if self.via == "grpc":
            client.grpc.send("Snapshots/Delete", pb.DeleteSnapshotRequest(collection_name=name, snapshot_name=file))
        else:
            client.call("DELETE", f"/collections/{name}/snapshots/{file}")
        assert file not in [one["name"] for one in client.call("GET", f"/collections/{name}/snapshots")], "a deleted snapshot is listed"


class RecoverSealed(Carry):
    """Pads a collection until its snapshot is sealed, recovers that on another node, and deletes the padding."""

    weight = 0.5
    #: A snapshot is sealed if a shard has 2,000 points.
    PADDING_PER_SHARD, FIRST_ID = 2_000, 10**6

    def draw(self, dice, model):
        self.name, self.label = dice.collection(model), dice.label()
        self.key = dice.pick(model.get(self.name).keys)

    def apply(self, model):
        collection = model.existing(self.name)
        assume(self.key in collection.keys)
        model.replace(self.name, collection.copy(self.label))

    def run(self, client, stage, model):
        path, count = f"/collections/{self.name}/snapshots", self.PADDING_PER_SHARD * len(shard_paths(client, self.name, self.key))
        padding = list(range(self.FIRST_ID, self.FIRST_ID + count))
        client.rest.upsert(self.name, {"points": [{"id": one, "vector": {}} for one in padding], "shard_key": self.key})
        file = client.download(f"{path}/{client.call('POST', path)['name']}")
        other = stage.client(self.node - 1)
        before = other.node.metric("quiver_restored_images_total")
        other.upload(f"{path}/upload", file)
        assert other.node.metric("quiver_restored_images_total") != before, "no images were installed"
        client.rest.delete(self.name, {"points": padding, "shard_key": self.key})


class RewindShards(Carry):
    """Takes snapshots of the shards of one key, overwrites the points of all keys, and recovers those shards."""

    ways, weight = ("rest", "upload"), 0.5

    def draw(self, dice, model):
        self.name, self.seed, self.equal, self.cold = dice.collection(model), dice.label(), 3, dice.chance(0.3)
        self.key = dice.pick(model.get(self.name).keys)

    def apply(self, model):
        collection = model.existing(self.name)
        assume(self.key in collection.keys)
        points = collection.points_of(self.key)
        Fill(vars(self)).apply(model)
        collection.replace_key(self.key, points)

    def run(self, client, stage, model):
        paths = shard_paths(client, self.name, self.key)
        is_upload = self.via == "upload"
        files = [client.download(f"{path}/snapshot") if is_upload else client.call("POST", f"{path}/snapshots")["name"] for path in paths]
        Fill(vars(self)).run(client, stage, model)
        if self.cold:
            client.call("POST", f"/collections/{self.name}/offload", {})
        for path, file in zip(paths, files, strict=True):
            if is_upload:
                client.upload(f"{path}/snapshots/upload", file)
            else:
                (location := client.node.scratch / "snapshots" / "shard").write_bytes(client.download(f"{path}/snapshots/{file}"))
                client.call("DELETE", f"{path}/snapshots/{file}")
                client.call("PUT", f"{path}/snapshots/recover", {"location": location.as_uri()})


def shard_paths(client, name, key):
    client.call("POST", f"/collections/{name}/wake", {"shard_keys": [key]} if key else {})
    shards = eventually(lambda: {one["shard_id"] for one in read_replicas(client, name) if one.get("shard_key") == key})
    return [f"/collections/{name}/shards/{shard}" for shard in sorted(shards)]


class RewindPartially(RewindShards):
    """Does the same with partial snapshots of a fork."""

    ways = ("rest",)

    def run(self, client, stage, model):
        client.rest.create("earlier", {"init_from": {"collection": self.name, "fork": True}})
        Fill(vars(self)).run(client, stage, model)
        pairs = list(zip(shard_paths(client, "earlier", self.key), shard_paths(client, self.name, self.key), strict=True))
        if self.cold:
            client.call("POST", f"/collections/{self.name}/offload", {})
        for source, target in pairs:
            manifest = client.call("GET", f"{target}/snapshot/partial/manifest")
            if difference := client.download(f"{source}/snapshot/partial/create", "POST", manifest):
                client.upload(f"{target}/snapshot/partial/recover", difference)
        client.rest.drop("earlier")


class FullSnapshot(Carry):
    """Starts another server from a snapshot of everything."""

    ways, weight = ("rest", "grpc"), 0.5

    def run(self, client, stage, model):
        if self.via == "grpc":
            name = client.grpc.send("Snapshots/CreateFull", pb.CreateFullSnapshotRequest()).snapshot_description.name
        else:
            name = client.call("POST", "/snapshots")["name"]
        (file := stage.directory() / name).write_bytes(client.download(f"/snapshots/{name}"))
        if self.via == "grpc":
            client.grpc.send("Snapshots/DeleteFull", pb.DeleteFullSnapshotRequest(snapshot_name=name))
        else:
            client.call("DELETE", f"/snapshots/{name}")
        start(node := stage.node(arguments=["--storage-snapshot", file]))
        compare([node], model)
        node.kill()
