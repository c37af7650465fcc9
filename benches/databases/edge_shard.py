"""The process that holds a shard of Qdrant Edge. It reads pickled calls, and answers with the result and the CPU time of all calls."""

import pickle
import sys
import time

import qdrant_edge as edge  # type: ignore[import-not-found]


class Shard:
    def create(self, folder: str, dimensions: int) -> None:
        """Uses 8-bit quantization in memory and one large segment, which needs the least CPU time per search."""
        config = edge.EdgeConfig(
            vectors=edge.EdgeVectorParams(dimensions, edge.Distance.Cosine),
            quantization_config=edge.ScalarQuantizationConfig(edge.ScalarType.Int8, always_ram=True),
            optimizers=edge.EdgeOptimizersConfig(default_segment_number=1, max_segment_size=50_000_000, indexing_threshold=1),
        )
        self.shard = edge.EdgeShard.create(folder, config)
        # The graph gets additional links for the fields that are indexed before it is built.
        self.shard.update(edge.UpdateOperation.create_field_index("n", edge.IntegerIndexParams(lookup=False, range=True)))

    def upsert(self, ids: range, vectors: list[list[float]], numbers: list[int]) -> None:
        points = [edge.Point(id_, vector, {"n": n}) for id_, vector, n in zip(ids, vectors, numbers, strict=True)]
        self.shard.update(edge.UpdateOperation.upsert_points(points))

    def index(self) -> int:
        while self.shard.optimize():
            pass
        self.shard.flush()
        return int(self.shard.info().indexed_vectors_count)

    def close_on_disk(self, folder: str, dimensions: int) -> None:
        """Leaves the original vectors on disk from now on. The setting takes effect when the optimizer rewrites the segments."""
        self.shard.close()
        vectors = edge.EdgeVectorParams(dimensions, edge.Distance.Cosine, memory=edge.Memory.Cold)
        self.shard = edge.EdgeShard.load(folder, edge.EdgeConfig(vectors=vectors))
        self.index()
        self.shard.close()

    def open(self, folder: str) -> None:
        self.shard = edge.EdgeShard.load(folder)

    def search(self, vector: list[float], numbers: range | None, limit: int, ef: int) -> list[int]:
        only = None
        if numbers is not None:
            only = edge.Filter(must=[edge.FieldCondition("n", range=edge.RangeFloat(gte=numbers.start, lt=numbers.stop))])
        # All candidates are rescored, because the quantization would limit the recall otherwise.
        params = edge.SearchParams(hnsw_ef=ef, quantization=edge.QuantizationSearchParams(rescore=True, oversampling=ef / limit))
        request = edge.QueryRequest(limit, query=edge.Query.Nearest(vector), filter=only, params=params, with_payload=False)
        return [hit.id for hit in self.shard.query(request)]


def main() -> None:
    shard, seconds = Shard(), 0.0
    while True:
        method, arguments = pickle.load(sys.stdin.buffer)
        began = time.process_time()
        result = getattr(shard, method)(*arguments)
        seconds += time.process_time() - began
        pickle.dump((result, seconds), sys.stdout.buffer)
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()
