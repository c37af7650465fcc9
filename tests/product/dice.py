"""Random values for steps. They come from small sets, so that steps often meet at the same name, key or point."""

import random

from model import FUTURE, PAST, UUID, assume

NAMES, ALIASES, KEYS, TENANTS = ["blue", "green", "red"], ["live", "all"], ["x", "y", 7], ["ann", "bob"]
IDS = [0, 1, 2, 7, 2**63, UUID, "7", "a", "a\0", "a/b#é"]
LONGEST_ID = "é" * 512
WORDS = ["fox", "dog", "owl"]
INDEXES = {"n": "integer", "owner": "keyword", "text": "text"}
#: Every collection has one of the first two vectors. The second is long enough to be quantized, and the last one is sparse.
VECTORS = {
    "": {"size": 2, "distance": "Dot"},
    "a": {"size": 17, "distance": "Dot"},
    "b": {"size": 3, "distance": "Manhattan"},
    "m": {"size": 2, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}},
    "s": {},
}
TTL_S = 12 * 3600
SETTINGS = {
    "hnsw_config": [{"m": 8}, {"m": 24}],
    "quantization_config": [{"scalar": {"type": "int8"}}],
    "strict_mode_config": [{"enabled": True, "max_query_limit": 5000}, {"enabled": False, "max_query_limit": 5}],
    "metadata": [{"note": 1}, {"note": "two"}],
    "expiry_config": [{}, {"expires_at_key": "until"}, {"ttl_seconds": TTL_S}, {"expires_at_key": "until", "ttl_seconds": TTL_S}],
    "offload_after_s": [0, 10**9],
}


class Dice(random.Random):
    #: The collection that most steps use at the moment, and the vector that was last added or dropped.
    focus, changed_vector = None, "b"

    def chance(self, probability):
        return self.random() < probability

    def pick(self, values):
        """Chooses independently of the order of a set, which differs between processes."""
        assume(values)
        return self.choice(sorted(values, key=repr))

    def some(self, values, most):
        assume(values)
        return self.sample(sorted(values, key=repr), self.randint(1, min(most, len(values))))

    def label(self):
        return f"{self.getrandbits(24):06x}"

    def collection(self, model):
        if self.focus not in model.collections or self.chance(0.15):
            self.focus = self.pick(model.collections)
        return self.focus

    def name(self, model):
        """Returns the name or an alias of one collection."""
        name = self.collection(model)
        return self.pick([name] + [alias for alias, names in model.aliases.items() if names == {name}])

    def ids(self, most=6):
        return self.some(IDS, most) + [LONGEST_ID] * self.chance(0.01)

    def vector(self, name):
        if name == "s":
            indices = sorted(self.some(range(4), 2))
            return {"indices": indices, "values": [self.randint(1, 4) for _ in indices]}
        if name == "m":
            return [self.vector("") for _ in range(2)]
        return [self.randrange(5) for _ in range(VECTORS[name]["size"])]

    def vectors(self, collection):
        names = self.some(collection.settings["vectors"], 4) if self.chance(0.4) else sorted(collection.settings["vectors"])
        return {name: self.vector(name) for name in names}

    def payload(self):
        fields = {"n": self.randrange(4), "owner": self.choice([*TENANTS, TENANTS]), "text": " ".join(self.some(WORDS, 2))}
        payload = {field: value for field, value in fields.items() if self.chance(0.7)} or {"n": 0}
        return payload | ({"until": self.choice([PAST, FUTURE])} if self.chance(0.2) else {})

    def condition(self):
        return self.choice([
            {"key": "n", "match": {"value": self.randrange(4)}},
            {"key": "n", "range": {"gte": self.randrange(4)}},
            {"key": "owner", "match": {"value": self.choice(TENANTS)}},
            {"key": "text", "match": {"text": self.choice(WORDS)}},
            {"is_empty": {"key": self.pick(INDEXES)}},
            {"has_id": self.ids()},
            *[{"has_vector": self.changed_vector}] * 2,
        ])

    def filter(self):
        clauses = {}
        for clause in self.choices(["must", "should", "must_not", "min_should"], [3, 3, 1, 1], k=self.choice([1, 1, 2])):
            conditions = [self.filter() if self.chance(0.05) else self.condition() for _ in range(self.choice([1, 1, 2]))]
            clauses[clause] = conditions
            if clause == "min_should":
                clauses[clause] = {"conditions": conditions, "min_count": self.randint(1, len(conditions))}
        return clauses

    def maybe_filter(self, probability=0.6):
        return self.filter() if self.chance(probability) else None

    def settings(self, most):
        return {name: self.choice(SETTINGS[name]) for name in self.some(SETTINGS, most)}

    def token(self, name):
        """Returns the one permission of a token, or mostly None for the API key."""
        if self.chance(0.75):
            return None
        token = {"collection": name if self.chance(0.9) else self.choice(NAMES), "access": self.choice(["r", "prw", "prw", "rw", "rw"])}
        return token | ({"payload": {"owner": self.choice(TENANTS)}} if self.chance(0.7) else {})
