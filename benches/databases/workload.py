"""The points, the queries and their exact answers, which are the same for every database."""

import dataclasses
from collections.abc import Iterator

import numpy as np
from harness import datasets

LIMIT = 10
#: The percentage of the points that each kind of search may return.
FILTERS = {"no filter": 100, "1 % filter": 1, "10 % filter": 10}
EFS = [10, 14, 20, 28, 40, 56, 80, 128, 256, 512]
QUERIES_PER_EF = 330
QUERIES = len(FILTERS) * len(EFS) * QUERIES_PER_EF
#: The filtered field has multiples of this number, so that even a small data set has enough different ranges.
SPACING = 10


@dataclasses.dataclass(frozen=True)
class Batch:
    ids: range
    vectors: np.ndarray
    #: The values of the filtered field `n`.
    numbers: list[int]


@dataclasses.dataclass(frozen=True)
class Query:
    vector: np.ndarray
    #: The values of `n` that match, if the query has a filter.
    numbers: range | None
    neighbors: frozenset[int]


class Workload:
    """All vectors have length 1 and are compared by cosine, because Redis's vector sets have no other metric."""

    def __init__(self, key: str, points: int) -> None:
        self.random = np.random.default_rng(1)
        self.name = datasets.SOURCES[key].name
        self.vectors, self.queries = map(datasets.unit, self.read(key, points))
        self.unused = self.queries
        self.points, self.dimensions = self.vectors.shape
        ranks = self.random.permutation(self.points)
        self.numbers = ranks * SPACING
        self.ids_by_number = np.argsort(ranks)
        self.vectors_by_number = self.vectors[self.ids_by_number]
        self.used_ranges: set[range] = set()

    def read(self, key: str, points: int) -> tuple[np.ndarray, np.ndarray]:
        """Returns the points and the queries. A prepared data set has too few queries, so some of its points become queries."""
        if key == "fashion":
            return datasets.fashion(points or datasets.SOURCES[key].points)
        rows = self.random.permutation(datasets.prepare(key, points and points + QUERIES).read("base"))
        return rows[QUERIES:], rows[:QUERIES]

    def batches(self, size: int) -> Iterator[Batch]:
        for first in range(0, self.points, size):
            end = min(first + size, self.points)
            yield Batch(range(first, end), self.vectors[first:end], self.numbers[first:end].tolist())

    def rewind(self) -> None:
        """Starts again from the last query, as few may be left. The unused vectors come first, then those that had a filter."""
        self.unused = self.queries[::-1].copy()

    def new_queries(self, percent: int) -> list[Query]:
        """Returns queries whose vectors and filters no call has returned since the last `rewind`."""
        vectors, self.unused = self.unused[:QUERIES_PER_EF], self.unused[QUERIES_PER_EF:]
        if percent < 100:
            return [self.filtered(vector, self.points * percent // 100) for vector in vectors]
        nearest = datasets.nearest(self.vectors, vectors, "cosine")[:, :LIMIT].tolist()
        return [Query(vector, None, frozenset(ids)) for vector, ids in zip(vectors, nearest, strict=True)]

    def filtered(self, vector: np.ndarray, matches: int) -> Query:
        numbers = self.new_range(matches)
        first = -(-numbers.start // SPACING)
        nearest = datasets.nearest(self.vectors_by_number[first : first + matches], vector[None], "cosine")[0, :LIMIT]
        return Query(vector, numbers, frozenset(self.ids_by_number[first + nearest].tolist()))

    def new_range(self, matches: int) -> range:
        while True:
            start = int(self.random.integers((self.points - matches) * SPACING))
            numbers = range(start, start + matches * SPACING)
            if numbers not in self.used_ranges:
                self.used_ranges.add(numbers)
                return numbers
