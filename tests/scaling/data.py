"""The collections that the cases use, and random values that fit them."""

import itertools
import math
import random

from deployment import eventually
from rest_calls import call

#: The numbers of points and of shards. The collections `points-SIZE-SHARDS` have every combination.
SIZES, SHARDS = (1_000, 10_000), (1, 3)
#: The collection `wide` has few points, but this many shard keys and named vectors, and vectors with these dimensions.
KEYS, NAMES, DIMENSIONS = 4, 100, (40, 400, 4_000)
TEXT = {"type": "text", "scoring": True, "phrase_matching": True}
INDEXES = {"n": "integer", "kind": "integer", "tag": "keyword", "at": "geo", "text": TEXT}
VOCABULARY = ["word" + "".join(letters) for letters in itertools.product("abcdefghijklm", repeat=3)]
#: The server caches filters and vectors, so no request is sent twice.
RNG = random.Random(0)


def vector(size=32):
    return [round(RNG.uniform(-9, 9), 2) for _ in range(size)]


def rows(count):
    return [vector(4) for _ in range(count)]


def sparse(count):
    return {"indices": numbers(count), "values": [1.5] * count}


def pairs(count, example=vector, *arguments):
    return [{"positive": example(*arguments), "negative": example(*arguments)} for _ in range(count)]


def numbers(count):
    """Returns different numbers. Unless there are too many, they are IDs of points in all collections."""
    return RNG.sample(range(max(count, SIZES[0])), count)


def words(count):
    return RNG.sample(VOCABULARY, count)


def text(count):
    return " ".join(words(count))


def path(count):
    return ".".join(words(count))


def tags(count):
    return [{"key": "tag", "match": {"value": word}} for word in words(count)]


def keys(count):
    return [number % KEYS for number in range(count)]


def named(count, value, prefix="v"):
    return {f"{prefix}{number}": value for number in range(count)}


def place():
    return {"lat": round(RNG.uniform(20, 60), 1), "lon": round(RNG.uniform(20, 60), 1)}


def ring(count, radius=15):
    angles = [math.tau * (number % count) / count for number in range(count + 1)]
    return {"points": [{"lat": 40 + radius * math.sin(angle), "lon": 40 + radius * math.cos(angle)} for angle in angles]}


def point(number):
    """The fields `group`, `plain` and `items` have no index."""
    payload = {"n": number, "tag": words(1)[0], "at": place(), "text": text(5), "plain": text(2)}
    vectors = {"": vector(), "multi": rows(2), "words": sparse(4)}
    return {"id": number, "vector": vectors, "payload": payload | {"group": number % 500, "kind": number % 3, "items": [{"a": number % 7}]}}


def create(node, name, vectors, sparse_vectors, **config):
    config |= {"vectors": vectors, "sparse_vectors": {"words": {"modifier": "idf"}} | sparse_vectors}
    call(node, "PUT", f"/collections/{name}", config | {"hnsw_config": {"m": 8, "ef_construct": 32, "full_scan_threshold": 10}})
    for field, schema in INDEXES.items():
        call(node, "PUT", f"/collections/{name}/index?wait=true", {"field_name": field, "field_schema": schema})


def load(node):
    unindexed = {"distance": "Dot", "hnsw_config": {"m": 0}}
    multi = unindexed | {"size": 4, "multivector_config": {"comparator": "max_sim"}}
    vectors = {"": {"size": 32, "distance": "Cosine", "on_disk": True}, "multi": multi}
    points = [point(number) for number in range(max(SIZES))]
    names = {f"points-{size}-{shards}": (size, shards) for size in SIZES for shards in SHARDS}
    for name, (size, shards) in names.items():
        create(node, name, vectors, {}, shard_number=shards)
        for first in range(0, size, 1_000):
            call(node, "PUT", f"/collections/{name}/points?wait=true", {"points": points[first : first + 1_000]})

    vectors |= named(NAMES, unindexed | {"size": 2}) | {f"d{size}": unindexed | {"size": size} for size in DIMENSIONS}
    create(node, "wide", vectors, named(NAMES, {}, "s"), sharding_method="custom")
    for key in range(KEYS):
        call(node, "PUT", "/collections/wide/shards", {"shard_key": key})
        wide = [one | {"vector": one["vector"] | {f"d{size}": vector(size) for size in DIMENSIONS}} for one in points[:10]]
        call(node, "PUT", "/collections/wide/points?wait=true", {"points": wide, "shard_key": key})

    for name, (size, _) in names.items():
        eventually(lambda name=name, size=size: call(node, "GET", f"/collections/{name}")["indexed_vectors_count"] >= 2 * size)
