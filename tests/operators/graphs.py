"""Collections that are small but searched through their index, and the changes that such an index must survive."""

import contextlib
import json

import numpy as np
from deployment import WAIT_S, wait_for_zero
from rest_calls import call

HEALED = "quiver_index_healed_points_total"
#: With a larger `m` or `hnsw_ef`, a scan of a few thousand points would be cheaper than the graph.
INDEX, EF = {"m": 8, "ef_construct": 48, "full_scan_threshold": 10}, 64
COUNT, DIM = 3_000, 32
#: The vectors vary in so few directions that a sound graph finds every one of them.
RANK = 6


def vectors(count, seed, dim=DIM):
    """Returns vectors of whole numbers, which are short in JSON and exact in every format."""
    directions = np.random.default_rng(dim).standard_normal((RANK, dim))
    return np.rint(np.random.default_rng(seed).uniform(-60, 60, (count, RANK)) @ directions).astype(int)


class Collection:
    """A collection with a dense and a sparse vector, and the dense vectors that it should have, by ID."""

    def __init__(self, node, name="c", points=None):
        self.node, self.name, self.points = node, name, dict(points or {})
        self.path = f"/collections/{name}"

    def create(self, rows, on_disk=False, is_ivf=False):
        dense = {"size": rows.shape[1], "distance": "Euclid", "on_disk": on_disk}
        config = {"vectors": {"dense": dense}, "sparse_vectors": {"words": {}}, "hnsw_config": INDEX | {"on_disk": is_ivf}}
        call(self.node, "PUT", self.path, config | {"shard_number": 1})
        self.upsert(range(len(rows)), rows)
        self.wait_for_index()
        return self

    def upsert(self, ids, rows):
        points = dict(zip(ids, rows.tolist(), strict=True))
        call(self.node, "PUT", f"{self.path}/points?wait=true", {"batch": {"ids": list(points), "vectors": {"dense": rows.tolist()}}})
        self.points |= points

    def delete(self, ids):
        call(self.node, "POST", f"{self.path}/points/delete?wait=true", {"points": list(ids)})
        for point in ids:
            del self.points[point]

    def set_sparse(self, ids, times=1):
        """Each time moves the dense vectors of the points to other slots."""
        for word in range(times):
            points = [{"id": point, "vector": {"words": {"indices": [word], "values": [1]}}} for point in ids]
            call(self.node, "PUT", f"{self.path}/points/vectors?wait=true", {"points": points})

    def info(self):
        return call(self.node, "GET", self.path)

    def set_indexing(self, is_on):
        call(self.node, "PATCH", self.path, {"optimizers_config": {"indexing_threshold": 10_000 if is_on else 0}})

    def wait_for_index(self):
        wait_for_zero(lambda: (info := self.info())["update_queue"]["length"] + (info["status"] != "green"))

    def request(self, vector, limit=1, **params):
        return {"query": vector, "using": "dense", "limit": limit, "params": {"hnsw_ef": EF} | params}

    def search(self, queries, **options):
        """Returns the IDs of the hits of each query."""
        searches = [self.request(query, **options) for query in queries]
        results = call(self.node, "POST", f"{self.path}/points/query/batch", {"searches": searches})
        return [[hit["id"] for hit in result["points"]] for result in results]

    def missing(self, ids=None, **params):
        """Returns the points that are not found by their own vectors."""
        ids = list(self.points if ids is None else ids)
        hits = self.search([self.points[point] for point in ids], **params)
        return [point for point, found in zip(ids, hits, strict=True) if found != [point]]

    def plan(self, **params):
        """Returns what the shard does for one search."""
        with contextlib.closing(self.node.connect()) as connection:
            connection.timeout = WAIT_S
            body = json.dumps(self.request(next(iter(self.points.values())), **params))
            connection.request("POST", f"{self.path}/points/query?explain=true", body, {"Content-Type": "application/json"})
            return json.load(connection.getresponse())["plan"]["stages"][0]["shards"][0]

    def assert_uses_index(self, **params):
        plan = self.plan(**params)
        assert plan["steps"][0]["strategy"] == "plain_walk" and plan["unlinked"] == 0, plan

    def assert_finds(self, ids=None):
        """Asserts that the complete index finds these points or all, and that the node has not had to heal it."""
        self.wait_for_index()
        missing = self.missing(ids)
        assert not missing, f"{len(missing)} points are not found by their own vectors"
        self.assert_uses_index()
        assert not self.node.metric(HEALED)

    def move_some(self):
        """Sets the sparse vector of some points twice. The dead slots are too few to start a sweep, which takes one in 64."""
        self.set_sparse(list(self.points)[::150], times=2)


def nearest(rows, centers, count):
    """Returns the positions of the rows that are nearest to each of the rows at `centers`."""
    return [set(np.argsort(((rows - rows[center]) ** 2).sum(axis=1), kind="stable")[:count].tolist()) for center in centers]


def surroundings(rows, centers):
    """Returns the points around some others, which include nearly all of their neighbors in the graph."""
    return sorted(set().union(*nearest(rows, centers, 32)) - set(centers))
