"""Compares three ways to find candidates for MaxSim, as prototypes in NumPy. It needs the output of the benchmark `token_vectors`.

Each figure is the share of the true ten best documents that are among so many candidates.
"""

import functools
from collections.abc import Callable

import numpy as np
from harness import cli
from harness.datasets import unit
from harness.tokens import Documents, remixed

CANDIDATES = [50, 100, 200, 400, 800]
#: A design returns the estimated scores of all documents for a query.
Design = Callable[[np.ndarray], np.ndarray]


def pooled(documents: Documents) -> Design:
    means = unit(np.add.reduceat(documents.rows, documents.starts[:-1]))
    return lambda query: means @ query.sum(axis=0)


def muvera(documents: Documents, repetitions: int, bits: int, width: int) -> Design:
    """Follows Dhulipala and others (arXiv 2405.19504). An empty bucket gets the mean of the nearest ones that are not."""
    rng, dimensions, buckets = np.random.default_rng(0), documents.rows.shape[1], np.arange(1 << bits)
    center = documents.rows.mean(axis=0)
    planes = rng.standard_normal((dimensions, repetitions * bits), dtype=np.float32)
    projections = rng.choice(np.array([-1, 1], np.float32), (repetitions, dimensions, width))

    def encode(rows: np.ndarray, is_query: bool) -> np.ndarray:
        own = (((rows - center) @ planes > 0).reshape(-1, repetitions, bits) @ (1 << np.arange(bits))).T
        distances = np.bitwise_count(own[:, None, :] ^ buckets[None, :, None])
        members = (distances == (0 if is_query else distances.min(axis=2, keepdims=True))).astype(np.float32)
        return np.asarray((members / (1 if is_query else members.sum(axis=2, keepdims=True))) @ (rows @ projections)).ravel()

    encoded = np.stack([encode(document, False) for document in documents])
    return lambda query: encoded @ encode(query, True)


def nearest(rows: np.ndarray, centroids: np.ndarray) -> np.ndarray:
    halves = (centroids**2).sum(axis=1) / 2
    return np.concatenate([(part @ centroids.T - halves).argmax(axis=1) for part in np.array_split(rows, len(rows) // 2_000 + 1)])


def k_means(rows: np.ndarray, count: int) -> np.ndarray:
    sample = rows[np.random.default_rng(0).choice(len(rows), min(len(rows), 12 * count), replace=False)]
    centroids = sample[:count].copy()
    for _ in range(3):
        own, sums = nearest(sample, centroids), np.zeros_like(centroids)
        np.add.at(sums, own, sample)
        sizes = np.bincount(own, minlength=count)
        centroids[sizes > 0] = sums[sizes > 0] / sizes[sizes > 0, None]
    return centroids


class CentroidLists:
    def __init__(self, documents: Documents, count: int) -> None:
        self.documents, self.centroids = documents, k_means(documents.rows, count)
        self.own = nearest(documents.rows, self.centroids)
        pairs = np.unique(self.own * len(documents) + np.repeat(np.arange(len(documents)), np.diff(documents.starts)))
        self.lists = np.split(pairs % len(documents), np.searchsorted(pairs // len(documents), np.arange(1, count)))

    def by_lists(self, probes: int, query: np.ndarray) -> np.ndarray:
        """A document that is in none of a query row's lists gets the score of the best list that was not read."""
        total = np.zeros(len(self.documents), np.float32)
        for scores in query @ self.centroids.T:
            order, gains = np.argsort(-scores)[: probes + 1], np.zeros_like(total)
            for centroid in order[-2::-1]:
                gains[self.lists[centroid]] = scores[centroid] - scores[order[-1]]
            total += gains
        return total

    def by_all_centroids(self, query: np.ndarray) -> np.ndarray:
        return np.asarray(sum(np.maximum.reduceat(scores[self.own], self.documents.starts[:-1]) for scores in query @ self.centroids.T))


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.number("--documents", 0, "the number of remixed documents; 0 means the real ones")
    parser.number("--rows", 64, "the rows of a remixed document")
    parser.add_argument("--centroids", type=int, nargs="+", default=[4_096], metavar="N")
    arguments, documents, queries = parser.parse_args(), Documents.load("documents"), list(Documents.load("queries"))[::4]
    if arguments.documents:
        documents = Documents.of(list(remixed(documents, arguments.documents, arguments.rows)))
    best = [np.argsort(-documents.max_sim(query))[:10] for query in queries]

    def report(name: str, design: Design) -> None:
        ranks = np.array([np.argsort(np.argsort(-design(query)))[wanted] for query, wanted in zip(queries, best, strict=True)])
        print(f"{name:<40}", *(f"{(ranks < count).mean():7.3f}" for count in CANDIDATES), flush=True)

    print(f"{'Candidates':<40}", *(f"{count:7}" for count in CANDIDATES))
    report("Mean of the rows", pooled(documents))
    report("MUVERA, 5,120 dimensions", muvera(documents, 20, 4, 16))
    for count in arguments.centroids:
        lists = CentroidLists(documents, count)
        for probes in [8, 32, 128]:
            report(f"{count} centroids, {probes} lists per row", functools.partial(lists.by_lists, probes))
        report(f"{count} centroids, all compared", lists.by_all_centroids)


if __name__ == "__main__":
    main()
