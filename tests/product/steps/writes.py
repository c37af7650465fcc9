"""Changes of points, with the API key or a token."""

import pytest
from checks import assert_equal, wait_until_settled
from dice import IDS, INDEXES, Dice
from model import FORBIDDEN, assume, matches, require, values
from rest_calls import Refused
from step import KINDS, Step, parse


def authorize(model, token, name, writes=False):
    """Checks a token's permission, and returns its tenant if it has one."""
    if not token:
        return None
    assume(not any(model.is_free(part) for part in name.split("|")))
    granted = model.aliases.get(token["collection"], {token["collection"]})
    require(granted >= set(model.resolve(name)) and not (writes and token["access"] == "r"), FORBIDDEN)
    return token.get("payload", {}).get("owner")


def is_visible(point, tenant):
    return not tenant or tenant in values(point, "owner")


class Write(Step, abstract=True):
    """`body` is the body of the REST request. Subclasses define `draw_body`, and `changed`, which returns the new point or None."""

    ways, role, tolerates_outage = ("rest", "grpc"), "write", True

    def draw(self, dice, model):
        self.name = dice.name(model)
        if token := dice.token(self.name):
            self.token = token
        self.draw_for(dice, model.get(self.name))
        if self.via == "rest" and not token and len(self.body.get("points", [])) == 1 and dice.chance(0.7):
            self.body["only_if"] = dice.choice([{"exists": True}, {"exists": False}, {"filter": dice.filter()}])

    def draw_for(self, dice, collection):
        self.body = self.draw_body(dice, collection) | ({"shard_key": dice.pick(collection.keys)} if collection.is_custom else {})

    def draw_body(self, dice, collection):
        return {"filter": dice.filter()} if dice.chance(0.6) else {"points": dice.ids(4)}

    def vector_names(self):
        return set()

    def is_open_to(self, tenant):
        return True

    def affects(self, fields):
        """Returns whether the write can change any of these payload fields."""
        return True

    def apply(self, model):
        tenant = authorize(model, self.token, self.name, writes=True)
        collection, key = model.get(self.name), self.body.get("shard_key")
        is_valid = key in collection.keys and self.vector_names() <= collection.settings["vectors"].keys()
        assume(is_valid or not tenant)
        require(is_valid)
        if "points" in self.body:
            given = {one["id"] if isinstance(one, dict) else one: one for one in self.body["points"]}
        else:
            given = {at[1]: None for at, point in collection.points_of(key).items() if matches(self.body["filter"], at[1], point)}
        old = {point_id: collection.points.get((key, point_id)) for point_id in given}
        old = {point_id: point for point_id, point in old.items() if not point or is_visible(point, tenant)}
        skipped = {point_id for point_id, point in old.items() if point and not matches(self.body.get("update_filter"), point_id, point)}
        if tenant:
            is_shared = any(old[point_id] and len(values(old[point_id], "owner")) > 1 for point_id in old.keys() - skipped)
            require(self.is_open_to(tenant) and not (is_shared and self.affects({"owner"})), FORBIDDEN)
        for point_id, point in old.items():
            if only_if := self.body.get("only_if"):
                require(only_if.get("exists", True) == bool(point) and matches(only_if.get("filter"), point_id, point))
            if point_id in skipped:
                continue
            collection.points.pop((key, point_id), None)
            if new := self.changed(point, given[point_id]) if point else self.created(given[point_id]):
                collection.points[key, point_id] = new
        collection.expire()

    def created(self, given):
        return None

    def run(self, client, stage, model):
        # Such a write is as durable and visible as any other, but ignores IDs that do not exist.
        getattr(client.api, self.do)(self.name, self.body, wait=False)


class Upsert(Write):
    weight = 3

    def draw_body(self, dice, collection):
        own = (self.token or {}).get("payload", {}) if dice.chance(0.9) else {}
        points = [{"id": one, "vector": dice.vectors(collection), "payload": dice.payload() | own} for one in dice.ids()]
        options = [{"update_mode": "insert_only"}, {"update_mode": "update_only"}, {"update_filter": dice.filter()}]
        return {"points": points} | (dice.choice(options) if dice.chance(0.25) else {})

    def vector_names(self):
        return {name for point in self.body["points"] for name in point["vector"]}

    def is_open_to(self, tenant):
        return all(values(point, "owner") == [tenant] for point in self.body["points"])

    def affects(self, fields):
        return self.body.get("update_mode") != "insert_only"

    def created(self, given):
        return None if self.body.get("update_mode") == "update_only" else {"vector": given["vector"], "payload": given["payload"]}

    def changed(self, point, given):
        return point if self.body.get("update_mode") == "insert_only" else {"vector": given["vector"], "payload": given["payload"]}


class Delete(Write):
    def changed(self, point, given):
        return None

    def affects(self, fields):
        return False


class UpdateVectors(Write):
    vector_names = Upsert.vector_names

    def draw_body(self, dice, collection):
        return {"points": [{"id": one, "vector": dice.vectors(collection)} for one in dice.ids(3)], "update_filter": dice.maybe_filter(0.3)}

    def affects(self, fields):
        return False

    def changed(self, point, given):
        return point | {"vector": point["vector"] | given["vector"]}


class DeleteVectors(Write):
    def draw_body(self, dice, collection):
        return super().draw_body(dice, collection) | {"vector": dice.some(collection.settings["vectors"], 2)}

    def vector_names(self):
        return set(self.body["vector"])

    def affects(self, fields):
        return False

    def changed(self, point, given):
        return point | {"vector": {name: one for name, one in point["vector"].items() if name not in self.body["vector"]}}


class SetPayload(Write):
    def draw_body(self, dice, collection):
        return super().draw_body(dice, collection) | {"payload": dice.payload()}

    def is_open_to(self, tenant):
        return self.body["payload"].get("owner", tenant) == tenant

    def affects(self, fields):
        return not fields.isdisjoint(self.body["payload"])

    def changed(self, point, given):
        return point | {"payload": point["payload"] | self.body["payload"]}


class OverwritePayload(SetPayload):
    def is_open_to(self, tenant):
        return self.body["payload"].get("owner") == tenant

    def changed(self, point, given):
        return point | {"payload": self.body["payload"]}


class DeletePayload(Write):
    def draw_body(self, dice, collection):
        return super().draw_body(dice, collection) | {"keys": dice.some([*INDEXES, "until"], 2)}

    def is_open_to(self, tenant):
        return "owner" not in self.body["keys"]

    def affects(self, fields):
        return not fields.isdisjoint(self.body["keys"])

    def changed(self, point, given):
        return point | {"payload": {field: one for field, one in point["payload"].items() if field not in self.body["keys"]}}


class ClearPayload(Write):
    def is_open_to(self, tenant):
        return False

    def changed(self, point, given):
        return point | {"payload": {}}


class Batch(Step):
    ways, role, tolerates_outage = ("rest", "grpc"), "sequence", True

    def draw(self, dice, model):
        self.name, self.operations = dice.name(model), []
        for kind in dice.choices([name for name, kind in KINDS.items() if issubclass(kind, Write)], k=3):
            write = parse({"do": kind})
            write.draw_for(dice, model.get(self.name))
            self.operations.append({kind: write.body})

    def apply(self, model):
        def apply_all(state, operations):
            for kind, body in (item for operation in operations for item in operation.items()):
                parse({"do": kind, "name": self.name, "body": body}).apply(state)
            return state

        # The client may repeat a batch of which a part was applied, which must not change the result.
        repeated = [apply_all(model.copy(), self.operations[:done] + self.operations) for done in (1, 2, 3)]
        assume([apply_all(model, self.operations)] * 3 == repeated)

    def run(self, client, stage, model):
        client.api.batch(self.name, self.operations, wait=False)


class Fill(Step):
    """Writes the same IDs under every shard key. With `equal`, that many more points have the same vectors."""

    role, tolerates_outage = "sequence", True

    def draw(self, dice, model):
        self.name, self.seed, self.equal = dice.collection(model), dice.label(), dice.choices([0, 60, 1500], [20, 3, 1])[0]

    def bodies(self, collection):
        dice = Dice(self.seed)
        for number, key in enumerate(sorted(collection.keys, key=repr)):
            points = [{"id": one, "vector": dice.vectors(collection), "payload": dice.payload()} for one in IDS]
            points += [points[0] | {"id": 100 + one, "payload": {"n": one % 4}} for one in range(0 if number else self.equal)]
            yield {"points": points, "shard_key": key}

    def apply(self, model):
        for body in self.bodies(model.existing(self.name)):
            Upsert({"name": self.name, "body": body}).apply(model)

    def run(self, client, stage, model):
        for body in self.bodies(model.get(self.name)):
            client.rest.upsert(self.name, body)


class CompareAndSwap(Step):
    """Only the current version of a point allows a write. It stays valid over a restart or an offload."""

    goes_with = ("copy", "reshard")

    def draw(self, dice, model):
        self.name, self.n, self.between = dice.collection(model), dice.randrange(4), dice.choice([None, None, "kill", "offload"])
        self.key, self.id = dice.pick(sorted(model.get(self.name).points, key=repr)[:2])

    @property
    def body(self):
        return {"points": [self.id], "payload": {"n": self.n}, "shard_key": self.key}

    def apply(self, model):
        assume((self.key, self.id) in model.existing(self.name).points)
        SetPayload({"name": self.name, "body": self.body}).apply(model)

    def run(self, client, stage, model):
        def read_version():
            body = {"ids": [self.id], "shard_key": self.key, "with_version": True}
            return client.call("POST", f"/collections/{self.name}/points", body)[0]["version"]

        wait_until_settled(stage.members)
        version, outdated = read_version(), stage.kept.setdefault((model.get(self.name).origin, self.key, self.id), [])
        if self.between == "kill":
            client.node.restart("kill")
        elif self.between == "offload":
            client.call("POST", f"/collections/{self.name}/offload", {})
        written = client.rest.set_payload(self.name, self.body | {"only_if": {"version": version}})
        assert_equal("version", read_version(), written["operation_id"])
        outdated.append(version)
        for old in outdated:
            with pytest.raises(Refused, match="409"):
                client.rest.delete(self.name, {"points": [self.id], "shard_key": self.key, "only_if": {"version": old}})
