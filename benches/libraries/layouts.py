#!/usr/bin/env python3
"""Prototypes of indexes for the disk: what each has to score, read and write at recall 0.95. Counts, not times.

    python benches/libraries/layouts.py FOLDER

FOLDER is a data set as `make bench` prepares it; the Python is that of this folder's requirements. Codes are taken to be in memory, and
to lose nothing. What is read for rescoring is the same for all, and left out.
"""

import heapq
import pathlib
import sys

import faiss
import numpy as np

QUERIES, K, RECALL = 200, 10, 0.95
#: Points per centroid, and the rounds of k-means.
LIST_POINTS, ROUNDS = 64, 3
#: Centroids among which a point's lists are chosen.
CANDIDATES = 12
M, EF_CONSTRUCTION = 16, 100
ROWS_PER_PAGE = 4096 // (2 * M * 4)


def nearest_centroids(centroids: np.ndarray, points: np.ndarray, count: int) -> np.ndarray:
    index = faiss.IndexHNSWFlat(points.shape[1], M)
    index.add(centroids)
    index.hnsw.efSearch = 24
    return np.asarray(index.search(points, count)[1])


def means(centroids: np.ndarray, base: np.ndarray) -> np.ndarray:
    lists = nearest_centroids(centroids, base, 1)[:, 0]
    sizes = np.bincount(lists, minlength=len(centroids))[:, None]
    sums = np.stack([np.bincount(lists, column, len(centroids)) for column in base.T], axis=1)
    return np.where(sizes > 0, sums / np.maximum(sizes, 1), centroids).astype(np.float32)


def soar(centroids: np.ndarray, base: np.ndarray, near: np.ndarray) -> np.ndarray:
    """The nearest centroid of each point, and a second one whose residual is short and not parallel to that of the first."""
    seconds = []
    for first in range(0, len(base), 10_000):
        some = near[first : first + 10_000]
        residuals = base[first : first + 10_000, None] - centroids[some]
        squares, products = (residuals**2).sum(axis=2), np.einsum("nkd,nd->nk", residuals, residuals[:, 0])
        loss = squares + 1.5 * products**2 / (squares[:, :1] + 1e-12)
        seconds.append(some[np.arange(len(some)), 1 + loss[:, 1:].argmin(axis=1)])
    return np.stack([near[:, 0], np.concatenate(seconds)], axis=1)


def show_lists(name: str, centroids: np.ndarray, lists: np.ndarray, queries: np.ndarray, truth: np.ndarray) -> None:
    """`lists`: a row per point."""
    ranks = np.argsort(np.argsort((centroids**2).sum(axis=1) - 2 * queries @ centroids.T, axis=1), axis=1)
    probes = int(np.quantile([rank[lists[nearest]].min(axis=1) for rank, nearest in zip(ranks, truth, strict=True)], RECALL)) + 1
    codes = np.mean([(rank[lists].min(axis=1) < probes).sum() for rank in ranks])
    print(f"{name}: {probes} lists, {codes:.0f} codes", flush=True)


def walk(base: np.ndarray, links: np.ndarray, query: np.ndarray, start: int, ef: int) -> tuple[list[int], list[int], int]:
    """The nearest, the expanded, and how many were scored."""
    seen, expanded = {start}, []
    waiting = [(float(((base[start] - query) ** 2).sum()), start)]
    kept = [(-waiting[0][0], start)]
    while waiting and (len(kept) < ef or waiting[0][0] <= -kept[0][0]):
        expanded.append(heapq.heappop(waiting)[1])
        fresh = [point for point in links[expanded[-1]].tolist() if point >= 0 and point not in seen]
        seen.update(fresh)
        for distance, point in zip(((base[fresh] - query) ** 2).sum(axis=1).tolist(), fresh, strict=True):
            heapq.heappush(waiting, (distance, point))
            (heapq.heappush if len(kept) < ef else heapq.heappushpop)(kept, (-distance, point))
    return [point for _, point in heapq.nlargest(K, kept)], expanded, len(seen)


def show_graphs(base: np.ndarray, lists: np.ndarray, queries: np.ndarray, truth: np.ndarray) -> None:
    """Walks begin in the list of the nearest point, which no graph in memory could improve on."""
    index = faiss.IndexHNSWFlat(base.shape[1], M)
    index.hnsw.efConstruction = EF_CONSTRUCTION
    index.add(base)
    offsets = faiss.vector_to_array(index.hnsw.offsets)[:-1].astype(np.int64)
    links = faiss.vector_to_array(index.hnsw.neighbors)[offsets[:, None] + np.arange(2 * M)]
    starts = [int(np.argmax(lists == lists[nearest[0]])) for nearest in truth]

    def walks(ef: int) -> list[tuple[list[int], list[int], int]]:
        return [walk(base, links, query, start, ef) for query, start in zip(queries, starts, strict=True)]

    ef, searches = K, walks(K)
    while np.mean([np.isin(nearest, found[0]).mean() for found, nearest in zip(searches, truth, strict=True)]) < RECALL:
        ef = ef * 5 // 4
        searches = walks(ef)
    insertions = walks(EF_CONSTRUCTION)
    layouts = {"in the order of arrival": np.arange(len(base)), "neighbors on one page": np.argsort(np.argsort(lists, kind="stable"))}
    for name, rows in layouts.items():
        per_query, per_insertion = (np.mean([len(set(rows[of[1]] // ROWS_PER_PAGE)) for of in some]) for some in (searches, insertions))
        written = np.mean([len(set(rows[row[row >= 0]] // ROWS_PER_PAGE)) for row in links[:: len(base) // QUERIES]])
        codes = np.mean([found[2] for found in searches])
        print(f"graph, {name}: {codes:.0f} codes, {per_query:.0f} pages; an insertion reads {per_insertion:.0f}, writes {written:.0f}")


def main() -> None:
    folder = pathlib.Path(sys.argv[1])
    base, queries = np.load(folder / "base.npy"), np.load(folder / "queries.npy")[:QUERIES]
    truth = np.load(folder / "neighbors.npy")[:QUERIES, :K]
    centroids = base[np.random.default_rng(0).choice(len(base), len(base) // LIST_POINTS, replace=False)]
    show_lists("random points as centroids", centroids, nearest_centroids(centroids, base, 1), queries, truth)
    for _ in range(ROUNDS):
        centroids = means(centroids, base)
    near = nearest_centroids(centroids, base, CANDIDATES)
    for name, lists in [("k-means", near[:, :1]), ("the two nearest", near[:, :2]), ("two by SOAR", soar(centroids, base, near))]:
        show_lists(name, centroids, lists, queries, truth)
    show_graphs(base, near[:, 0], queries, truth)


if __name__ == "__main__":
    main()
