"""Compares the server's CPU time for loading and searching with that of SymphonyQG and hnswlib, which are called directly.

Everything is built once with the server's default `m` and `ef_construct`. Searches run in turns, at the smallest `ef` that reaches
the recall. Their figures are the medians of the rounds, with one column for each build.
"""

import bisect
import contextlib
from collections.abc import Callable
from typing import Any

from harness import cli, datasets, workloads
from harness.indexes import Index
from harness.report import Figures, show, show_medians
from harness.servers import Node, cpu_seconds

EF_CONSTRUCT = 100
EFS = sorted({round(12 * 1.06**step) for step in range(63)})


def smallest_ef(recall_at: Callable[[int], float], recall: float) -> int:
    at = bisect.bisect_left(EFS, recall, key=recall_at)
    if at == len(EFS):
        raise SystemExit(f"no ef up to {EFS[-1]} reaches a recall of {recall}")
    return EFS[at]


class Library(Index):
    def __init__(self, name: str, data: datasets.DataSet, recall: float) -> None:
        super().__init__(name, data, EF_CONSTRUCT)
        self.ef = smallest_ef(lambda ef: data.recall(self.search(ef)["rows"]), recall)

    def search_us(self) -> float:
        return float(sum(self.search(self.ef)["seconds"] for _ in range(3))) * 1e6 / 3 / datasets.QUERIES


class Build:
    """A server with one collection."""

    def __init__(self, server: Node, data: datasets.DataSet, recall: float) -> None:
        self.server, self.data, self.recall, self.ef = server, data, recall, 0

    def load(self, *flags: object) -> float:
        """Returns the CPU seconds until all vectors are indexed."""
        settings = ["--ef-construct", EF_CONSTRUCT, "--on-existing", "replace", "--threads", 1]
        loaded = self.server.bench("load", *self.data.load_flags(), *settings, *flags)
        self.ef = smallest_ef(lambda ef: self.search(ef, 0.01, "--batch", 100)["recall"], self.recall)
        return float(loaded["server_cpu_s"])

    def search(self, ef: int, seconds: float, *flags: object, transport: str = "grpc") -> Any:
        load = ["--ef", ef, "--in-flight", 8, "--seconds", seconds, "--warm-up", 0, "--threads", 1]
        return self.server.bench("search", *self.data.search_flags(), *load, *flags, transport=transport)["cells"][0]

    def search_us(self, *flags: object, transport: str = "grpc") -> float:
        return float(self.search(self.ef, 0.5, *flags, transport=transport)["server_cpu_us_per_query"])

    def bare_searches(self, peer: Library) -> Figures:
        single, theirs, batch = self.search_us(), peer.search_us(), self.search_us("--batch", 100)
        figures = {"hnsw_ef": self.ef, "SymphonyQG: CPU µs": theirs, "single search: CPU µs": single}
        return figures | {"single search: to SymphonyQG": single / theirs, "batch of 100: to SymphonyQG": batch / theirs}

    def application_searches(self) -> Figures:
        """Returns CPU times relative to a bare search that is measured next to them."""
        rest, bare = self.search_us(transport="rest"), self.search_us()
        figures = {"ten payloads of 1 KB": self.search_us("--with-payload") / bare, "REST": rest / bare}
        figures["REST with payloads, to REST without"] = self.search_us("--with-payload", transport="rest") / rest
        for percent in [1, 10, 50]:
            figures[f"a range that keeps {percent} %"] = self.search_us(*workloads.range_flags(percent)) / self.search_us()
        with workloads.writing(self.server, self.data.points):
            figures["the same at 50 %, both during writes"] = self.search_us(*workloads.range_flags(50)) / self.search_us()
        return figures

    def hybrid_searches(self) -> Figures:
        queries, began = self.data.read("queries")[:1_000], cpu_seconds(self.server)
        count = workloads.search_hybrid(self.server, queries)
        return {"hybrid query: CPU µs": (cpu_seconds(self.server) - began) * 1e6 / count}


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.binaries()
    parser.data("sentences")
    parser.number("--recall", 0.98, "the recall at which searches are compared")
    parser.number("--rounds", 5, "how often each kind of search is measured")
    parser.add_argument("--payloads", action="store_true", help="also measure searches with payloads and with filters, and hybrid queries")
    arguments = parser.parse_args()
    data, binaries = datasets.prepare(arguments.data, arguments.points), arguments.binaries or [cli.default_binary()]
    with contextlib.ExitStack() as stack:
        builds = [Build(stack.enter_context(Node(binary, binaries[0])), data, arguments.recall) for binary in binaries]
        hnswlib, peer, ours = (stack.enter_context(Library(name, data, arguments.recall)) for name in ["hnswlib", "symphonyqg", "quiver"])
        show(theirs := {f"{library.name}: build, CPU s": library.built["build_cpu_s"] for library in [hnswlib, peer]})
        loads, fastest, rounds = [build.load() for build in builds], min(theirs.values()), range(arguments.rounds)
        show(*({"load and build: CPU s": cpu_s, "load and build: to the faster library": cpu_s / fastest} for cpu_s in loads))
        show_medians([build.bare_searches(peer) for build in builds] for _ in rounds)
        show_medians([{"the index alone: to SymphonyQG": ours.search_us() / peer.search_us()}] for _ in rounds)
        if arguments.payloads:
            flags = workloads.payload_flags(builds[0].server.scratch, data.points)
            for build in builds:
                build.load(*flags)
                workloads.load_hybrid(build.server, data.read("base"))
            show_medians([build.application_searches() | build.hybrid_searches() for build in builds] for _ in rounds)


if __name__ == "__main__":
    main()
