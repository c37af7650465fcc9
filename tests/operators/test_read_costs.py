"""The number of vectors that a search reads from the disk follows its result."""

import itertools
import re
import time

import httpx
import numpy as np
import pytest
from deployment import WAIT_S, eventually, start, stop
from graphs import Collection, vectors
from rest_calls import call
from test_rescoring import fill, search, write

COUNT = 12_000
ROWS = vectors(COUNT, 1)
#: Small vectors in memory, and multivectors that are read from the disk to rerank the hits.
MULTI = {"size": ROWS.shape[1], "distance": "Euclid", "on_disk": True, "multivector_config": {"comparator": "max_sim"}}
RERANKED = {"vectors": {"small": {"size": 1, "distance": "Euclid"}, "large": MULTI}, "hnsw_config": {"m": 0}}


def create(site, rows, distance="Euclid", graph=(8, 32), **more):
    start(node := site.node())
    index = {"m": graph[0], "ef_construct": graph[1], "full_scan_threshold": 10}
    config = {"size": rows.shape[1], "distance": distance, "on_disk": True} | more
    call(node, "PUT", "/collections/c", {"vectors": config, "hnsw_config": index})
    fill(node, "c", rows, payload=lambda n: {"group": n % 5, "pair": n // 2, "place": {"lon": n % 2, "lat": 0}})
    return node


def all_reads(node):
    return sum(map(float, re.findall(r"(?m)^quiver_vector_reads_total\S* (.*)$", node.page("/metrics"))))


def with_reads(node, request):
    """Returns the result of the request and its reads. A shard may also measure its recall, so the least of three attempts counts."""
    counts = []
    for _ in range(3):
        eventually(lambda: all_reads(node) == (time.sleep(0.1) or all_reads(node)))
        before, result = all_reads(node), request()
        counts.append(all_reads(node) - before)
    return result, min(counts)


@pytest.mark.parametrize("distance", ["Dot", "Euclid"])
def test_ties_take_at_most_one_pass(site, distance):
    """Under Dot, all points tie for a query of zeros. Under Euclid, half of them equal it."""
    rows = ROWS.copy()
    rows[::2] *= distance == "Dot"
    node = create(site, rows, distance)
    hits, reads = with_reads(node, lambda: search(node, "c", 0 * rows[0]))
    assert [hit["id"] for hit in hits] == list(range(COUNT - 1, COUNT - 11, -1) if distance == "Dot" else range(0, 20, 2))
    assert 0 < reads <= COUNT + 20


def assert_few_reads_with_threshold(node, limit=10_000, dimensions=ROWS.shape[1], factor=1.5, query=None, **options):
    """Returns the twenty hits that pass the threshold. The search must cost about as much as one for a hundred."""
    request = {"query": query or vectors(1, 2, dimensions)[0].tolist()} | options

    def run(**more):
        return call(node, "POST", "/collections/c/points/query", request | more)["points"]

    best, usual = with_reads(node, lambda: run(limit=100))
    threshold = (best[19]["score"] + best[20]["score"]) / 2
    hits, reads = with_reads(node, lambda: run(limit=limit, score_threshold=threshold))
    assert hits == best[:20] and 0 < reads <= factor * usual, (limit, request)
    return hits


@pytest.mark.parametrize("distance", ["Euclid", "Dot"])
def test_a_search_with_a_large_limit_reads_only_what_may_pass_its_score_threshold(site, distance):
    node = create(site, ROWS, distance)
    assert_few_reads_with_threshold(node)
    assert_few_reads_with_threshold(node, params={"quantization": {"oversampling": 2}})
    # These filters are tested on the nearest points only. The first has no index, and the second would take long to list its matches.
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "place", "field_schema": "geo"})
    near = {"key": "place", "geo_radius": {"center": {"lon": 0, "lat": 0}, "radius": 1_000}}
    for condition in [{"key": "group", "range": {"lt": 4}}, near]:
        assert_few_reads_with_threshold(node, limit=300, filter={"must": condition})


@pytest.mark.parametrize("has_outlier", [False, True])
def test_a_score_threshold_saves_reads_if_the_lengths_of_vectors_vary(site, has_outlier):
    rng = np.random.default_rng(2)
    rows = rng.standard_normal((COUNT, 64)) * rng.lognormal(0, 0.9 * (not has_outlier), (COUNT, 1))
    rows[7] *= 100 if has_outlier else 1
    node = create(site, rows, "Dot")
    for query in rng.standard_normal((20, 64)):
        best = np.argsort(-rows @ query)[:21]
        body = {"query": query.tolist(), "limit": 10_000, "score_threshold": np.mean(rows[best[19:]] @ query)}
        response = httpx.post(f"{node.url}/collections/c/points/query?explain=true", json=body, timeout=WAIT_S)
        assert [hit["id"] for hit in response.json()["result"]["points"]] == best[:20].tolist()
        assert 0 < sum(map(int, re.findall(r'"rescored":(\d+)', response.text))) < 400


def test_a_score_threshold_saves_reads_in_queries_by_examples(site):
    node, (first, second) = create(site, ROWS, "Cosine"), vectors(2, 2).tolist()
    queries = [{"recommend": {"positive": [first, second], "strategy": strategy}} for strategy in ("best_score", "sum_scores")]
    queries.append({"discover": {"target": first, "context": [{"positive": first, "negative": second}]}})
    for query, limit in itertools.product(queries, [1_000, 10_000]):
        assert_few_reads_with_threshold(node, limit, query=query)


@pytest.mark.parametrize("m", [0, 8])
def test_a_score_threshold_saves_reads_of_multivectors(site, m):
    start(node := site.node())
    call(node, "PUT", "/collections/c", {"vectors": MULTI, "hnsw_config": {"m": m, "full_scan_threshold": 10}})
    write(node, "c", range(COUNT // 2), ROWS.reshape(-1, 2, MULTI["size"]))
    Collection(node).wait_for_index()
    assert_few_reads_with_threshold(node, query=vectors(2, 2).tolist(), factor=2)


def test_a_score_threshold_saves_reads_with_binary_codes(site):
    node = create(site, vectors(COUNT, 1, 256), quantization_config={"binary": {}})
    assert_few_reads_with_threshold(node, dimensions=256, factor=5)


def test_a_score_threshold_saves_reads_in_an_exact_search(site):
    """An exact search of fewer bytes would compare all vectors."""
    node = create(site, rows := vectors(COUNT, 1, 384))
    hits = assert_few_reads_with_threshold(node, dimensions=384, params={"exact": True})
    assert [hit["id"] for hit in hits] == np.argsort(np.square(rows - vectors(1, 2, 384)).sum(1))[:20].tolist()


def test_a_score_threshold_saves_reads_in_scans_too(site):
    """First, most vectors are not indexed. Then the shard is below the default `full_scan_threshold`."""
    node = create(site, ROWS[:2_000])
    call(node, "PATCH", "/collections/c", {"optimizers_config": {"indexing_threshold": 0}})
    write(node, "c", range(2_000, COUNT), ROWS[2_000:])
    assert_few_reads_with_threshold(node)
    call(node, "PATCH", "/collections/c", {"hnsw_config": {"full_scan_threshold": 10_000}})
    assert_few_reads_with_threshold(node)


@pytest.mark.parametrize("quantization", [None, {"binary": {}}], ids=str)
def test_a_score_threshold_loses_no_hit_of_the_same_search_without_it(site, quantization):
    """Random vectors are hard to search, so many of the best hits are found late."""
    *rows, query = np.rint(np.random.default_rng(0).standard_normal((COUNT + 1, 128)) * 50).astype(int)
    node = create(site, np.array(rows), quantization_config=quantization)
    best = sorted(search(node, "c", query, limit=2_000), key=lambda hit: hit["score"])
    hits = search(node, "c", query, limit=2_000, score_threshold=(best[29]["score"] + best[30]["score"]) / 2)
    assert hits == best[:30]


def test_prefetches_are_widened_only_for_groups_that_are_not_full(site):
    node, (first, second) = create(site, ROWS), vectors(2, 2)
    request = {"prefetch": {"query": first.tolist(), "limit": 100}}

    def sizes(size):
        body = request | {"query": second.tolist(), "group_by": "group", "limit": 5, "group_size": size}
        return [len(group["hits"]) for group in call(node, "POST", "/collections/c/points/query/groups", body)["groups"]]

    usual = with_reads(node, lambda: search(node, "c", second, **request))[1]
    found, reads = with_reads(node, lambda: sizes(3))
    assert found == [3] * 5 and 0 < reads <= 2 * usual
    assert sizes(500) == [500] * 5


def test_groups_that_cannot_be_filled_cost_few_reads(site):
    node, (first, second) = create(site, ROWS), vectors(2, 2)
    request = {"prefetch": {"query": first.tolist(), "limit": 100}}
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "pair", "field_schema": "integer"})
    body = request | {"query": second.tolist(), "group_by": "pair", "limit": 5, "group_size": 3}
    usual = with_reads(node, lambda: search(node, "c", second, **request))[1]
    found, reads = with_reads(node, lambda: call(node, "POST", "/collections/c/points/query/groups", body)["groups"])
    assert [len(group["hits"]) for group in found] == [2] * 5 and 0 < reads <= 2 * usual


def test_a_plain_search_for_more_groups_than_there_are_stops_growing_when_it_finds_no_new_ones(site):
    node, (query,) = create(site, ROWS), vectors(1, 2)

    def sizes(limit):
        body = {"query": query.tolist(), "group_by": "group", "limit": limit}
        return [len(group["hits"]) for group in call(node, "POST", "/collections/c/points/query/groups", body)["groups"]]

    usual = with_reads(node, lambda: sizes(5))[1]
    found, reads = with_reads(node, lambda: sizes(10))
    assert found == [3] * 5 and 0 < reads <= 6 * usual


def test_a_reranked_branch_of_a_fusion_scores_few_more_points_for_short_groups(site):
    """Each point's partner is far from it."""
    start(node := site.node())
    call(node, "PUT", "/collections/c", RERANKED)
    points = [{"id": n, "vector": {"small": [n], "large": [row]}, "payload": {"pair": n % 6_000}} for n, row in enumerate(ROWS.tolist())]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    reranked = {"prefetch": {"query": [0], "using": "small", "limit": 100}, "query": [ROWS[7].tolist()], "using": "large"}
    body = {"prefetch": [reranked, {"query": [7], "using": "small"}], "query": {"fusion": "rrf"}, "group_by": "pair", "limit": 5}
    found, reads = with_reads(node, lambda: call(node, "POST", "/collections/c/points/query/groups", body)["groups"])
    assert found[0]["id"] == 7 and found[0]["hits"][0]["score"] == 1
    assert [[hit["id"] for hit in group["hits"]] for group in found] == [[group["id"], group["id"] + 6_000] for group in found]
    assert len(found) == 5 and 0 < reads <= 400

    thresholds = [reranked | {"score_threshold": 0.001}, {"query": [7], "using": "small", "score_threshold": 1.5}]
    for change in [{"score_threshold": 0.9}, {"prefetch": thresholds}]:
        request = body | change
        found, reads = with_reads(node, lambda body=request: call(node, "POST", "/collections/c/points/query/groups", body)["groups"])
        assert found[0]["id"] == 7 and len(found) < 5 and 0 < reads <= 350, change


def test_a_prefetch_is_widened_although_the_search_below_it_has_found_all_points(site):
    start(node := site.node())
    call(node, "PUT", "/collections/c", {"vectors": {"size": 1, "distance": "Euclid"}})
    points = [{"id": n, "vector": [n], "payload": {"document": n % 200}} for n in range(600)]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    every_point = {"query": [0], "limit": 1_000}
    for middle in [{"prefetch": every_point, "query": [0]}, {"prefetch": [every_point] * 2, "query": {"fusion": "rrf"}}]:
        body = {"prefetch": middle | {"limit": 100}, "query": [0], "group_by": "document"}
        assert [len(group["hits"]) for group in call(node, "POST", "/collections/c/points/query/groups", body)["groups"]] == [3] * 10


@pytest.mark.parametrize("fusion", ["rrf", "dbsf"])
def test_groups_of_a_fusion_of_reranked_branches_are_filled(site, fusion):
    start(node := site.node())
    vector, rng = {"size": 8, "distance": "Dot"}, np.random.default_rng(0)
    call(node, "PUT", "/collections/c", {"vectors": dict.fromkeys("ab", vector), "hnsw_config": {"m": 0}})
    rows = rng.standard_normal((6_000, 2, 8)).tolist()
    points = [{"id": n, "vector": {"a": a, "b": b}, "payload": {"document": n // 3}} for n, (a, b) in enumerate(rows)]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    for queries in rng.standard_normal((8, 2, 8)).tolist():
        searches = [{"query": query, "using": name} for query, name in zip(queries, "ab", strict=True)]
        prefetch = [one | {"prefetch": one} for one in searches]
        body = {"prefetch": prefetch, "query": {"fusion": fusion}, "group_by": "document"}
        assert [len(group["hits"]) for group in call(node, "POST", "/collections/c/points/query/groups", body)["groups"]] == [3] * 10


@pytest.mark.parametrize("has_index", [False, True])
def test_a_search_for_more_groups_than_there_are_does_not_rescore_the_full_ones(site, has_index):
    start(node := site.node())
    call(node, "PUT", "/collections/c", RERANKED)
    if has_index:
        call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "kind", "field_schema": "integer"})
    kinds = [9 if n == 5_000 else n % 4 for n in range(COUNT)]
    points = [{"id": n, "vector": {"small": [n], "large": [row]}, "payload": {"kind": kinds[n]}} for n, row in enumerate(ROWS.tolist())]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    body = {"prefetch": {"query": [0], "using": "small"}, "query": [ROWS[5_000].tolist()], "using": "large", "group_by": "kind"}
    found, reads = with_reads(node, lambda: call(node, "POST", "/collections/c/points/query/groups", body)["groups"])
    assert [len(group["hits"]) for group in found] == [1, 3, 3, 3, 3] and found[0]["id"] == 9 and 0 < reads <= 200


@pytest.mark.parametrize("has_formula", [False, True])
def test_groups_without_an_index_are_filled_from_the_prefetches_alone(site, has_formula):
    """Each point's partner is far from it."""
    start(node := site.node())
    call(node, "PUT", "/collections/c", RERANKED)
    points = [{"id": n, "vector": {"small": [n], "large": [row]}, "payload": {"pair": n % 6_000}} for n, row in enumerate(ROWS.tolist())]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    request = {"prefetch": {"query": [0], "using": "small", "limit": 100}, "query": [ROWS[0].tolist()], "using": "large"}
    if has_formula:
        request = {"prefetch": request, "query": {"formula": "$score"}}
    body = request | {"group_by": "pair", "limit": 5, "group_size": 3}
    plan = httpx.post(f"{node.url}/collections/c/points/query/groups?explain=true", json=body, timeout=WAIT_S).text
    assert '"plan"' in plan and sum(map(int, re.findall(r'"payloads":(\d+)', plan))) < COUNT
    found, reads = with_reads(node, lambda: call(node, "POST", "/collections/c/points/query/groups", body)["groups"])
    assert [sorted(hit["id"] for hit in group["hits"]) for group in found] == [[group["id"], group["id"] + 6_000] for group in found]
    assert len(found) == 5 and 0 < reads <= 200


@pytest.mark.parametrize(("threshold", "sizes", "reads_max"), [(3.5, [3, 1], 350), (150.5, [3, 3, 3, 1], 1_200)])
def test_rounds_go_on_only_while_their_hits_pass_the_threshold(site, threshold, sizes, reads_max):
    start(node := site.node())
    call(node, "PUT", "/collections/c", RERANKED)
    kinds = [150 if n == 150 else min(n // 3, 2) for n in range(COUNT)]
    padding = [0] * (MULTI["size"] - 1)
    points = [{"id": n, "vector": {"small": [n], "large": [[n, *padding]]}, "payload": {"kind": kinds[n]}} for n in range(COUNT)]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    reranked = {"prefetch": {"query": [0], "using": "small"}, "query": [[0, *padding]], "using": "large", "score_threshold": threshold}
    for request in [reranked, {"prefetch": reranked, "query": {"formula": {"neg": "$score"}}}]:
        body = request | {"group_by": "kind"}
        found, reads = with_reads(node, lambda body=body: call(node, "POST", "/collections/c/points/query/groups", body)["groups"])
        assert [len(group["hits"]) for group in found] == sizes and 0 < reads <= reads_max, body


def test_later_rounds_rescore_only_usable_points_at_any_depth(site):
    start(node := site.node())
    call(node, "PUT", "/collections/c", RERANKED)
    payloads = [{"kind": n % 4, "rare": 1 if n // 2 == 2_500 else None} for n in range(COUNT)]
    points = [{"id": n, "vector": {"small": [n], "large": [row]}, "payload": payloads[n]} for n, row in enumerate(ROWS.tolist())]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    reranked = {"prefetch": {"query": [0], "using": "small"}, "query": [ROWS[7].tolist()], "using": "large"}
    nested = {"prefetch": reranked, "query": {"formula": "$score"}}
    for request, (key, sizes) in itertools.product([reranked, nested], {"kind": [3] * 4, "rare": [2]}.items()):
        body = request | {"group_by": key, "limit": 5}
        found, reads = with_reads(node, lambda body=body: call(node, "POST", "/collections/c/points/query/groups", body)["groups"])
        assert [len(group["hits"]) for group in found] == sizes and 0 < reads <= 200


@pytest.mark.parametrize("has_index", [False, True])
def test_later_rounds_rescore_few_of_the_many_points_that_could_fill_the_groups(site, has_index):
    """The first 3,000 points are near the query. Some of the others lack the vector that scores them."""
    start(node := site.node())
    call(node, "PUT", "/collections/c", RERANKED)
    keys = {
        "short": lambda n: 4 if n == 50 or n >= 3_000 else n % 4,
        "new": lambda n: n % 2 if n < 3_000 else 2 + n % 3,
        "many": lambda n: n % 2 if n < 3_000 else n // 3,
        "unscored": lambda n: 4 if n >= 5_000 else n % 4,
    }
    for key in list(keys) * has_index:
        call(node, "PUT", "/collections/c/index?wait=true", {"field_name": key, "field_schema": "integer"})
    vector = [{"small": [n]} | ({} if 5_000 <= n < 5_990 else {"large": [ROWS[n].tolist()]}) for n in range(6_000)]
    points = [{"id": n, "vector": vector[n], "payload": {key: group(n) for key, group in keys.items()}} for n in range(6_000)]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    reranked = {"prefetch": {"query": [0], "using": "small"}, "query": [ROWS[7].tolist()], "using": "large"}
    formula_above = {"prefetch": reranked, "query": {"formula": "$score"}}
    formula_below = reranked | {"prefetch": {"prefetch": reranked["prefetch"], "query": {"formula": {"neg": "$score"}}}}
    for key, request in itertools.product(keys, [reranked, formula_above, formula_below]):
        body = request | {"group_by": key, "limit": 5}
        found, reads = with_reads(node, lambda body=body: call(node, "POST", "/collections/c/points/query/groups", body)["groups"])
        assert [len(group["hits"]) for group in found] == [3] * 5 and 0 < reads <= 400, body


def create_documents(site, config, vector, key, point_count=COUNT):
    """The payload fields `indexed` and `plain` have the same values."""
    start(node := site.node())
    call(node, "PUT", "/collections/c", config)
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "indexed", "field_schema": "integer"})
    points = [{"id": n, "vector": vector(n), "payload": dict.fromkeys(["indexed", "plain"], key(n))} for n in range(point_count)]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    return node


def grouped(node, request, **more):
    return call(node, "POST", "/collections/c/points/query/groups", request | more)["groups"]


def ids_of(groups):
    return [[hit["id"] for hit in group["hits"]] for group in groups]


def test_a_formula_of_a_later_round_gets_the_scores_of_all_prefetches(site):
    """The first 100 hits of both prefetches are of one group. The second prefetch has the other points in reverse order."""
    config = {"vectors": {name: {"size": 1, "distance": "Dot"} for name in "ab"}, "hnsw_config": {"m": 0}}
    rows = [(30_000 - n, 30_000 - n if n < 100 else 2 * n) for n in range(900)]
    node = create_documents(site, config, lambda n: {"a": [rows[n][0]], "b": [rows[n][1]]}, lambda n: int(n >= 100), len(rows))
    request = {"prefetch": [{"query": [1], "using": name} for name in "ab"], "query": {"formula": {"sum": ["$score[0]", "$score[1]"]}}}
    for key in ("indexed", "plain"):
        hits = [hit for group in grouped(node, request, group_by=key, limit=2) for hit in group["hits"]]
        assert [(hit["id"], hit["score"]) for hit in hits] == [(n, sum(rows[n])) for n in (0, 1, 2, 899, 898, 897)]


@pytest.mark.parametrize(
    "key", [lambda n: 2**63 + n // 200, lambda n: 1.5 if 100 <= n < 300 else n // 100], ids=["huge IDs", "points without a group"]
)
def test_points_that_no_filter_can_leave_out_hide_no_group(site, key):
    node = create_documents(site, {"vectors": {"size": 1, "distance": "Euclid"}, "hnsw_config": {"m": 0}}, lambda n: [n], key, 1_000)
    for field in ("indexed", "plain"):
        groups = grouped(node, {"prefetch": {"query": [0]}, "query": [0]}, group_by=field, limit=3)
        assert [len(group["hits"]) for group in groups] == [3] * 3


def test_long_documents_cost_a_few_reads_each(site):
    """The hundred chunks of each document are next to each other in the ranking."""
    node = create_documents(site, RERANKED, lambda n: {"small": [n], "large": [ROWS[n].tolist()]}, lambda n: n // 100)
    request = {"prefetch": {"query": [0], "using": "small"}, "query": [ROWS[7].tolist()], "using": "large", "limit": 100, "group_size": 1}
    for key in ("indexed", "plain"):
        groups, reads = with_reads(node, lambda key=key: grouped(node, request, group_by=key))
        assert len(groups) == 100 and 0 < reads <= 700


def test_a_prefetch_of_multivectors_does_not_look_far_ahead_for_short_groups(site):
    node = create_documents(site, RERANKED, lambda n: {"large": [ROWS[n].tolist()]}, lambda n: n // 2, 4_000)
    request = {"prefetch": {"query": [ROWS[7].tolist()], "using": "large"}, "query": {"fusion": "rrf"}, "group_by": "plain"}
    groups, reads = with_reads(node, lambda: grouped(node, request))
    assert [len(group["hits"]) for group in groups] == [2] * 10 and 0 < reads <= 300


def test_later_rounds_follow_the_earlier_ones_in_a_fusion_and_obey_its_threshold(site):
    """The point with the ID n has the rank n in both prefetches, and so the score 2 / (n + 2)."""
    config = {"vectors": {"size": 1, "distance": "Euclid"}, "hnsw_config": {"m": 0}}
    node = create_documents(site, config, lambda n: [n], lambda n: n % 2_000, 6_000)
    fused = {"prefetch": [{"query": [0]}] * 2, "query": {"fusion": "rrf"}}
    filled = [[n, n + 2_000, n + 4_000] for n in range(3)]
    for key in ("indexed", "plain"):
        groups = grouped(node, fused, group_by=key, limit=3)
        assert ids_of(groups) == filled
        assert all(0 < later["score"] < 2 / 101 for group in groups for later in group["hits"][1:])
        for threshold, expected in [(0.03, [[0], [1], [2]]), (1e-6, filled)]:
            cut = fused | {"score_threshold": threshold}
            for request in (cut, {"prefetch": cut, "query": [0]}):
                assert ids_of(grouped(node, request, group_by=key, limit=3)) == expected, request


def test_a_threshold_that_all_points_pass_removes_no_group(site):
    """The first points of the last group lack the vector that scores them."""
    config = {"vectors": dict.fromkeys("ab", {"size": 1, "distance": "Euclid"}), "hnsw_config": {"m": 0}}
    rows = [{"a": [n]} | ({} if 5_000 <= n < 5_200 else {"b": [n]}) for n in range(6_000)]
    node = create_documents(site, config, rows.__getitem__, lambda n: 4 if n >= 5_000 else n % 4, len(rows))
    request = {"prefetch": {"query": [0], "using": "a"}, "query": [0], "using": "b", "limit": 5, "score_threshold": 1e9}
    for key in ("indexed", "plain"):
        assert ids_of(grouped(node, request, group_by=key))[4] == [5_200, 5_201, 5_202]


def test_short_documents_cost_about_as_many_reads_as_the_query_without_groups(site):
    """Documents have one to eight chunks, so some groups cannot be filled."""
    sizes = np.random.default_rng(0).integers(1, 9, COUNT)
    documents, other_rows = np.repeat(range(COUNT), sizes).tolist(), vectors(COUNT, 3)
    on_disk = {"size": ROWS.shape[1], "distance": "Euclid", "on_disk": True}
    config = {"vectors": {"a": on_disk, "b": on_disk}, "hnsw_config": {"m": 8, "ef_construct": 32, "full_scan_threshold": 10}}
    node = create_documents(site, config, lambda n: {"a": ROWS[n].tolist(), "b": other_rows[n].tolist()}, documents.__getitem__)
    Collection(node).wait_for_index()
    a, b = ({"query": query, "using": name, "limit": 100} for query, name in zip(vectors(2, 2).tolist(), "ab", strict=True))
    reranked = b | {"prefetch": a}
    scores = [hit["score"] for hit in call(node, "POST", "/collections/c/points/query", reranked)["points"]]
    diverse = reranked | {"query": {"nearest": b["query"], "mmr": {"candidates_limit": 20}}}
    requests = [reranked, diverse, diverse | {"score_threshold": (scores[7] + scores[8]) / 2}]
    requests += [{"prefetch": [first, b], "query": {"fusion": fusion}} for first in (a, reranked) for fusion in ("rrf", "dbsf")]
    for request in (one | {"limit": 10} for one in requests):
        usual = with_reads(node, lambda body=request: call(node, "POST", "/collections/c/points/query", body))[1]
        for key in ("plain", "indexed"):
            groups, reads = with_reads(node, lambda body=request, key=key: grouped(node, body, group_by=key))
            assert 0 < reads <= 7 * usual, (key, request)
        if "mmr" not in request["query"]:
            assert [len(group["hits"]) for group in groups] == [min(3, sizes[group["id"]]) for group in groups] and len(groups) == 10


def test_groups_are_filled_although_their_scores_fall_or_few_points_can_be_ordered(site):
    """A formula of distances falls for each further prefetch that finds a point. Only ten points get a `rank`."""
    config = {"vectors": {name: {"size": ROWS.shape[1], "distance": "Euclid"} for name in "ab"}, "hnsw_config": {"m": 0}}
    node = create_documents(site, config, lambda n: {"a": ROWS[n].tolist(), "b": ROWS[-n].tolist()}, lambda n: n // 5, 2_000)
    prefetch = [{"query": query, "using": name} for query, name in zip(vectors(2, 2).tolist(), "ab", strict=True)]
    request = {"prefetch": prefetch, "query": {"formula": {"neg": {"sum": ["$score[0]", "$score[1]"]}}}}
    for key in ("indexed", "plain"):
        assert [len(group["hits"]) for group in grouped(node, request, group_by=key)] == [3] * 10

    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "rank", "field_schema": "integer"})
    call(node, "POST", "/collections/c/points/payload?wait=true", {"payload": {"rank": 1}, "points": list(range(4, 2_000, 200))})
    assert len(grouped(node, {"prefetch": prefetch[0], "query": {"order_by": "rank"}}, group_by="indexed")) == 10


def test_points_that_fail_the_threshold_of_one_prefetch_do_not_hide_those_of_another(site):
    config = {"vectors": {name: {"size": 1, "distance": "Euclid"} for name in "ab"}, "hnsw_config": {"m": 0}}
    members = {0, 200, 201, 202, 2_500, 2_501}
    rows = [{"a": [n]} | ({} if 200 <= n <= 202 else {"b": [n]}) for n in range(3_000)]
    node = create_documents(site, config, rows.__getitem__, lambda n: n * (n not in members), len(rows))
    prefetch = [{"query": [0], "using": "a", "score_threshold": 150}, {"query": [0], "using": "b"}]
    request = {"prefetch": prefetch, "query": {"fusion": "rrf"}, "limit": 1}
    assert ids_of(grouped(node, request, group_by="plain")) == [[0, 2_500, 2_501]]


def test_a_prefetch_of_multivectors_reads_about_its_limit_for_each_long_document(site):
    padding = [0] * (MULTI["size"] - 1)
    node = create_documents(site, RERANKED, lambda n: {"large": [[n, *padding]]}, lambda n: n // 600, 6_000)
    request = {"prefetch": {"query": [[0, *padding]], "using": "large"}, "query": {"fusion": "rrf"}, "group_by": "indexed", "limit": 5}
    groups, reads = with_reads(node, lambda: grouped(node, request))
    assert ids_of(groups) == [[n, n + 1, n + 2] for n in range(0, 3_000, 600)] and 0 < reads <= 2_000


def test_later_rounds_do_not_go_beyond_the_candidates_of_mmr(site):
    config = {"vectors": {"size": 1, "distance": "Euclid"}, "hnsw_config": {"m": 0}}
    node = create_documents(site, config, lambda n: [n], lambda n: n // 2 if n else None, 500)
    diverse = {"query": {"nearest": [0], "mmr": {"candidates_limit": 3}}}
    last = {"query": [0], "filter": {"must": {"key": "indexed", "range": {"gte": 100}}}}
    groups = grouped(node, {"prefetch": [diverse, last], "query": [0]}, group_by="indexed", limit=3)
    assert ids_of(groups) == [[1], [2], [200, 201]]


@pytest.mark.parametrize("is_reranked", [False, True])
def test_later_rounds_use_all_candidates_of_mmr_and_no_others(site, is_reranked):
    config = {"vectors": {"size": 1, "distance": "Euclid"}, "hnsw_config": {"m": 0}}
    node = create_documents(site, config, lambda n: [n], lambda n: n // 148, 500)
    diverse = {"query": {"nearest": [0], "mmr": {"candidates_limit": 150, "diversity": 0}}}
    diverse |= {"prefetch": {"query": [0]}} if is_reranked else {}
    groups = grouped(node, {"prefetch": diverse, "query": [0]}, group_by="indexed", limit=3)
    assert ids_of(groups) == [[0, 1, 2], [148, 149]]


def test_the_hits_that_groups_search_for_do_not_follow_the_length_of_documents(site):
    config = {"vectors": {"size": 1, "distance": "Euclid"}, "hnsw_config": {"m": 0}}
    node = create_documents(site, config, lambda n: [n], lambda n: n // 500, 6_000)
    body = {"query": [0], "group_by": "indexed"}
    response = httpx.post(f"{node.url}/collections/c/points/query/groups?explain=true", json=body, timeout=WAIT_S)
    assert ids_of(response.json()["result"]["groups"]) == [[n, n + 1, n + 2] for n in range(0, 5_000, 500)]
    assert sum(map(int, re.findall(r'"limit":(\d+)', response.text))) < 1_000


@pytest.mark.parametrize(("is_exact", "searches_max"), [(False, 20), (True, 6)])
def test_many_long_documents_do_not_take_one_search_each(site, is_exact, searches_max):
    config = {"vectors": {"size": 1, "distance": "Euclid"}, "hnsw_config": {"m": 0}}
    node = create_documents(site, config, lambda n: [n], lambda n: n // 100, 6_000)
    body = {"query": [0], "group_by": "indexed", "limit": 50, "params": {"exact": is_exact}}
    response = httpx.post(f"{node.url}/collections/c/points/query/groups?explain=true", json=body, timeout=WAIT_S)
    assert ids_of(response.json()["result"]["groups"]) == [[n, n + 1, n + 2] for n in range(0, 5_000, 100)]
    assert 0 < response.text.count('"limit":') <= searches_max


def test_short_groups_with_very_large_ids_are_filled_by_one_search(site):
    config = {"vectors": {"size": 1, "distance": "Euclid"}, "hnsw_config": {"m": 0}}
    node = create_documents(site, config, lambda n: [n], lambda n: 2**63 + n % 1_500, 3_000)
    body = {"query": [0], "group_by": "indexed"}
    response = httpx.post(f"{node.url}/collections/c/points/query/groups?explain=true", json=body, timeout=WAIT_S)
    assert ids_of(response.json()["result"]["groups"]) == [[n, n + 1_500] for n in range(10)]
    assert re.findall(r'"limit":(\d+)', response.text) == ["64", "64"]


def test_groups_are_ordered_although_the_first_search_misses_the_best_one(site):
    rng = np.random.default_rng(0)
    rows = np.repeat(rng.standard_normal((12, 32)), 400, axis=0) + 0.15 * rng.standard_normal((4_800, 32))
    config = {"vectors": {"size": 32, "distance": "Dot"}, "hnsw_config": {"m": 4, "ef_construct": 8, "full_scan_threshold": 10}}
    node = create_documents(site, config, lambda n: rows[n].tolist(), lambda n: n // 400, len(rows))
    eventually(lambda: call(node, "GET", "/collections/c")["indexed_vectors_count"] == len(rows))
    for query in rng.standard_normal((40, 32)).tolist():
        scores = [group["hits"][0]["score"] for group in grouped(node, {"query": query}, group_by="indexed")]
        assert len(scores) == 10 and scores == sorted(scores, reverse=True)


def test_a_grouped_sample_does_not_read_all_points(site):
    config = {"vectors": {"size": 1, "distance": "Dot"}, "hnsw_config": {"m": 0}}
    node = create_documents(site, config, lambda n: [n], lambda n: n // 2, 2_000)
    body = {"query": {"sample": "random"}, "group_by": "indexed"}
    response = httpx.post(f"{node.url}/collections/c/points/query/groups?explain=true", json=body, timeout=WAIT_S)
    assert [len(group["hits"]) for group in response.json()["result"]["groups"]] == [2] * 10
    assert max(map(int, re.findall(r'"limit":(\d+)', response.text))) < 1_000


def test_later_rounds_keep_the_hits_that_wider_prefetches_do_not_return(site):
    start(node := site.node())
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Euclid"}, "hnsw_config": {"m": 0}})
    rows = np.random.default_rng(0).standard_normal((30_000, 2)).tolist()
    points = [{"id": n, "vector": row, "payload": {"kind": n % 4, "rank": n % 7}} for n, row in enumerate(rows)]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    sample = {"query": {"sample": "random"}, "limit": 1_000}
    fused = {"prefetch": [{"query": [0, 0]}, {"query": [0.3, 0]}], "query": {"fusion": "dbsf"}, "score_threshold": 0.7}
    for prefetch, query in itertools.product([sample, fused], [[1, 1], {"formula": "rank"}]):
        body = {"prefetch": prefetch, "query": query, "group_by": "kind", "limit": 5}
        assert [len(group["hits"]) for group in call(node, "POST", "/collections/c/points/query/groups", body)["groups"]] == [3] * 4


@pytest.mark.parametrize("has_index", [False, True])
def test_later_rounds_add_missing_groups_but_no_others(site, has_index):
    start(node := site.node())
    vector = {"size": 1, "distance": "Euclid"}
    call(node, "PUT", "/collections/c", {"vectors": {"a": vector, "b": vector}, "hnsw_config": {"m": 0}})
    for key in ["document", "tags"] * has_index:
        call(node, "PUT", "/collections/c/index?wait=true", {"field_name": key, "field_schema": "keyword"})
    tags = {0: ["x"], 1: ["x"], 2: ["x"], 3: ["short"], 2_000: ["short", "y"]}
    payloads = [{"document": f"long {n % 4}" if n < 100 else str(n), "tags": tags.get(n, ["y"])} for n in range(3_000)]
    distances = {2_000: 0} | {n: n / 1_000 for n in range(100, 110)}
    points = [{"id": n, "vector": {"a": [n], "b": [distances.get(n, 1 + n)]}, "payload": payloads[n]} for n in range(3_000)]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})

    def groups(key, limit):
        body = {"prefetch": {"query": [0], "using": "a"}, "query": [0], "using": "b", "group_by": key, "limit": limit}
        found = call(node, "POST", "/collections/c/points/query/groups", body)["groups"]
        return [[hit["id"] for hit in group["hits"]] for group in found]

    assert groups("document", 10) == [[n] for n in range(100, 110)]
    assert groups("tags", 2) == [[2_000, 3], [0, 1, 2]]


@pytest.mark.parametrize("query", [{"rrf": {"k": 60}}, {"fusion": "dbsf"}, {"formula": {"sum": ["$score[0]", "$score[1]"]}}], ids=str)
def test_an_index_does_not_change_the_order_of_groups_of_which_some_are_short(site, query):
    start(node := site.node())
    vector, rng = {"size": 8, "distance": "Dot"}, np.random.default_rng(0)
    call(node, "PUT", "/collections/c", {"vectors": {"a": vector, "b": vector}, "hnsw_config": {"m": 0}})
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "indexed", "field_schema": "integer"})
    documents = np.repeat(range(1_000), rng.integers(1, 9, 1_000)).tolist()
    rows = rng.random((len(documents), 2, 8)).tolist()
    payloads = [{"indexed": document, "plain": document} for document in documents]
    points = [{"id": n, "vector": {"a": a, "b": b}, "payload": payloads[n]} for n, (a, b) in enumerate(rows)]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    prefetch = [{"query": rng.random(8).tolist(), "using": name, "limit": 100} for name in "ab"]
    bodies = [{"prefetch": prefetch, "query": query, "group_by": key, "limit": 20} for key in ("indexed", "plain")]
    indexed, plain = (call(node, "POST", "/collections/c/points/query/groups", body)["groups"] for body in bodies)
    assert [group["hits"][0] for group in indexed] == [group["hits"][0] for group in plain]
    assert {len(group["hits"]) for group in plain} >= {1, 3}


def test_prefetches_are_widened_although_a_round_adds_no_hits(site):
    """The first prefetch already has 1,000 hits, and they include those of the second. They are all of one group."""
    start(node := site.node())
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Euclid"}})
    points = [{"id": n, "vector": [n, 0], "payload": {"group": n // 1500}} for n in range(7500)]
    call(node, "PUT", "/collections/c/points?wait=true", {"points": points})
    prefetch = [{"query": [0, 0], "limit": 1000}, {"query": [1, 0], "limit": 20}]
    body = {"prefetch": prefetch, "query": {"fusion": "rrf"}, "group_by": "group", "limit": 5, "group_size": 2}
    assert [group["id"] for group in call(node, "POST", "/collections/c/points/query/groups", body)["groups"]] == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("distance", ["Euclid", "Dot"])
def test_a_graph_of_binary_codes_is_built_without_reading_the_neighbors(site, distance):
    """Half of the vectors are one tight topic, which single bits cannot tell apart. A restart forgets the link codes."""
    rng = np.random.default_rng(3)
    rows = rng.standard_normal((6_000, 32)) @ rng.standard_normal((32, 384))
    rows[::2] = rows[0] + 0.3 * rows[::2]
    rows = np.rint(rows / np.linalg.norm(rows, axis=1, keepdims=True) * 10_000).astype(int)
    node = create(site, rows[:3_000], distance, quantization_config={"binary": {}})
    assert all_reads(node) <= 4 * 3_000
    stop(node)
    start(node)
    # The repair begins before any new vector arrives. Those then take the slots of deleted points.
    call(node, "POST", "/collections/c/points/delete?wait=true", {"points": list(range(1_000))})
    eventually(lambda: all_reads(node) >= 1_900)
    eventually(lambda: all_reads(node) == (time.sleep(0.5) or all_reads(node)))
    for first in range(3_000, 6_000, 500):
        batch = {"ids": list(range(first, first + 500)), "vectors": rows[first : first + 500].tolist()}
        call(node, "PUT", "/collections/c/points?wait=true", {"batch": batch})
        eventually(lambda: call(node, "GET", "/collections/c")["update_queue"]["length"] == 0)
    assert all_reads(node) <= 10 * len(rows)
    sample = range(1_000, 6_000, 25)
    assert sum(search(node, "c", rows[n], limit=1)[0]["id"] != n for n in sample) <= 2


def test_binary_codes_are_linked_without_reads_after_their_vectors_have_moved_to_disk(site):
    rng = np.random.default_rng(3)
    rows = np.rint(rng.standard_normal((4_000, 32)) @ rng.standard_normal((32, 384)) * 100).astype(int)
    node = create(site, rows[:3_000], quantization_config={"binary": {}}, on_disk=False)
    call(node, "PATCH", "/collections/c", {"vectors": {"": {"on_disk": True}}})
    call(node, "PUT", "/collections/c/points?wait=true", {"batch": {"ids": list(range(3_000, 4_000)), "vectors": rows[3_000:].tolist()}})
    eventually(lambda: call(node, "GET", "/collections/c")["update_queue"]["length"] == 0)
    assert 0 < all_reads(node) <= 4 * len(rows)


def test_bytes_under_cosine_are_not_held_in_memory(site):
    rows = np.clip(vectors(3_000, 3, dim=256) // 3 + 128, 0, 255)
    node = create(site, rows, "Cosine", datatype="uint8")
    assert eventually(lambda: node.metric('quiver_memory_bytes{part="vectors"}') < rows.size / 4)
    # Twice a vector has the same direction, but must be returned as it is.
    rows[7] //= 2
    for factor in (1, 2):
        call(node, "PUT", "/collections/c/points?wait=true", {"points": [{"id": 7, "vector": (factor * rows[7]).tolist()}]})
        (hit,) = search(node, "c", rows[7], limit=1, with_vector=True)
        assert (hit["id"], hit["score"], hit["vector"]) == (7, pytest.approx(1), (factor * rows[7]).tolist())


@pytest.mark.parametrize(("dimensions", "graph"), [(128, (8, 32)), (384, (16, 100))])
@pytest.mark.parametrize(("cosine", "reads_max"), [(0.92, 100), (0.995, 500)])
def test_near_duplicates_are_searched_again_by_their_vectors_only_if_their_order_was_poor(site, dimensions, graph, cosine, reads_max):
    """Groups of 250 have this cosine among themselves. The last rows are the queries. The larger graph costs more than a scan."""
    rng = np.random.default_rng(0)
    centers, noise = rng.standard_normal((16, dimensions)), rng.standard_normal((4_100, dimensions))
    rows = (centers[np.arange(4_100) % 16] * cosine**0.5 + noise * (1 - cosine) ** 0.5).astype(np.float32)
    rows, queries = rows[:4_000], rows[4_000:]
    node = create(site, rows, graph=graph)
    found, reads = with_reads(node, lambda: [{hit["id"] for hit in search(node, "c", query)} for query in queries])
    best = [set(np.argsort(np.square(rows - query).sum(1))[:10].tolist()) for query in queries]
    assert sum(len(hits & expected) for hits, expected in zip(found, best, strict=True)) >= 950
    assert reads <= reads_max * len(queries)
