"""Writes a kind of collection to a node, and compares a collection with what was written."""

import itertools
import json
import time

from deployment import eventually
from rest_calls import call

#: Shard keys beyond this many shards are created cold.
ACTIVE_MAX = 256
KEYS_AT_ONCE = 32
#: How far the time that the server records for a write may be from the test's clock.
CLOCK_SLACK_S = 1


def batches(keys):
    return [keys[at : at + KEYS_AT_ONCE] for at in range(0, len(keys), KEYS_AT_ONCE)]


def as_text(points):
    """Returns the points as JSON, because Python considers 1, 1.0 and True equal."""
    return sorted(json.dumps([point["id"], point["vector"], point["payload"]], sort_keys=True) for point in points)


def restricted(found, wanted):
    """Returns `found` without the defaults that the server has added to `wanted`."""
    if isinstance(found, dict) and isinstance(wanted, dict) and wanted:
        return {name: restricted(found.get(name), value) for name, value in wanted.items()}
    return found


def set_alias(node, alias, collection):
    call(node, "POST", "/collections/aliases", {"actions": [{"create_alias": {"alias_name": alias, "collection_name": collection}}]})


class Collection:
    def __init__(self, node, name):
        self.node, self.name, self.path = node, name, f"/collections/{name}"

    def call(self, method, path="", body=None):
        return call(self.node, method, self.path + path, body)

    def cold_count(self):
        return self.call("GET").get("cold", {}).get("shards_count", 0)

    def offload(self, keys):
        for some in batches(keys):
            self.call("POST", "/offload", {} if some == [None] else {"shard_keys": some})

    def active_shards(self, key):
        layout = self.call("GET", "/cluster")
        return sorted({shard["shard_id"] for shard in layout["local_shards"] + layout["remote_shards"] if shard.get("shard_key") == key})

    def points(self, key=None):
        return self.call("POST", "/points/scroll", {"limit": 10_000, "with_vector": True, "shard_key": key})["points"]


class Sample(Collection):
    """A collection that the test has written."""

    def __init__(self, node, name, kind):
        super().__init__(node, name)
        self.kind, self.filled = kind, [key for key, points in kind.points.items() if points]
        self.create()
        #: The numbers of the shards of the keys that have points.
        self.shards = []
        for some in batches(self.filled):
            if len(some) == KEYS_AT_ONCE:
                self.call("POST", "/wake", {"shard_keys": some})
            for key in some:
                self.call("PUT", "/points?wait=true", {"points": kind.points[key], "shard_key": key})
                self.shards += self.active_shards(key)
            self.offload([key for key in some if key in kind.cold])
        self.began = time.time()
        if kind.later_settings:
            self.call("PATCH", "", kind.later_settings)
        if kind.later_points:
            self.call("PUT", "/points?wait=true", {"points": kind.later_points})
        self.ended = time.time()
        self.config = self.call("GET")["config"]

    def create(self):
        kind = self.kind
        self.call("PUT", "", kind.settings)
        keys = [{"shard_key": key, "shards_number": kind.shard_counts.get(key)} for key in kind.points if key is not None]
        # A key that exceeds the limit is cold from the start, and so are all later ones. That saves starting and offloading their shards.
        ballast = [{"shard_key": "ballast", "shards_number": ACTIVE_MAX}] if len(keys) > ACTIVE_MAX else []
        for body in itertools.chain(keys[:1], ballast, keys[1:]):
            self.call("PUT", "/shards", body)
        if ballast:
            self.call("POST", "/shards/delete", {"shard_key": "ballast"})
        for path, schema in kind.indexes.items():
            self.call("PUT", "/index?wait=true", {"field_name": path, "field_schema": schema})
        if kind.recreated:
            self.call("DELETE", f"/vectors/{kind.recreated}?wait=true")
            self.call("PUT", f"/vectors/{kind.recreated}?wait=true", {"dense": kind.settings["vectors"][kind.recreated]})

    @property
    def has_ttl(self):
        return "expiry_config" in self.kind.later_settings

    def let_points_age(self):
        """Waits until a lifetime that starts again can be told from one that continues."""
        eventually(lambda: not self.has_ttl or time.time() > self.ended + 2 * CLOCK_SLACK_S + 1)

    def assert_settings_in(self, other):
        info, kind = other.call("GET"), self.kind
        config, wanted = info["config"], kind.settings | kind.later_settings
        assert restricted(config | config["params"] | {"optimizers_config": config["optimizer_config"]}, wanted) == wanted
        assert {"metadata": {}} | config == {"metadata": {}} | self.config, "a setting that the test left at its default has changed"
        assert {path: index.get("params") for path, index in info["payload_schema"].items()} == kind.indexes
        keys = [one["key"] for one in other.call("GET", "/shards").get("shard_keys") or []]
        assert set(keys) == set(kind.points) - {None}

    def assert_points_in(self, other):
        """This turns off the strict mode of `other`."""
        kind = self.kind
        if "strict_mode_config" in self.config:
            other.call("PATCH", "", {"strict_mode_config": {"enabled": False}})
        assert other.call("GET")["points_count"] == sum(map(len, kind.points.values())) + len(kind.later_points)
        # Reading a key wakes it, so only evenly spaced ones are read if there are hundreds. The count above covers all.
        for key in self.filled[:: 1 + len(self.filled) // KEYS_AT_ONCE]:
            found = other.points(key)
            for point in found if self.has_ttl else []:
                assert self.began - CLOCK_SLACK_S <= point["payload"].pop("_written_at", self.began) <= self.ended + CLOCK_SLACK_S
            assert as_text(found) == as_text(kind.points[key] + kind.later_points), key
        for key, count in kind.shard_counts.items():
            assert len(other.active_shards(key)) == count, key

    def assert_ages_in(self, other):
        """Lowers the TTL of `other` to just below the true age of the points. Only those with a rule of their own may remain."""
        rules = self.kind.later_settings["expiry_config"] | {"ttl_seconds": int(time.time() - self.ended - CLOCK_SLACK_S)}
        other.call("PATCH", "", {"expiry_config": rules})
        assert [point["id"] for point in other.points()] == [point["id"] for point in self.kind.later_points if point["payload"]]
