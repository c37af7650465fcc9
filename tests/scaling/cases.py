"""The requests that the suite scales. Each is a part of the body of a REST operation, as a function of a size n.

Where a case uses n twice, two inputs grow together, and their costs must add up. The cases run in this order.
"""

import functools
from collections.abc import Callable
from typing import NamedTuple

from data import DIMENSIONS, keys, named, numbers, pairs, path, place, point, ring, rows, sparse, tags, text, vector, words
from inputs import OPERATIONS, REST

#: The server limits most nesting to 32 or 64 levels, so a depth cannot grow by 100.
FEW, DEEP = (1, 10, 100), (1, 3, 30)
REST_ONLY, GRPC_ONLY, NAMED = {"transports": ["rest"]}, {"transports": ["grpc"]}, {"sizes": FEW, "collection": "wide"}
GROUPS = {"group_by": "kind", "group_size": 2, "limit": 3}
#: The smallest request of each operation. A case adds to it.
READS = {
    **dict.fromkeys(["scroll_points", "count_points", "search_matrix_pairs"], dict),
    "get_points": lambda: {"ids": numbers(5), "with_payload": True},
    "facet": lambda: {"key": "tag"},
    "query_points": lambda: {"query": vector()},
    "query_points_groups": lambda: {"query": vector()} | GROUPS,
    "search_points": lambda: {"vector": vector(), "limit": 10},
    "search_point_groups": lambda: {"vector": vector()} | GROUPS,
    "recommend_points": lambda: {"positive": [1], "limit": 10},
    "recommend_point_groups": lambda: {"positive": [1]} | GROUPS,
    "discover_points": lambda: {"target": 1, "context": pairs(1), "limit": 10},
}
WRITES = {
    **dict.fromkeys(["upsert_points", "update_vectors"], lambda: stored(vector={"multi": rows(1)})),
    **dict.fromkeys(["set_payload", "overwrite_payload"], lambda: {"points": [0], "payload": {"a": 1}}),
    "delete_points": lambda: {"points": ["missing"]},
    "delete_vectors": lambda: {"points": [0], "vector": ["multi"]},
    "delete_payload": lambda: {"points": [0], "keys": ["a"]},
    "clear_payload": lambda: {"points": [0]},
}
CASES = {}


class Case(NamedTuple):
    operation: str
    change: Callable[[int], dict]
    sizes: tuple = (10, 100, 1_000)
    transports: tuple = ("rest", "grpc")
    #: A case that needs a special collection is not paired with the numbers of points and shards.
    collection: str | None = None
    #: The number n asks for this much work, so it counts like a list of n items.
    is_effort: bool = False

    def body(self, n):
        """A change removes a field by setting it to None."""
        return {key: one for key, one in ((READS | WRITES).get(self.operation, dict)() | self.change(n)).items() if one is not None}


def add(operations, name, change, **options):
    for operation in operations.split():
        assert CASES.setdefault(f"{operation}.{name}", case := Case(operation, change, **options)) is case, f"`{name}` is used twice"


def add_field(operations, field, value, more=None, **options):
    """Adds a case for each of the operations that has the field."""
    for operation in operations:
        if field in REST.schemas[OPERATIONS[operation][2]["$ref"].rpartition("/")[2]]["properties"]:
            add(operation, field, lambda n: {field: value(n)} | (more or {}), **options)


def nest(depth, wrap, inner):
    """The innermost part should grow with the depth, which shows whether each level copies it."""
    return functools.reduce(lambda value, _: wrap(value), range(depth), inner)


def match(key, how, value):
    return {"must": [{"key": key, "match": {how: value}}]}


def nothing(n):
    return {"must": [{"has_id": [1_000_000 + number for number in numbers(n)]}]}


def feedback(n, example=vector):
    items = [{"example": example(), "score": score} for score in range(n)]
    return {"relevance_feedback": {"target": example(), "feedback": items, "strategy": {"naive": {"a": 1, "b": 1, "c": 1}}}}


def nearest(n, **more):
    return [{"query": vector()} | more for _ in range(n)]


def formula(expression, limit=10, **defaults):
    return {"prefetch": nearest(1, limit=limit), "query": {"formula": expression, "defaults": defaults}, "limit": limit}


def idf(n):
    return {"idf": {"corpus": {"should": tags(n)}}}


def stopwords(n):
    return {"custom": [*words(n), text(n)], "languages": ["english"] * n}


def columns(n, vectors):
    return {"points": None, "batch": {"ids": list(range(n)), "vectors": vectors, "payloads": [named(n, 1), *[{"a": 1}] * (n - 1)]}}


def settings(n, dense):
    limits = {"multivector_config": named(n, {"max_vectors": 9}), "sparse_config": named(n, {"max_length": 9})}
    return {"vectors": named(n, dense), "sparse_vectors": named(n, {}, "s"), "metadata": named(n, 1), "strict_mode_config": limits}


def stored(**parts):
    return {"points": [{"id": 0, "vector": {}} | parts]}


# Fields that many reads have

GROUPED, UNGROUPED = [name for name in READS if "group" in name], [name for name in READS if "group" not in name]
add_field(READS, "filter", lambda n: {"should": tags(n)})
add_field(READS, "with_payload", words)
add_field(READS, "with_vector", lambda n: ["multi"] * n)
add_field(READS, "lookup_from", lambda n: {"collection": "wide", "shard_key": keys(n)})
add_field(READS, "shard_key", keys, collection="wide")
add_field(READS, "positive", numbers, sizes=FEW)
add_field(READS, "negative", numbers, sizes=FEW)
add_field(READS, "context", pairs, sizes=FEW)
add_field(UNGROUPED, "prefetch", nearest, sizes=FEW)
add_field(UNGROUPED, "limit", int)
add_field(UNGROUPED, "offset", int, is_effort=True)
add_field(GROUPED, "prefetch", nearest, sizes=(1, 3, 30))
add_field(GROUPED, "limit", int, {"group_by": "group"}, sizes=(3, 30, 300))
add_field(GROUPED, "offset", int, is_effort=True, **REST_ONLY)
add("query_points_groups search_point_groups", "group_size", lambda n: {"group_size": n}, sizes=(3, 30, 300))
# The example varies, because a query whose best hits happen to fill all groups needs no second search.
add("recommend_point_groups", "group_size", lambda n: {"group_size": n, "positive": numbers(1)}, sizes=(3, 30, 300))
add_field(GROUPED, "group_by", path)
add_field(GROUPED, "with_lookup", lambda n: {"collection": "wide", "with_payload": words(n), "with_vectors": ["multi"] * n})
for kind in ("query", "search", "recommend", "discover"):
    add(f"{kind}_batch_points", "searches", lambda n, kind=kind: {"searches": [READS[f"{kind}_points"]() for _ in range(n)]}, sizes=FEW)

# Filters

for name, make in {
    "must": lambda n: {"must": [{"key": "n", "range": {"gte": -number, "lt": 20}} for number in numbers(n)]},
    "min_should": lambda n: {"min_should": {"conditions": tags(n), "min_count": n // 10}},
    "unindexed": lambda n: {"should": [match("plain", "value", word)["must"][0] for word in words(n)]},
    "unindexed_text": lambda n: match("plain", "text_any", text(n)),
    "has_id": lambda n: {"must": [{"has_id": numbers(n)}]},
    "has_vector": lambda n: {"must": [{"has_vector": text(n)}]},
    **{f"{how}_strings": lambda n, how=how: match("tag", how, [*words(n), text(n)]) for how in ("any", "except")},
    **{f"{how}_integers": lambda n, how=how: match("n", how, numbers(n)) for how in ("any", "except")},
    **{how: lambda n, how=how: match("tag", how, text(n)) for how in ("value", "prefix", "substring")},
    **{how: lambda n, how=how: match("text", how, text(n)) for how in ("text", "text_any", "phrase")},
    "paths": lambda n: {"must": [{"is_empty": {"key": path(n)}}, {"is_null": {"key": path(n)}}, match(path(n), "value", 1)]},
    "nested_path": lambda n: {"must": [{"nested": {"key": path(n), "filter": {"must": tags(1)}}}]},
    "polygon": lambda n: {"must": [{"key": "at", "geo_polygon": {"exterior": ring(n)}}]},
    "holes": lambda n: {"must": [{"key": "at", "geo_polygon": {"exterior": ring(4), "interiors": [ring(4, 1 + i / n) for i in range(n)]}}]},
    "slice": lambda n: {"must": [{"slice": {"total": 2 * n, "index": n}}]},
}.items():
    add("count_points query_points", name, lambda n, make=make: {"filter": make(n)})
add("count_points", "must_not", lambda n: {"filter": {"must_not": tags(n)}})
for name, wrap in {
    **{key: lambda one, key=key: {key: [one]} for key in ("must", "should", "must_not")},
    "min_should": lambda one: {"min_should": {"conditions": [one], "min_count": 1}},
    "nested": lambda one: {"must": [{"nested": {"key": "items", "filter": one}}]},
}.items():
    add("count_points", f"deep_{name}", lambda n, wrap=wrap: {"filter": nest(n, wrap, {"must": tags(9 * n)})}, sizes=DEEP)

# Reads other than queries

add("get_points", "ids_and_paths", lambda n: {"ids": numbers(n), "with_payload": [*words(n), path(n)]})
add("get_points", "ids_and_vectors", lambda n: {"ids": numbers(n), "with_vector": ["multi"] * n})
add("get_points", "missing", lambda n: {"ids": [*words(n), "x" * n, n]})
for how in ("include", "exclude"):
    add("get_points", how, lambda n, how=how: {"with_payload": {how: [*words(n), path(n)]}})
add("scroll_points", "order_by", lambda n: {"order_by": {"key": "n", "start_from": 1}, "limit": n})
add("count_points", "histogram", lambda n: {"stats": {"key": "n", "interval": 2 * n}})
add("search_matrix_pairs search_matrix_offsets", "sample", lambda n: {"sample": n})
add("search_matrix_pairs", "sample_and_limit", lambda n: {"sample": n // 5, "limit": n // 10})

# A long sparse vector in every place that takes a vector, with a long filter for its IDF

for operations, name, make, options in [
    ("query_points query_points_groups", "sparse", lambda n: {"query": sparse(n)}, {}),
    ("query_points", "sparse_mmr", lambda n: {"query": {"nearest": sparse(n), "mmr": {}}}, {}),
    ("query_points", "sparse_recommend", lambda n: {"query": {"recommend": {"positive": [sparse(n)], "negative": [sparse(n)]}}}, {}),
    ("query_points", "sparse_discover", lambda n: {"query": {"discover": {"target": sparse(n), "context": pairs(1, sparse, n)}}}, {}),
    ("query_points", "sparse_feedback", lambda n: {"query": feedback(2, lambda: sparse(n))}, {}),
    ("discover_points", "sparse", lambda n: {"target": sparse(n), "context": pairs(1, sparse, n)}, {}),
    ("recommend_points recommend_point_groups", "sparse", lambda n: {}, {}),
    ("search_points search_point_groups", "sparse", lambda n: {"vector": {"name": "words", "vector": sparse(n)}, "using": None}, REST_ONLY),
    ("search_points search_point_groups", "flat", lambda n: {"vector": [1] * n, "sparse_indices": numbers(n)}, GRPC_ONLY),
]:
    add(operations, name, lambda n, make=make: {"using": "words", "params": idf(n)} | make(n), **options)

# Queries

query = functools.partial(add, "query_points")
query("dense", lambda n: {"query": vector(n), "using": f"d{n}"}, sizes=DIMENSIONS, collection="wide")
query("rows", lambda n: {"query": rows(n), "using": "multi"}, sizes=(2, 20, 200))
query("max_sparse_dims", lambda n: {"query": sparse(n), "using": "words", "params": {"max_sparse_dims": n // 2}})
query("bm25", lambda n: {"query": {"text": text(n), "model": "bm25", "options": {"stopwords": stopwords(n)}}, "using": "words"})
query("bm25_fuzzy", lambda n: {"query": {"text": text(n).replace("o", "a"), "model": "bm25", "options": {"fuzzy": True}}, "using": "words"})
query("text_query", lambda n: {"query": {"text": {"query": text(n)}}, "using": "text"})
query("text_query_fuzzy", lambda n: {"query": {"text": {"query": text(n).replace("o", "a"), "fuzzy": True}}, "using": "text"})
query("highlight_and_limit", lambda n: {"highlight": {"text": text(n), "max_chars": n}, "limit": n})
query("highlight_path", lambda n: {"highlight": {"text": text(1), "field": path(n)}})
query("filter_and_limit", lambda n: {"filter": {"should": tags(n)}, "limit": n})
query("limit_with_threshold", lambda n: {"limit": n, "score_threshold": 0.99}, is_effort=True)
query("sample", lambda n: {"query": {"sample": "random"}, "limit": n})
query("mmr", lambda n: {"query": {"nearest": vector(), "mmr": {"candidates_limit": n}}, "limit": n // 2})
query("radius", lambda n: {"filter": {"must": [{"key": "at", "geo_radius": {"center": place(), "radius": 1_000 * n}}]}}, is_effort=True)
query("hnsw_ef", lambda n: {"params": {"hnsw_ef": n}}, is_effort=True)
query("oversampling", lambda n: {"params": {"quantization": {"oversampling": n / 10}}}, is_effort=True)
query("prefetch_limit", lambda n: {"prefetch": nearest(1, limit=n)}, is_effort=True)
for how in ("average_vector", "best_score"):
    query(how, lambda n, how=how: {"query": {"recommend": {"positive": numbers(n), "negative": numbers(n), "strategy": how}}}, sizes=FEW)
for key in ("positive_vectors", "negative_vectors"):
    add("recommend_points recommend_point_groups", key, lambda n, key=key: {key: [vector() for _ in range(n)]}, sizes=FEW, **GRPC_ONLY)
query("discover", lambda n: {"query": {"discover": {"target": vector(), "context": pairs(n)}}}, sizes=FEW)
query("context", lambda n: {"query": {"context": pairs(n)}}, sizes=FEW)
query("feedback", lambda n: {"query": feedback(n)}, sizes=FEW)
query("rrf", lambda n: {"prefetch": nearest(n), "query": {"rrf": {"k": n, "weights": [1] * n}}}, sizes=(2, 20, 200))
query("dbsf", lambda n: {"prefetch": nearest(n), "query": {"dbsf": {"weights": [1] * n}}}, sizes=FEW)
query("prefetches_and_filter", lambda n: {"prefetch": nearest(n), "filter": {"must_not": [nothing(200 * n)]}}, sizes=FEW)
query("prefetches_by_id", lambda n: {"prefetch": [{"query": number} for number in numbers(3 * n)]}, sizes=FEW)
query("inner_prefetches", lambda n: {"prefetch": nearest(1, prefetch=nearest(n))}, sizes=FEW)
query("prefetch_lookup", lambda n: {"prefetch": [{"query": 1, "lookup_from": {"collection": "wide", "shard_key": keys(n)}}]})
query("prefetch_sparse", lambda n: {"prefetch": [{"query": sparse(n), "using": "words", "params": idf(n), "filter": {"should": tags(n)}}]})
query("deep_prefetch", lambda n: nest(n + 1, lambda one: {"query": vector(), "prefetch": [one]}, nearest(1)[0]), sizes=DEEP)

# Formulas

query("formula_defaults", lambda n: formula({"sum": (names := [*words(n), path(n)])}, **dict.fromkeys(names, 1)))
query("formula_date_path", lambda n: formula({"datetime_key": (key := path(n))}, **{key: "2020-01-01"}))
query("formula_geo_path", lambda n: formula({"geo_distance": {"origin": place(), "to": (key := path(n))}}, **{key: place()}))
query("formula_conditions", lambda n: formula({"sum": [*tags(n), {"should": tags(n)}]}))
query("formula_and_limit", lambda n: formula({"sum": ["n"] * n}, limit=n))
for key in ("mult", "max", "min"):
    query(f"formula_{key}", lambda n, key=key: formula({key: ["$score"] * n}))
for name, wrap in {
    **{key: lambda one, key=key: {key: [one]} for key in ("sum", "mult", "max", "min")},
    **{key: lambda one, key=key: {key: one} for key in ("neg", "abs", "sqrt")},
    **{key: lambda one, key=key: {key: {"exp": one}} for key in ("ln", "log10", "acosh")},
    **{f"div_{key}": lambda one, key=key: {"div": {"left": 1, "right": 1, key: one}} for key in ("left", "right")},
    **{f"pow_{key}": lambda one, key=key: {"pow": {"base": 1, "exponent": 1, key: one}} for key in ("base", "exponent")},
    **{f"{a}_decay_{b}": lambda one, a=a, b=b: {f"{a}_decay": {"x": 1, b: one}} for a in ("lin", "exp", "gauss") for b in ("x", "target")},
}.items():
    query(f"deep_{name}", lambda n, wrap=wrap: formula(nest(n, wrap, {"max": [1] * 100 * n})), sizes=DEEP)

# Writes, which come after the reads because they change the points. None of them deletes a point.

add_field(WRITES, "filter", nothing, {"points": None})
add_field(WRITES, "update_filter", nothing)
add_field([name for name in WRITES if name != "delete_points"], "only_if", lambda n: {"filter": {"must_not": [nothing(n)]}})
add_field(WRITES, "shard_key", keys, collection="wide")
add_field(WRITES, "payload", lambda n: named(n, 1))
add_field(WRITES, "key", path, sizes=DEEP)
add_field(WRITES, "keys", lambda n: [*words(n), path(n)])
add_field(["delete_vectors"], "vector", lambda n: list(named(n, 1)), {"shard_key": [0]}, **NAMED)
add_field(["delete_points"], "points", words)
add_field(["delete_vectors", "set_payload", "overwrite_payload", "delete_payload", "clear_payload"], "points", numbers)
add_field(["update_vectors"], "points", lambda n: [{"id": number, "vector": {"multi": rows(2)}} for number in range(n)])
add_field(["upsert_points"], "points", lambda n: [point(number) for number in range(n)])
for name, case in [(name, case) for name, case in CASES.items() if case.operation in WRITES]:
    options = {"sizes": case.sizes, "collection": case.collection}
    add("batch_update", name, lambda n, case=case: {"operations": [{case.operation.removesuffix("_points"): case.body(n)}]}, **options)
add("batch_update", "operations", lambda n: {"operations": [{"clear_payload": {"points": [number]}} for number in range(n)]}, sizes=FEW)
add("set_payload", "points_and_payload", lambda n: {"points": numbers(n), "payload": {"a": text(n)}}, sizes=FEW)
add("set_payload", "values", lambda n: {"payload": {"a": [n + 0.5, text(n), *numbers(n), n, named(n, 1)]}})
add("set_payload", "deep_list", lambda n: {"payload": {"a": nest(n, lambda one: [one], words(30 * n))}}, sizes=DEEP)
add("set_payload", "deep_map", lambda n: {"payload": nest(n + 1, lambda one: {"a": one}, words(30 * n))}, sizes=DEEP)
add("upsert_points update_vectors", "sparse", lambda n: stored(vector={"words": sparse(n)}))
upsert = functools.partial(add, "upsert_points")
upsert("payload", lambda n: stored(payload=named(n, 1) | {"tag": words(n), "n": numbers(n), "text": text(n)}))
upsert("rows", lambda n: stored(vector={"multi": rows(n)}))
upsert("document", lambda n: stored(vector={"words": {"text": text(n), "model": "bm25"}}))
upsert("flat", lambda n: stored(vector={"words": {"data": [1] * n, "indices": numbers(n)}}), **GRPC_ONLY)
upsert("names", lambda n: stored(vector=named(n, [1, 2])) | {"shard_key": [0]}, **NAMED)
upsert("dense", lambda n: stored(vector={f"d{n}": vector(n)}) | {"shard_key": [0]}, sizes=DIMENSIONS, collection="wide")
upsert("columns", lambda n: columns(n, [vector() for _ in range(n)]), **REST_ONLY)
upsert("named_columns", lambda n: columns(n, named(n, [[1, 2]] * n)) | {"shard_key": [0]}, sizes=(1, 3, 30), collection="wide", **REST_ONLY)

# Changes of collections

ALIAS = [{"create_alias": {"collection_name": "wide", "alias_name": "a"}}, {"delete_alias": {"alias_name": "a"}}]
DOT, TEXT = {"size": 2, "distance": "Dot"}, {"type": "text", "tokenizer": "word"}
add("update_aliases", "actions", lambda n: {"actions": ALIAS * n}, collection="wide")
add("create_field_index", "stopwords", lambda n: {"field_name": "a", "field_schema": TEXT | {"stopwords": stopwords(n)}}, collection="wide")
add("update_collection", "maps", lambda n: settings(n, {"on_disk": False}), **NAMED)
add("create_collection", "maps", lambda n: settings(n, DOT), sizes=FEW, collection="new")
add("create_collection", "shard_number", lambda n: {"shard_number": n}, sizes=(1, 3, 30), collection="new", is_effort=True)
