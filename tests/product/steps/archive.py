"""Cold shards, forks, backups and restores."""

import datetime

from checks import cold_shards, compare_collection, wait_until_settled
from client import Client
from deployment import eventually, start
from dice import NAMES
from model import assume, require
from step import Step


class Offload(Step):
    ways, role, tolerates_outage, weight = ("rest", "command"), "background", True, 2

    def draw(self, dice, model):
        self.name = dice.name(model)
        collection = model.get(self.name)
        self.keys = dice.some(collection.keys, 2) if collection.is_custom and dice.chance(0.6) else []

    def apply(self, model):
        require(set(self.keys) <= model.get(self.name).keys)

    def run(self, client, stage, model):
        if self.via == "command":
            client.command("cold", self.do, self.name, *self.keys)
        else:
            client.call("POST", f"/collections/{self.name}/{self.do}", {"shard_keys": self.keys} if self.keys else {})


class Wake(Offload):
    goes_with, weight = ("offload",), 1


class Idle(Step):
    """Gives a collection a short idle time until a shard is cold. The next steps may meet the offloads of its other shards."""

    weight = 0.5

    def draw(self, dice, model):
        self.name = dice.collection(model)

    def apply(self, model):
        assume(model.existing(self.name).keys)
        model.get(self.name).settings["offload_after_s"] = 0

    def run(self, client, stage, model):
        client.rest.patch(self.name, {"offload_after_s": 1})
        eventually(lambda: cold_shards(client, self.name))
        client.rest.patch(self.name, {"offload_after_s": 0})


class Carry(Step, abstract=True):
    """A step that records the number of shards, which the model knows only once a resharding has ended."""

    def prepare(self, stage, model):
        wait_until_settled(stage.members)


class Fork(Carry):
    ways, role, goes_with = ("rest", "command"), "schema", ("drop",)

    def draw(self, dice, model):
        self.name, self.to, self.label = dice.name(model), dice.pick(set(NAMES) - model.collections.keys()), dice.label()

    def apply(self, model):
        require(model.is_free(self.to))
        model.collections[self.to] = model.get(self.name).copy(self.label)

    def run(self, client, stage, model):
        if self.via == "command":
            client.command("fork", self.name, self.to)
        else:
            client.rest.create(self.to, {"init_from": {"collection": self.name, "fork": True}})


class NoteTime(Carry):
    goes_with = ("restore",)

    def draw(self, dice, model):
        self.label = dice.label()

    def apply(self, model):
        # The modification times of the archive's files do not follow the clocks of the nodes.
        assume(model.days_ahead is None)
        model.save("time", self.label)

    def run(self, client, stage, model):
        stage.kept[self.label] = datetime.datetime.now(datetime.UTC).isoformat()


def own_archive(client):
    return eventually(lambda: next((one for one in client.call("GET", "/backups") if "schedule" in one), None))


class BackUp(NoteTime):
    ways, role = ("rest", "command"), "schema"

    def run(self, client, stage, model):
        if self.via == "command":
            for arguments in (["backup", "schedule", "--keep", 50], ["backup", "create"], ["backup", "verify"]):
                client.command(*arguments)
            stage.kept[self.label] = max(one["time"] for one in own_archive(client)["backups"])
        else:
            client.call("PATCH", "/backups/schedule", {"keep": 50})
            # A backup names the collections that it had to leave out, for example during an election.
            backup = eventually(lambda: not (made := client.call("POST", "/backups"))["missing"] and made)
            client.call("POST", "/backups/verify", {"time": backup["time"]})
            stage.kept[self.label] = backup["time"]


class Restore(Carry):
    """Restores `name` as it was at the `time` with this label, or as it is now."""

    ways, role, goes_with, weight = ("rest", "command"), "sequence", ("note_time", "set_alias"), 2
    aborts_others = True

    def draw(self, dice, model):
        self.time, self.label = dice.pick(model.labels("time")) if dice.chance(0.9) else None, dice.label()
        then = self.then(model)
        self.name, self.to = dice.name(then), dice.choice([None, dice.choice(NAMES)])
        self.flags = dice.choice([[], ["fork"], ["missing"], ["replace"], ["replace"], ["replace", "fork"]])
        self.keys = dice.some(then.get(self.name).keys, 2) if then.get(self.name).is_custom and dice.chance(0.4) else []

    def then(self, model):
        return model.load("time", self.time) if self.time else model.copy()

    def apply(self, model):
        then = self.then(model)
        assume(model.days_ahead is None and not then.is_free(self.name))
        restored, (own_name,) = then.get(self.name).copy(self.label), then.resolve(self.name)
        assume(set(self.keys) <= restored.keys)
        if self.name != own_name and not self.to:
            assume(self.name in model.aliases and "replace" in self.flags)
            require(model.aliases[self.name] == {own_name})
        if self.keys:
            restored.keys, restored.points = set(self.keys), {at: one for at, one in restored.points.items() if at[0] in self.keys}
        name = self.to or own_name
        # Replacing a collection with its present state undoes whatever races with the restore.
        assume(self.time or name != own_name)
        if "missing" in self.flags or (self.keys and name in model.collections):
            assume(model.existing(name).origin == then.get(own_name).origin)
            self.merge(restored, model.get(name))
            return
        require("replace" in self.flags or model.is_free(name))
        model.replace(name, restored)
        if name == own_name:
            model.aliases = {alias: {name} for alias, names in then.aliases.items() if name in names} | model.aliases

    def merge(self, restored, present):
        assume(present.added == restored.added)
        assume(all(present.settings[name] == restored.settings[name] for name in ("vectors", "expiry_config")))
        if "missing" in self.flags:
            assume(set(self.keys) <= present.keys)
            present.points = {at: point for at, point in restored.points.items() if at[0] in present.keys} | present.points
            return
        require("replace" in self.flags or not present.keys & restored.keys)
        present.keys |= restored.keys
        for key in restored.keys:
            present.replace_key(key, restored.points_of(key))

    def run(self, client, stage, model):
        time = self.time and stage.kept[self.time]
        if self.via == "command":
            options = [("to", time), ("as", self.to), *(("shard-key", key) for key in self.keys)]
            flags = self.flags + [f"{option}={value}" for option, value in options if value]
            client.command("backup", "restore", self.name, *(f"--{flag}" for flag in flags))
        else:
            body = {"collection": self.name, "to": time, "name": self.to} | ({"shard_keys": self.keys} if self.keys else {})
            client.call("POST", "/backups/restore", body | dict.fromkeys(self.flags, True))


class RestoreElsewhere(Carry):
    """Restores a new backup on a new server that has only the archive."""

    weight = 0.5

    def apply(self, model):
        assume(model.days_ahead is None)

    def run(self, client, stage, model):
        BackUp({"label": "elsewhere"}).run(client, stage, model)
        source = {"cluster": own_archive(client)["cluster"], "to": stage.kept["elsewhere"]}
        start(node := stage.node(stage.backups))
        for name, expected in model.collections.items():
            Client(node).call("POST", "/backups/restore", source | {"collection": name})
            compare_collection(Client(node), name, expected)
        node.kill()
