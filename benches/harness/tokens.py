"""Multivectors for benchmarks: real token vectors, and larger sets that are made from them."""

import dataclasses
import pathlib
from collections.abc import Iterator, Sequence

import numpy as np

from harness.datasets import DATA, unit

ENCODED = DATA / "token-vectors"


@dataclasses.dataclass
class Documents:
    """The rows of all documents, back to back. `starts` has one more entry than there are documents."""

    rows: np.ndarray
    starts: np.ndarray

    @classmethod
    def of(cls, documents: Sequence[np.ndarray]) -> "Documents":
        return cls(np.concatenate(documents, dtype=np.float32), np.cumsum([0, *map(len, documents)]))

    @classmethod
    def load(cls, name: str) -> "Documents":
        if not (path := ENCODED / f"{name}.npz").exists():
            raise SystemExit("there are no token vectors yet; run: scripts/bench token_vectors DIRECTORY")
        return cls(**np.load(path))

    def save(self, path: pathlib.Path) -> None:
        np.savez(path, rows=self.rows, starts=self.starts)

    def __len__(self) -> int:
        return len(self.starts) - 1

    def __getitem__(self, number: int) -> np.ndarray:
        return self.rows[self.starts[number] : self.starts[number + 1]]

    def __iter__(self) -> Iterator[np.ndarray]:
        return (self[number] for number in range(len(self)))

    def max_sim(self, query: np.ndarray) -> np.ndarray:
        """Returns the exact score of every document."""
        return np.asarray(np.maximum.reduceat(query @ self.rows.T, self.starts[:-1], axis=1).sum(axis=0))


def remixed(real: Documents, count: int, rows: int, seed: int = 0) -> Iterator[np.ndarray]:
    """Yields documents of about so many rows. Each consists of runs of tokens from related real documents, with noise added to every
    token, so that no vector repeats."""
    run, related, noise = 16, 30, 0.25
    rng, means = np.random.default_rng(seed), unit(np.add.reduceat(real.rows, real.starts[:-1]))
    neighbors = np.argsort(-means @ means.T, axis=1)[:, :related]
    for _ in range(count):
        sources = [real[number] for number in rng.choice(neighbors[rng.integers(len(real))], max(1, round(rows / run)))]
        starts = [rng.integers(max(1, len(source) - run + 1)) for source in sources]
        tokens = np.concatenate([source[start : start + run] for source, start in zip(sources, starts, strict=True)])
        yield unit(tokens + noise * unit(rng.standard_normal(tokens.shape, dtype=np.float32)))
