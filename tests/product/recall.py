"""Searches the index of the corpus, and compares the results with brute force."""

import collections
import concurrent.futures
import copy
import json
import re

import numpy
from checks import assert_equal, soon
from corpus import MAIN, NAME, payload_of, sample
from model import matches

LIMIT = 10
#: An index that works stays far above these limits, and a broken one far below. `lowest` shows the margins.
RECALL_MIN, FOUND_MIN, INDEXED_MIN, STEADY_MIN = 0.8, 0.9, 0.8, 0.99
#: An IVF index of so few points serves only searches of a few lists. If a filter excludes the query's topic, they miss many hits.
IVF_RECALL_MIN, IVF_FAR_RECALL_MIN = 0.6, 0.3
#: How many searches have used each index, by filter and strategy.
strategies = collections.Counter()
#: The lowest value that each measure has had in a check that passed.
lowest = {}


def structure(corpus):
    return "multivectors" if corpus.is_multi else "IVF" if corpus.is_ivf else "graph"


def usual_ef(corpus):
    """In an IVF index, this is the number of lists. With many more, the server would scan so few points."""
    return 8 if corpus.is_multi or corpus.is_ivf else 64


def widest_ef(corpus):
    """Returns nearly the largest `hnsw_ef` for which the server prefers the index to a scan."""
    return len(corpus.points) // (80 if corpus.is_multi else 560 if corpus.is_ivf else 4 * corpus.settings["m"])


def require_share(corpus, measure, value, least, details):
    name = f"{measure} ({structure(corpus)})"
    settings = f"{len(corpus.points)} points with {corpus.settings}"
    assert value >= least, f"too low: {name}\n  It is {value:.3f}, but should be {least} or more. {details}\n  {settings}"
    lowest[name] = min(value, lowest.get(name, 1))


def send(client, queries, ef, indexed_only=False, filters=None):
    """Returns the hits of each query, and the plans of the shard, which are in no particular order."""
    options = {"using": MAIN, "limit": LIMIT, "params": {"hnsw_ef": ef, "indexed_only": indexed_only}}
    filters = filters or [None] * len(queries)
    searches = [options | {"query": query.tolist(), "filter": one} for query, one in zip(queries, filters, strict=True)]
    answer = json.loads(client.download(f"/collections/{NAME}/points/query/batch?explain=true", "POST", {"searches": searches}))
    plans = [shard for stage in answer["plan"]["stages"] if stage["request"]["what"] == "search" for shard in stage["shards"]]
    assert len(plans) == len(queries), f"a search has no plan\n{answer['plan']}"
    return [one["points"] for one in answer["result"]], plans


def used_index(corpus, plan):
    """A search that ends with a scan, or that finds many vectors unindexed, would hide what the index has lost."""
    # Under Dot, the lists of multivectors may be of little use. A search is then meant to notice that, and to end with a scan.
    step = plan["steps"][0 if corpus.is_multi and corpus.settings["metric"] == "Dot" else -1]
    return step["strategy"] != "scan" and plan["unlinked"] < len(corpus.points) / 20


def require_index(corpus, plans):
    scans = [plan for plan in plans if not used_index(corpus, plan)]
    require_share(corpus, "searches that use the index", 1 - len(scans) / len(plans), INDEXED_MIN, f"One of the others: {scans[:1]}")


def require_index_soon(client, corpus, queries, ef, plans):
    """The status is green while the centroids of multivectors are being replaced, and searches may end as scans until then."""
    if corpus.is_multi:
        soon(lambda: require_index(corpus, send(client, queries, ef, indexed_only=True)[1]))
    else:
        require_index(corpus, plans)


def wait_until_indexed(clients, corpus):
    """Waits until the status is green, and every replica has the right kind of index with all vectors in it."""

    def check(client):
        # This read wakes the shard, and makes the replica catch up.
        assert_equal("number of points", client.rest.count(NAME), len(corpus.points))
        info = client.rest.info(NAME)
        assert_equal("status", (info["status"], info["update_queue"]["length"]), ("green", 0))
        for metric, expected in (("quiver_points", len(corpus.points)), ("quiver_tail_vectors", 0)):
            assert_equal(metric, client.node.metric(re.escape(f'{metric}{{collection="{NAME}"}}')), expected)

    for client in clients:
        soon(lambda client=client: check(client))
        wait_for_conversion(client, corpus)


def wait_for_conversion(client, corpus):
    def check():
        client.rest.count(NAME)
        parts = client.call("GET", f"/collections/{NAME}/memory")["components"]
        has_lists = [bool(part.get("lists")) for part in parts if (part["kind"], part["name"]) == ("vector_index", MAIN)]
        assert_equal("kind of index: IVF", has_lists, [corpus.is_ivf])

    if not corpus.is_multi:
        soon(check)


class Searches:
    """Queries and their true scores. Hits are judged by these scores, so any of several equally good points is right."""

    def __init__(self, corpus, queries):
        self.corpus, self.queries, self.filters = corpus, queries, None
        self.columns, self.scores = {point_id: at for at, point_id in enumerate(corpus.points)}, corpus.scores(queries)
        self.sign = -1 if corpus.settings["metric"] in ("Euclid", "Manhattan") else 1
        # The server rounds normalized vectors to the datatype.
        is_rounded = (corpus.settings["metric"], corpus.settings["datatype"]) == ("Cosine", "float16")
        self.errors = abs(self.scores).max(axis=1) * (1e-3 if is_rounded else 1e-5)
        self.ties = self.errors / 10

    def filtered(self, filters):
        """Returns the same searches with one filter for each query."""
        # A payload depends only on the topic and on the remainder of the ID.
        keys = [(point_id % 10, point[0]) for point_id, point in self.corpus.points.items()]
        distinct, positions = numpy.unique(keys, axis=0, return_inverse=True)
        verdicts = numpy.array([[matches(one, None, {"payload": payload_of(*key)}) for key in distinct] for one in filters])
        searches = copy.copy(self)
        searches.filters, searches.scores = filters, numpy.where(verdicts[:, positions], self.scores, -numpy.inf)
        return searches

    def shares(self, results, count, rows=None):
        """Checks the hits, and returns for each query which share of its `count` best points they have."""
        sign, shares = self.sign, []
        for row, hits in zip(range(len(results)) if rows is None else rows, results, strict=True):
            ids, scores = [hit["id"] for hit in hits], self.scores[row]
            assert len(set(ids)) == len(ids), f"a search repeats a point\n{hits}"
            assert self.columns.keys() >= set(ids), f"a search returns a deleted point\n{hits}"
            true = scores[[self.columns[point_id] for point_id in ids]]
            assert numpy.isfinite(true).all(), f"a hit does not match the filter\n{hits}"
            errors = abs(sign * numpy.array([hit["score"] for hit in hits]) - true)
            assert (errors <= self.errors[row]).all(), f"a hit has a wrong score\n{hits}\nThe scores should be {sign * true}."
            shares.append(min(1, (true >= numpy.partition(scores, -count)[-count] - self.ties[row]).sum() / count))
        return numpy.array(shares)


def check_recall(clients, what, searches, indexed_only, ef=None):
    corpus, queries, filters = searches.corpus, searches.queries, searches.filters
    least = RECALL_MIN if not corpus.is_ivf else IVF_FAR_RECALL_MIN if filters and "topic" in what else IVF_RECALL_MIN
    for client in clients:
        results, plans = send(client, queries, ef or usual_ef(corpus), indexed_only, filters)
        shares = searches.shares(results, LIMIT)
        require_share(corpus, f"recall {what}", shares.mean(), least, f"The queries have {shares.tolist()} on {client.node}.")
        strategies.update((structure(corpus), "filtered" if filters else "unfiltered", plan["steps"][-1]["strategy"]) for plan in plans)
        # The server may well scan the points that match a filter. The short run requires that it does not always do so.
        if indexed_only and not filters:
            require_index_soon(client, corpus, queries, ef or usual_ef(corpus), plans)


def check_found(clients, corpus, what, ids, indexed_only):
    """Checks that a search with the vector of each point finds the best hit, which under Dot may be another point."""
    # Queries that have the same best hit would all miss it together, so only one of them counts.
    best = corpus.scores(corpus.vectors_of(ids)).argmax(axis=1)
    ids = [ids[at] for at in sorted(numpy.unique(best, return_index=True)[1])]
    searches = Searches(corpus, corpus.vectors_of(ids))
    # Under Dot, that point may be in any list.
    least = IVF_RECALL_MIN if corpus.is_ivf and corpus.settings["metric"] == "Dot" else FOUND_MIN
    for client in clients:
        missed = numpy.arange(len(ids))
        # A narrow search misses a point now and then, but no search finds one that is cut off.
        for ef in (usual_ef(corpus), widest_ef(corpus)):
            if len(missed):
                results, plans = send(client, searches.queries[missed], ef, indexed_only)
                if indexed_only and ef == usual_ef(corpus):
                    require_index_soon(client, corpus, searches.queries[missed], ef, plans)
                missed = missed[searches.shares(results, 1, missed) == 0]
        details = f"{[ids[at] for at in missed]} of {len(ids)} points are not found on {client.node}."
        require_share(corpus, f"points found {what}", 1 - max(len(missed) - 1, 0) / len(ids), least, details)


def check_found_during(client, searches, write):
    """Repeats searches during `write`. A search is lost if its first hit is worse than the best of the unchanged points."""
    corpus, least = searches.corpus, searches.scores.max(axis=1) - searches.errors

    def search():
        results, _ = send(client, searches.queries, widest_ef(corpus))
        return [bool(hits) and searches.sign * hits[0]["score"] >= one for hits, one in zip(results, least, strict=True)]

    found = [search()]
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        while not writing.done():
            found.append(search())
        writing.result()
    found = numpy.array([*found, search()])
    # Only the writes are to blame for a query that succeeds before and after them.
    lost = (~found & found[0] & found[-1]).sum(axis=0)
    share = 1 - max(lost.sum() - 1, 0) / found.size
    require_share(corpus, "searches that succeed during writes", share, STEADY_MIN, f"The queries were lost {lost} of {len(found)} times.")


def check_index(clients, corpus, random, indexed_only):
    """Runs all kinds of searches on each node."""
    count = 24 if corpus.is_multi else 40
    for kind, changed in corpus.changes:
        if ids := sample(random, (point_id for point_id in changed if point_id in corpus.points), count):
            check_found(clients, corpus, f"after {kind}", ids, indexed_only)
    ids = sample(random, corpus.points, count)
    check_found(clients, corpus, "at random", ids, indexed_only)
    topics, newest = corpus.topics_of(ids), max(corpus.topics)
    searches = Searches(corpus, corpus.draw(topics, random))
    check_recall(clients, "without a filter", searches, indexed_only)
    if len(corpus.ids_of(newest)) >= 10 * LIMIT:
        # With more candidates, a graph search would always notice that the codes cannot tell near-duplicates apart.
        ef = min(usual_ef(corpus), 32)
        check_recall(clients, "in the newest topic", Searches(corpus, corpus.draw([newest] * count, random)), indexed_only, ef)
    middle = int(numpy.median(corpus.topics_of(corpus.points)))
    filters = {
        "with a broad filter": [{"must": [{"key": "n", "range": {"gte": 1}}]}] * count,
        "with a narrow filter": [{"must": [{"key": "n", "range": {"gte": 6}}]}] * count,
        "in the later topics": [{"must": [{"key": "topic", "range": {"gte": middle}}]}] * count,
        "outside the query's topic": [{"must_not": [{"key": "topic", "match": {"value": topic}}]} for topic in topics],
    }
    for what, conditions in filters.items():
        check_recall(clients, what, searches.filtered(conditions), indexed_only)


def complaints():
    """Checks that every index has served searches with and without a filter."""
    used = {(index, how) for index, how, strategy in strategies if strategy != "scan"}
    wanted = [(index, how) for index in ("graph", "IVF", "multivectors") for how in ("filtered", "unfiltered")]
    return [f"No {how} search has used this kind of index: {index}." for index, how in wanted if (index, how) not in used]


def summary():
    counts = ", ".join(f"{' '.join(key)} {count}" for key, count in sorted(strategies.items()))
    margins = ", ".join(f"{name} {value:.2f}" for name, value in sorted(lowest.items(), key=lambda item: item[1])[:8])
    return f"Searches for recall: {counts}\nThe lowest shares that passed: {margins}"
