"""Reads of one or several collections, with the API key or a token."""

import collections

import pytest
from checks import cold_shards, compare, point_of, wait_until_settled
from dice import IDS, NAMES
from model import assume, id_order, matches, require, score, values
from rest_calls import Refused
from step import Step

from .writes import authorize, is_visible


class Check(Step):
    """Compares everything on every node. It is a step of its own, because it wakes all shards and lets all work end."""

    def run(self, client, stage, model):
        compare(stage.members[self.node :] + stage.members[: self.node], model)


class Read(Step, abstract=True):
    ways, role, tolerates_outage = ("rest", "grpc"), "read", True

    def draw(self, dice, model):
        self.name, self.filter = dice.name(model), dice.maybe_filter()
        self.key = dice.pick(model.get(self.name).keys) if dice.chance(0.7) else None
        if dice.chance(0.2):
            self.name, self.key = "|".join(dice.some([*model.collections, *model.aliases], 2)), None
        if token := dice.token(self.name.split("|")[0]):
            self.token = token

    @property
    def body(self):
        return {"filter": self.filter, "shard_key": self.key}

    def sources(self, model):
        return [model.collections[name] for name in model.resolve(self.name)]

    def selected(self, model):
        """Returns the ID, the collection's name and the contents of each point that the read covers, in the order of the IDs."""
        tenant = authorize(model, self.token, self.name)
        assume(all(one.keys for one in self.sources(model)))
        require(self.key is None or any(self.key in one.keys for one in self.sources(model)))
        found = [
            (point_id, name, point)
            for name in model.resolve(self.name)
            for (key, point_id), point in model.collections[name].points.items()
            if self.key in (None, key) and is_visible(point, tenant) and matches(self.filter, point_id, point)
        ]
        return sorted(found, key=lambda one: id_order(one[0]))

    def assume_index(self, model, field):
        assume(all(field in one.settings["indexes"] for one in self.sources(model)))


def unique(selected):
    """The manual does not say which shard key's point is returned for an ID that several have."""
    assume(len({one[:2] for one in selected}) == len(selected))
    return selected


class Count(Read):
    def apply(self, model):
        return len(self.selected(model))

    def run(self, client, stage, model):
        return client.api.count(self.name, self.body)


class Retrieve(Read):
    def draw(self, dice, model):
        super().draw(dice, model)
        self.filter = {"has_id": dice.ids()}

    def apply(self, model):
        found, is_joined = unique(self.selected(model)), "|" in self.name or len(self.sources(model)) > 1
        assume(not is_joined or not any(one.is_custom for one in self.sources(model)))
        return {(point_id, name if is_joined else None): point for point_id, name, point in found}

    def run(self, client, stage, model):
        body = {"ids": self.filter["has_id"], "shard_key": self.key, "with_payload": True, "with_vector": True}
        records = client.api.retrieve(self.name, body)
        return {(one["id"], one["shard_key"] if one.get("shard_key") in NAMES else None): point_of(one) for one in records}


class Scroll(Read):
    role = "sequence"

    def apply(self, model):
        return [point_id for point_id, _ in dict.fromkeys(one[:2] for one in self.selected(model))]

    def run(self, client, stage, model):
        ids, offset = [], None
        while True:
            page = client.api.scroll(self.name, self.body | {"limit": 3 + len(ids), "offset": offset, "with_payload": False})
            ids += [point["id"] for point in page["points"]]
            if (offset := page["next_page_offset"]) is None:
                return ids
            assert page["points"] and offset not in ids, "a scroll does not advance"


class Facet(Read):
    goes_with = ("create_index",)

    def apply(self, model):
        counts = collections.Counter(owner for *_, point in self.selected(model) for owner in values(point, "owner"))
        self.assume_index(model, "owner")
        return sorted(counts.items(), key=lambda one: (-one[1], one[0]))

    def run(self, client, stage, model):
        return client.api.facet(self.name, self.body | {"key": "owner"})


class Aggregate(Read):
    ways, role, goes_with = ("rest",), "sequence", ("create_index",)

    def apply(self, model):
        numbers = [n for *_, point in self.selected(model) for n in values(point, "n")]
        self.assume_index(model, "n")
        return len(set(numbers)), len(numbers), max(numbers, default=None)

    def run(self, client, stage, model):
        found = client.rest.request("POST", self.name, "/points/count", self.body | {"distinct": "n", "stats": {"key": "n"}})
        return found["count"], found["stats"]["count"], found["stats"]["max"]


class Search(Read):
    """Reads three pages of a search, which may rank the results of filtered prefetches."""

    role, weight = "sequence", 2

    def draw(self, dice, model):
        super().draw(dice, model)
        self.using, self.limit = dice.pick(self.sources(model)[0].settings["vectors"]), dice.choice([1, 3, 10])
        self.query, self.prefetches = dice.vector(self.using), [dice.filter() for _ in range(dice.choice([0, 0, 1, 2]))]

    def apply(self, model):
        found = self.selected(model)
        config, *others = [one.settings["vectors"].get(self.using) for one in self.sources(model)]
        assume(config is not None and all(other == config for other in others))

        def ranked(points):
            hits = {(point_id, name, score(config, self.query, point["vector"].get(self.using))) for point_id, name, point in points}
            hits = [hit for hit in hits if hit[2] is not None]
            return sorted(hits, key=lambda hit: (hit[2], id_order(hit[0])), reverse=config.get("distance") != "Manhattan")

        if self.prefetches:
            found = [one for one in unique(found) if matches({"should": self.prefetches}, one[0], one[2])]
        return [(point_id, value) for point_id, _, value in ranked(found)[: 3 * self.limit]]

    def run(self, client, stage, model):
        search = {"query": self.query, "using": self.using}
        prefetches = [search | {"filter": one, "limit": 3 * self.limit} for one in self.prefetches]
        body = self.body | search | {"prefetch": prefetches or None, "limit": self.limit}
        return [(hit["id"], hit["score"]) for page in range(3) for hit in client.api.query(self.name, body | {"offset": page * self.limit})]


class ExceedRateLimit(Step):
    """A tenant's request that is over its limit is refused, and wakes nothing."""

    ways, goes_with = ("rest", "grpc"), ("offload",)

    def draw(self, dice, model):
        self.name = dice.collection(model)
        self.token = {"collection": self.name, "access": "r", "payload": {"owner": "ann"}, "limits": {"read_rate_limit": 1}}

    def apply(self, model):
        assume(model.existing(self.name).keys)

    def run(self, client, stage, model):
        wait_until_settled(stage.members)
        admin = stage.client(self.node)
        cold = cold_shards(admin, self.name)
        with pytest.raises(Refused, match="429"):
            client.api.retrieve(self.name, {"ids": IDS})
        assert cold_shards(admin, self.name) >= cold, "a refused request has woken shards"
