"""Changes of collections, vectors, indexes, shard keys and aliases."""

import json

from checks import DEFAULTS, assert_equal, soon
from dice import ALIASES, INDEXES, KEYS, NAMES, SETTINGS, VECTORS
from model import Collection, assume, require
from qdrant_client import grpc as pb
from qdrant_client.conversions.conversion import RestToGrpc
from step import Step


class Change(Step, abstract=True):
    ways, role, tolerates_outage = ("rest", "grpc"), "schema", True


def with_extensions(client, body):
    """Over gRPC, this moves the settings that the official client lacks from the body to the headers."""
    extensions = {"expiry_config", "offload_after_s"} & body.keys() if client.via == "grpc" else set()
    client.headers |= {f"quiver-{name.replace('_', '-')}": json.dumps(body[name]) for name in extensions}
    return {name: value for name, value in body.items() if name not in extensions}


def wait_for_deletion_of_expired(client, name):
    """Until expired points are deleted, other rules or an earlier time may bring them back."""

    def check():
        client.call("POST", f"/collections/{name}/wake", {})
        info = client.rest.info(name)
        assert_equal("backlog of expired points", (info.get("expired_points_count", 0), info.get("cold")), (0, None))

    soon(check)


class Create(Change):
    tolerates_outage = False

    def draw(self, dice, model):
        self.name, self.label, self.custom = dice.choice(NAMES), dice.label(), dice.chance(0.4)
        self.vectors = [dice.choice(["", "a", "a"])] + [name for name in "bms" if dice.chance(0.6)]
        replicas = dice.choice([1, 2, 3, 3, 3, 3]) if model.nodes == 3 else 1
        self.settings = dice.settings(3) | {"shard_number": dice.choice([1, 1, 2]), "replication_factor": replicas}

    def apply(self, model):
        require(model.is_free(self.name))
        settings = DEFAULTS | self.settings | {"vectors": {name: VECTORS[name] for name in self.vectors}, "indexes": {}}
        model.collections[self.name] = Collection(settings, set() if self.custom else {None}, origin=f"created {self.label}")

    def run(self, client, stage, model):
        dense = {name: VECTORS[name] for name in self.vectors if name != "s"}
        body = {"vectors": dense[""] if list(dense) == [""] else dense, "sparse_vectors": {"s": {}} if "s" in self.vectors else None}
        body |= {"sharding_method": "custom" if self.custom else "auto"}
        client.api.create(self.name, body | with_extensions(client, self.settings))


class Drop(Change):
    goes_with, weight, aborts_others = ("create",), 0.5, True

    def draw(self, dice, model):
        self.name = dice.collection(model)

    def apply(self, model):
        model.collections.pop(self.name, None)
        model.aliases = {alias: names - {self.name} for alias, names in model.aliases.items() if names != {self.name}}

    def run(self, client, stage, model):
        client.api.drop(self.name)


class Configure(Change):
    def draw(self, dice, model):
        self.name, self.settings = dice.name(model), dice.settings(2)
        assume("expiry_config" not in self.settings)

    def apply(self, model):
        model.get(self.name).settings |= self.settings
        model.get(self.name).expire()

    def run(self, client, stage, model):
        client.api.patch(self.name, with_extensions(client, self.settings))


class SetExpiry(Configure):
    role = "sequence"

    def draw(self, dice, model):
        self.name, self.settings = dice.collection(model), {"expiry_config": dice.choice(SETTINGS["expiry_config"])}

    def apply(self, model):
        # The model has no ages, so it cannot tell which points have outlived the TTL only because of their own time.
        before, after = model.get(self.name).settings["expiry_config"], self.settings["expiry_config"]
        assume(not (model.days_ahead and len(before) == 2 and after.keys() == {"ttl_seconds"}))
        return super().apply(model)

    def prepare(self, stage, model):
        if self.name in model.collections and model.get(self.name).settings["expiry_config"]:
            wait_for_deletion_of_expired(stage.client(), self.name)


class SetReplication(Configure):
    sizes, tolerates_outage = (3,), False

    def draw(self, dice, model):
        self.name, self.settings = dice.name(model), {"replication_factor": dice.choice([1, 2, 3, 3])}

    def run(self, client, stage, model):
        client.api.patch(self.name, {"params": self.settings})


class CreateVector(Change):
    goes_with = ("drop_vector",)

    def draw(self, dice, model):
        self.name, self.label = dice.name(model), dice.label()
        self.vector = dice.changed_vector = dice.pick(set("bms") - model.get(self.name).settings["vectors"].keys())

    def apply(self, model):
        collection = model.get(self.name)
        if self.vector not in collection.settings["vectors"]:
            collection.settings["vectors"][self.vector], collection.added[self.vector] = VECTORS[self.vector], self.label

    def run(self, client, stage, model):
        client.api.create_vector(self.name, self.vector, {"sparse" if self.vector == "s" else "dense": VECTORS[self.vector]})


class DropVector(Change):
    goes_with = ("create_vector",)

    def draw(self, dice, model):
        self.name = dice.name(model)
        self.vector = dice.changed_vector = dice.pick(set("bms") & model.get(self.name).settings["vectors"].keys())

    def apply(self, model):
        collection = model.get(self.name)
        collection.settings["vectors"].pop(self.vector, None)
        for at, point in collection.points.items():
            collection.points[at] = point | {"vector": {name: one for name, one in point["vector"].items() if name != self.vector}}

    def run(self, client, stage, model):
        client.api.drop_vector(self.name, self.vector)


class CreateIndex(Change):
    def draw(self, dice, model):
        self.name, self.field = dice.name(model), dice.pick(INDEXES)

    def apply(self, model):
        model.get(self.name).settings["indexes"][self.field] = INDEXES[self.field]

    def run(self, client, stage, model):
        client.api.create_index(self.name, self.field, INDEXES[self.field])


class DropIndex(Change):
    goes_with = ("create_index",)

    def draw(self, dice, model):
        self.name = dice.name(model)
        self.field = dice.pick(model.get(self.name).settings["indexes"])

    def apply(self, model):
        model.get(self.name).settings["indexes"].pop(self.field, None)

    def run(self, client, stage, model):
        client.api.drop_index(self.name, self.field)


class CreateKey(Change):
    goes_with, tolerates_outage = ("create", "drop_key"), False

    def draw(self, dice, model):
        self.name = dice.name(model)
        self.key = dice.pick(set(KEYS) - model.get(self.name).keys)
        assume(model.get(self.name).is_custom)

    def apply(self, model):
        collection = model.get(self.name)
        require(collection.is_custom and self.key not in collection.keys)
        collection.keys.add(self.key)

    def run(self, client, stage, model):
        if self.via == "grpc":
            request = pb.CreateShardKey(shard_key=RestToGrpc.convert_shard_key(self.key))
            client.grpc.send("Collections/CreateShardKey", pb.CreateShardKeyRequest(collection_name=self.name, request=request))
        else:
            client.call("PUT", f"/collections/{self.name}/shards", {"shard_key": self.key})


class DropKey(Change):
    goes_with = ("create", "create_key")

    def draw(self, dice, model):
        self.name = dice.name(model)
        self.key = dice.pick(model.get(self.name).keys - {None})

    def apply(self, model):
        collection = model.get(self.name)
        assume(self.key in collection.keys)
        collection.keys.remove(self.key)
        collection.replace_key(self.key, {})

    def run(self, client, stage, model):
        if self.via == "grpc":
            request = pb.DeleteShardKey(shard_key=RestToGrpc.convert_shard_key(self.key))
            client.grpc.send("Collections/DeleteShardKey", pb.DeleteShardKeyRequest(collection_name=self.name, request=request))
        else:
            client.call("POST", f"/collections/{self.name}/shards/delete", {"shard_key": self.key})


class SetAlias(Change):
    """Creates or moves an alias, or deletes it if there are no `names`."""

    goes_with = ("create",)

    def draw(self, dice, model):
        self.alias = dice.choice(ALIASES)
        self.names = dice.some(model.collections, 1 if self.alias == "live" else 3) if dice.chance(0.9) else []

    def apply(self, model):
        require(set(self.names) <= model.collections.keys())
        model.aliases.pop(self.alias, None)
        if self.names:
            model.aliases[self.alias] = set(self.names)

    def run(self, client, stage, model):
        create = {"create_alias": {"alias_name": self.alias, "collection_name": "|".join(self.names)}}
        client.api.change_aliases([create if self.names else {"delete_alias": {"alias_name": self.alias}}])


class Rename(Change):
    ways = ("rest",)

    def draw(self, dice, model):
        self.name = dice.collection(model)
        self.to = dice.pick(set(NAMES) - {self.name})

    def apply(self, model):
        require(self.name in model.collections and model.is_free(self.to))
        model.collections[self.to] = model.collections.pop(self.name)
        model.aliases = {alias: {self.to if one == self.name else one for one in names} for alias, names in model.aliases.items()}

    def run(self, client, stage, model):
        client.rest.change_aliases([{"rename_collection": {"old_collection_name": self.name, "new_collection_name": self.to}}])


class Copy(Step):
    """Copies a collection with other settings, to a new name or in its place."""

    role = "schema"

    def draw(self, dice, model):
        self.name, self.to, self.label = dice.collection(model), dice.choice(NAMES), dice.label()
        self.settings = {"shard_number": dice.randint(1, 3)} if dice.chance(0.5) else {}
        converted = {"distance": dice.choice(["Dot", "Manhattan"]), "datatype": dice.choice(["float16", "uint8"])}
        names = [name for name in ("", "a") if name in model.get(self.name).settings["vectors"] and dice.chance(0.5)]
        self.vectors = {name: VECTORS[name] | converted for name in names}

    def apply(self, model):
        copy = model.get(self.name).copy(None if self.to == self.name else self.label)
        require((self.to == self.name or model.is_free(self.to)) and self.vectors.keys() <= copy.settings["vectors"].keys())
        copy.settings |= self.settings | {"vectors": copy.settings["vectors"] | self.vectors}
        model.collections[self.to] = copy

    def run(self, client, stage, model):
        client.rest.create(self.to, self.settings | {"init_from": {"collection": self.name}, "vectors": self.vectors or None})
