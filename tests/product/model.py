"""What a deployment should contain, as plain dictionaries. The model knows nothing about shards, logs or indexes."""

import copy
import dataclasses

UUID = "00000000-0000-0000-0000-000000000007"
PAST, FUTURE = 1_000_000, "2999-01-01T00:00:00Z"
REFUSED, FORBIDDEN = "refused", "forbidden"


class Rejected(Exception):
    """The product must reject the step and change nothing. The argument is REFUSED or FORBIDDEN."""


class Inapplicable(Exception):
    """The step makes no sense in this state, or the manual leaves its result open. It is not run."""


def require(condition, otherwise=REFUSED):
    if not condition:
        raise Rejected(otherwise)


def assume(condition):
    if not condition:
        raise Inapplicable


@dataclasses.dataclass
class Collection:
    #: The settings in the form that `checks.settings_of` returns.
    settings: dict
    #: The shard keys. A collection without custom sharding has the one key None.
    keys: set
    #: Maps (key, ID) to {"vector", "payload"}. Copies share these values, so they are replaced and never changed.
    points: dict = dataclasses.field(default_factory=dict)
    #: The label of the step that created the collection, which tells it from others that had its name.
    origin: str = dataclasses.field(default="", compare=False)
    #: The label of the step that added each later vector, for the same purpose.
    added: dict = dataclasses.field(default_factory=dict, compare=False)

    def copy(self, origin=None):
        return Collection(copy.deepcopy(self.settings), set(self.keys), dict(self.points), origin or self.origin, dict(self.added))

    @property
    def is_custom(self):
        return None not in self.keys

    def points_of(self, key):
        return {at: point for at, point in self.points.items() if at[0] == key}

    def replace_key(self, key, points):
        self.points = {at: point for at, point in self.points.items() if at[0] != key} | points

    def expire(self, ttl_has_passed=False):
        rules = self.settings["expiry_config"]

        def has_expired(payload):
            if "expires_at_key" in rules and "until" in payload:
                return payload["until"] == PAST
            return ttl_has_passed and "ttl_seconds" in rules

        if rules:
            self.points = {at: point for at, point in self.points.items() if not has_expired(point["payload"])}


@dataclasses.dataclass
class Model:
    nodes: int
    collections: dict = dataclasses.field(default_factory=dict)
    #: Maps each alias to a set of names.
    aliases: dict = dataclasses.field(default_factory=dict)
    #: Maps (kind, label) to the earlier model that a snapshot, a time or a set of volumes has.
    saved: dict = dataclasses.field(default_factory=dict)
    #: How many days the clocks are ahead, or None if they were never changed.
    days_ahead: int | None = None
    #: Where the archive is: in a directory, or in a bucket of `clouds.py`.
    archive: str = "directory"
    #: All values that `days_ahead` has been advanced to.
    days_seen: frozenset = frozenset()
    #: The `corpus.Corpus` of an episode that searches indexes.
    corpus: object = None

    def copy(self):
        collections = {name: one.copy() for name, one in self.collections.items()}
        return dataclasses.replace(self, collections=collections, aliases=dict(self.aliases), saved=dict(self.saved))

    def resolve(self, name):
        """Returns the collections' own names for a name, an alias or a list such as `a|b`."""
        names = {one for part in name.split("|") for one in self.aliases.get(part, [part])}
        require(names <= self.collections.keys())
        return sorted(names)

    def get(self, name):
        names = self.resolve(name)
        require(len(names) == 1)
        return self.collections[names[0]]

    def existing(self, name):
        assume(name in self.collections)
        return self.collections[name]

    def replace(self, name, collection):
        """Puts a recovered or restored collection in place, which never reduces the number of replicas."""
        both = collection, self.collections.get(name, collection)
        collection.settings["replication_factor"] = max(one.settings["replication_factor"] for one in both)
        self.collections[name] = collection

    def is_free(self, name):
        return name not in self.collections and name not in self.aliases

    def is_replicated(self):
        return self.nodes == 3 and all(one.settings["replication_factor"] == 3 for one in self.collections.values())

    def save(self, kind, label, names=None):
        collections = {name: self.collections[name].copy() for name in names or self.collections}
        self.saved[kind, label] = Model(self.nodes, collections, {} if names else dict(self.aliases))

    def load(self, kind, label):
        assume((kind, label) in self.saved)
        return self.saved[kind, label].copy()

    def labels(self, kind):
        return [label for one, label in self.saved if one == kind]

    def forget(self, *kinds):
        self.saved = {at: state for at, state in self.saved.items() if at[0] not in kinds}


def id_order(point_id):
    return isinstance(point_id, str), point_id != UUID, point_id


def values(point, field):
    value = point["payload"].get(field, [])
    return value if isinstance(value, list) else [value]


def matches(condition, point_id, point):
    """Evaluates a filter or one of its conditions."""
    match condition:
        case None:
            return True
        case {"has_id": ids}:
            return point_id in ids
        case {"has_vector": name}:
            return name in point["vector"]
        case {"is_empty": {"key": field}}:
            return not values(point, field)
        case {"key": field, "match": {"value": value}}:
            return value in values(point, field)
        case {"key": field, "match": {"text": word}}:
            return any(word in text.split() for text in values(point, field))
        case {"key": field, "range": {"gte": bound}}:
            return any(value >= bound for value in values(point, field))

    def results(conditions):
        return [matches(one, point_id, point) for one in conditions]

    some = condition.get("min_should", {"conditions": [], "min_count": 0})
    return (
        all(results(condition.get("must", [])))
        and any(results(condition.get("should", [None])))
        and not any(results(condition.get("must_not", [])))
        and sum(results(some["conditions"])) >= some["min_count"]
    )


def score(config, query, vector):
    """Returns None if a search does not find the vector. All components are small integers, so the scores are exact."""
    if vector is None:
        return None
    if isinstance(query, dict):
        stored = dict(zip(vector["indices"], vector["values"], strict=True))
        products = [value * stored[index] for index, value in zip(query["indices"], query["values"], strict=True) if index in stored]
        return sum(products) if products else None
    if isinstance(query[0], list):
        return sum(max(score(config, row, other) for other in vector) for row in query)
    return sum(abs(a - b) if config["distance"] == "Manhattan" else a * b for a, b in zip(query, vector, strict=True))
