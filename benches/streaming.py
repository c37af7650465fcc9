"""Checks that an index stays as good as a fresh build while topics arrive and leave.

The runbook follows those of the NeurIPS 2023 streaming track and of IP-DiskANN (arXiv 2502.13826). k-means divides the data set into
topics, which pass through a sliding window. Each step deletes the oldest points, adds the next ones, overwrites some vectors, and sets
the sparse vector of some points twice. Every third step has a restart, alternately after SIGTERM and after SIGKILL.

The goal is that at every step, recall is at most 0.01 below that of a fresh build of the same points, and at least 99.9 % of the points
are found by their own vectors. The node must not have to heal any point. The exit code is 1 if a build misses the goal.
"""

import argparse
import dataclasses
import itertools
import json
import pathlib
import sys
from collections.abc import Iterator, Mapping, Sequence

import numpy as np
from harness import cli, datasets
from harness.report import table
from harness.servers import Node, Rest, wait_until

GAP_MAX, FOUND_MIN = 0.01, 0.999
PATH, HEALED = "/collections/stream", "quiver_index_healed_points_total"
LIMIT, BATCH = 10, 500
#: The data set is up to this many times as large as the window.
POOL_FACTOR = 4
#: The shares of the points that a step overwrites, and whose sparse vector it sets. The latter are too few to start a sweep.
OVERWRITTEN, MOVED = 0.02, 0.005
#: This share of a step's deletions is a second request, which arrives while the graph is being repaired after the first one.
DELETED_LATE = 0.03
RESTARTS = [None, None, "term", None, None, "kill"]

#: The row of the data set that each point has, by its ID.
Points = Mapping[int, int]


@dataclasses.dataclass(frozen=True)
class Step:
    deleted: list[int]
    added: Points
    overwritten: Points
    moved: list[int]
    #: All points after the step.
    live: Points


@dataclasses.dataclass(frozen=True)
class Quality:
    recall: float
    #: The share of the points that are found by their own vectors.
    found: float


def topics_of(vectors: np.ndarray, count: int, rng: np.random.Generator) -> list[np.ndarray]:
    """Returns the rows of each cluster of k-means."""
    centers = vectors[rng.choice(len(vectors), count, replace=False)]
    for _ in range(15):
        nearest = np.argmax(vectors @ centers.T - (centers**2).sum(axis=1) / 2, axis=1)
        topics = [rows for topic in range(len(centers)) if len(rows := np.flatnonzero(nearest == topic))]
        centers = np.array([vectors[rows].mean(axis=0) for rows in topics])
    return topics


def runbook(topics: Sequence[np.ndarray], size: int, steps_per_turnover: int, rng: np.random.Generator) -> Iterator[Step]:
    """Yields the first load, and then steps without end. A topic that returns gets new IDs."""
    live: dict[int, int] = {}
    used: set[int] = set()
    ids = itertools.count()

    def arrivals() -> Iterator[int]:
        while True:
            for topic in rng.permutation(len(topics)):
                yield from (row for row in rng.permutation(topics[topic]).tolist() if row not in used)

    def assign(chosen: Sequence[int]) -> Points:
        for point in chosen:
            row = next(rows)
            used.discard(live.get(point, -1))
            used.add(row)
            live[point] = row
        return {point: live[point] for point in chosen}

    def sample(share: float) -> list[int]:
        return [int(point) for point in rng.choice(list(live), max(1, int(share * size)), replace=False)]

    rows, count = arrivals(), -(-size // steps_per_turnover)
    yield Step([], assign(list(itertools.islice(ids, size))), {}, [], dict(live))
    while True:
        deleted = list(itertools.islice(live, count))
        used.difference_update([live.pop(point) for point in deleted])
        added = assign(list(itertools.islice(ids, count)))
        yield Step(deleted, added, assign(sample(OVERWRITTEN)), sample(MOVED), dict(live))


class Workload:
    """Sends the rows of a data set to a node, and judges the results of searches."""

    def __init__(self, data: datasets.DataSet, query_count: int, ef: int) -> None:
        self.data, self.base, self.queries = data, data.read("base"), data.read("queries")[:query_count]
        self.params = json.dumps({"hnsw_ef": ef} if ef else {})
        # Each vector is sent many times, and encoding it would take longer than the search.
        self.base_texts, self.query_texts = (
            [f"[{','.join(f'{value:.9g}' for value in row.tolist())}]" for row in rows] for rows in (self.base, self.queries)
        )

    def create(self, node: Node) -> None:
        dense = {"size": self.data.dimensions, "distance": self.data.metric.capitalize()}
        config = {"vectors": {"dense": dense}, "sparse_vectors": {"words": {}}, "hnsw_config": {"full_scan_threshold": 10}}
        node.call("PUT", PATH, config | {"shard_number": 1})

    def upsert(self, node: Node, points: Points) -> None:
        texts = (f'{{"id":{point},"vector":{{"dense":{self.base_texts[row]}}}}}' for point, row in points.items())
        while batch := ",".join(itertools.islice(texts, BATCH)):
            node.call("PUT", f"{PATH}/points?wait=true", f'{{"points":[{batch}]}}')

    def apply(self, node: Node, step: Step, restart: str | None) -> None:
        """A kill comes while the index is being updated. A regular stop comes last, so that it saves a graph with moved vectors."""
        late = int(len(step.deleted) * (1 - DELETED_LATE))
        for ids in filter(None, [step.deleted[:late], step.deleted[late:]]):
            node.call("POST", f"{PATH}/points/delete?wait=true", {"points": ids})
        self.upsert(node, step.added)
        self.upsert(node, step.overwritten)
        if restart == "kill":
            node.restart(restart)
        wait_until_indexed(node)
        for word in range(2 if step.moved else 0):
            points = [{"id": point, "vector": {"words": {"indices": [word], "values": [1]}}} for point in step.moved]
            node.call("PUT", f"{PATH}/points/vectors?wait=true", {"points": points})
        if restart == "term":
            node.restart(restart)

    def request(self, vector: str) -> str:
        return f'{{"query":{vector},"using":"dense","limit":{LIMIT},"params":{self.params}}}'

    def search(self, node: Node, vectors: Sequence[str]) -> Iterator[list[int]]:
        rest = Rest(node)
        for first in range(0, len(vectors), BATCH):
            searches = ",".join(map(self.request, vectors[first : first + BATCH]))
            for result in rest.call("POST", f"{PATH}/points/query/batch", f'{{"searches":[{searches}]}}'):
                yield [hit["id"] for hit in result["points"]]

    def distances(self, query: np.ndarray, rows: Sequence[int]) -> np.ndarray:
        """The vectors of the data sets with the cosine metric have length 1, so this order is right for them too."""
        return np.asarray(((self.base[list(rows)].astype(np.float64) - query) ** 2).sum(axis=1))

    def radii(self, live: Points) -> list[float]:
        """Returns the distance of each query's last true neighbor. Any hit within it counts, so ties do not lower the recall."""
        rows = np.array(list(live.values()))
        nearest = rows[datasets.nearest(self.base[rows], self.queries, self.data.metric)[:, :LIMIT]]
        return [float(self.distances(query, best).max()) for query, best in zip(self.queries, nearest, strict=True)]

    def measure(self, node: Node, live: Points, radii: Sequence[float]) -> Quality:
        wait_until_indexed(node)
        if (count := node.call("GET", PATH)["points_count"]) != len(live):
            raise SystemExit(f"error: the collection has {count} points instead of {len(live)}")
        explained = json.loads(Rest(node).send("POST", f"{PATH}/points/query?explain=true", self.request(self.query_texts[0])))
        if explained["plan"]["stages"][0]["shards"][0]["steps"][0]["strategy"] == "scan":
            raise SystemExit("error: the server scans so few points; raise --points or lower --ef")
        right = sum(
            int((self.distances(query, [live[hit] for hit in hits]) <= radius).sum())
            for query, radius, hits in zip(self.queries, radii, self.search(node, self.query_texts), strict=True)
        )
        own = self.search(node, [self.base_texts[row] for row in live.values()])
        # Copies of a vector may take all places.
        found = sum(
            point in hits or (len(hits) == LIMIT and not self.distances(self.base[row], [live[hit] for hit in hits]).any())
            for (point, row), hits in zip(live.items(), own, strict=True)
        )
        return Quality(right / (LIMIT * len(radii)), found / len(live))

    def measure_fresh(self, node: Node, live: Points, radii: Sequence[float]) -> Quality:
        """Loads the points in random order into a new collection."""
        self.create(node)
        self.upsert(node, {point: live[point] for point in np.random.default_rng(0).permutation(list(live)).tolist()})
        quality = self.measure(node, live, radii)
        node.call("DELETE", PATH)
        return quality


def wait_until_indexed(node: Node) -> None:
    wait_until(lambda: node.call("GET", PATH)["update_queue"]["length"] == 0)


def run(binary: pathlib.Path, workload: Workload, arguments: argparse.Namespace) -> dict[str, str]:
    """Prints a line for each step, and returns the summary. Every build gets the same steps."""
    rng = np.random.default_rng(arguments.seed)
    steps = runbook(topics_of(workload.base, arguments.topics, rng), arguments.points, arguments.steps, rng)
    results: list[tuple[Quality, Quality]] = []
    healed = 0.0
    print(f"{binary}\nstep  turnovers  restart  recall   fresh      gap  found by own vector      fresh")
    # With frequent checkpoints, a start after a kill loads a graph that was saved during the changes.
    with Node(binary, settings={"STORAGE__CHECKPOINT_INTERVAL_S": 1}) as node, Node(binary) as builder:
        workload.create(node)
        for number, step in enumerate(itertools.islice(steps, arguments.turnovers * arguments.steps + 1)):
            if restart := RESTARTS[number % len(RESTARTS)]:
                # The counter begins at zero after each start.
                healed += node.metric(HEALED)
            workload.apply(node, step, restart)
            radii = workload.radii(step.live)
            own, fresh = workload.measure(node, step.live, radii), workload.measure_fresh(builder, step.live, radii)
            results.append((own, fresh))
            recalls = f"{own.recall:.4f}  {fresh.recall:.4f}  {fresh.recall - own.recall:+.4f}"
            print(f"{number:>4}  {number / arguments.steps:>9.1f}  {restart or '':>7}  {recalls}  {own.found:>19.3%}  {fresh.found:>9.3%}")
        healed += node.metric(HEALED)
        has_counter = healed > 0 or bool(node.metrics(HEALED))
    gap, found = max(fresh.recall - own.recall for own, fresh in results), min(own.found for own, _ in results)
    return {
        "Worst gap in recall": f"{gap:+.4f}",
        "Worst share found by own vector": f"{found:.3%}",
        "The same in a fresh build": f"{min(fresh.found for _, fresh in results):.3%}",
        "Healed points": f"{healed:.0f}" if has_counter else "no counter",
        "Goal": "met" if gap <= GAP_MAX and found >= FOUND_MIN and not healed else "missed",
    }


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.binaries()
    parser.add_argument("--data", choices=["glove", "sentences", "fashion"], default="glove", help="the data set (default: glove)")
    parser.number("--points", 20_000, "the number of points in the collection, at most half of the data set")
    parser.number("--topics", 64, f"the number of topics in the data set, which has up to {POOL_FACTOR} times as many points")
    parser.number("--turnovers", 10, "how often all points are replaced")
    parser.number("--steps", 5, "the number of steps that replace all points once")
    parser.number("--queries", datasets.QUERIES, "the number of queries that measure recall")
    parser.number("--ef", 0, "hnsw_ef, or 0 for the server's default")
    parser.number("--seed", 1, "the seed of the topics and the steps")
    arguments = parser.parse_args()
    if not datasets.NEIGHBORS <= arguments.points <= (most := datasets.SOURCES[arguments.data].points // 2):
        parser.error(f"--points must be between {datasets.NEIGHBORS} and {most} for {arguments.data}")
    workload = Workload(datasets.prepare(arguments.data, POOL_FACTOR * arguments.points), arguments.queries, arguments.ef)
    summaries = {str(binary): run(binary, workload, arguments) for binary in arguments.binaries or [cli.default_binary()]}
    print(f"\n{table(summaries)}", end="")
    sys.exit(any(summary["Goal"] == "missed" for summary in summaries.values()))


if __name__ == "__main__":
    main()
