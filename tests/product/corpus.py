"""The model of a collection that is large enough to be searched through its index. It is searched by brute force."""

import dataclasses
from typing import NamedTuple

import numpy

NAME = "corpus"
#: The vector whose index is tested. Points may also have the dense vector `other` and the sparse vector `words`.
MAIN = "main"
METRICS, DATATYPES = ["Cosine", "Dot", "Euclid", "Manhattan"], ["float32", "float16", "uint8"]
QUANTIZATIONS = {
    "default": "Disabled",
    "scalar": {"scalar": {"type": "int8"}},
    "4 bits": {"product": {"compression": "x16"}},
    "1 bit": {"binary": {}},
}
#: Says whether the vectors and whether the links are on disk. With both, a dense vector has an IVF index.
STORAGES = {"memory": (False, False), "vectors on disk": (True, False), "links on disk": (False, True), "disk": (True, True)}
#: The rows of a multivector, and the number of words that the rows of one topic are near.
ROWS, WORDS = 16, 48


class Topic(NamedTuple):
    #: The typical distance of its points from its center. Centers have the length 1.
    spread: float = 0.7
    #: Its points vary mostly in this many directions, as real embeddings do. Independent components would defeat any index.
    directions: int = 6
    #: The topics of one era are shifted in the same direction, like the vectors of one embedding model.
    era: int = 0


@dataclasses.dataclass(frozen=True, eq=False)
class Corpus:
    """Copies of a model share this, so it is replaced and never changed."""

    #: The members of the step `load`, with the changes of later steps.
    settings: dict
    topics: dict = dataclasses.field(default_factory=dict)
    #: Maps each ID to the number of its topic and its vector.
    points: dict = dataclasses.field(default_factory=dict)
    #: The kinds of the last steps that changed points, each with the IDs.
    changes: tuple = ()
    next_id: int = 0

    @property
    def is_multi(self):
        return self.settings["multi"]

    @property
    def is_ivf(self):
        keeps_graph = (self.settings["metric"], self.settings["datatype"]) == ("Cosine", "uint8")
        return self.settings["storage"] == "disk" and not self.is_multi and not keeps_graph

    @property
    def needs_many_lists(self):
        """Under Dot, an IVF index ranks its lists poorly for bytes of unequal lengths. So few points are too few to make up for that."""
        has_equal_lengths = self.settings["lengths"] == "equal" and not self.settings["shifted"]
        return self.is_ivf and (self.settings["metric"], self.settings["datatype"]) == ("Dot", "uint8") and not has_equal_lengths

    @property
    def fewest(self):
        """With fewer points, the server would rather scan them than use the index."""
        return 1_000 if self.is_multi else 5_000

    def new_ids(self, count):
        return list(range(self.next_id, self.next_id + count))

    def ids_of(self, topic):
        return [point_id for point_id, point in self.points.items() if point[0] == topic]

    def topics_of(self, ids):
        return [self.points[point_id][0] for point_id in ids]

    def vectors_of(self, ids):
        return numpy.array([self.points[point_id][1] for point_id in ids])

    def with_topics(self, topics):
        return dataclasses.replace(self, topics=self.topics | topics)

    def with_settings(self, settings):
        return dataclasses.replace(self, settings=self.settings | settings)

    def with_points(self, ids, topics, random):
        points = dict(zip(ids, zip(topics, self.draw(topics, random), strict=True), strict=True))
        return dataclasses.replace(self, points=self.points | points, next_id=max(self.next_id, max(ids) + 1))

    def nudged(self, ids, random):
        """Moves the vectors of these points a little, toward new vectors of their topics."""
        topics, step = self.topics_of(ids), 1 if self.settings["datatype"] == "uint8" else 1 / 128
        vectors = ((0.8 * self.vectors_of(ids) + 0.2 * self.draw(topics, random)) / step).round() * step
        return dataclasses.replace(self, points=self.points | dict(zip(ids, zip(topics, vectors, strict=True), strict=True)))

    def without(self, ids):
        gone = set(ids)
        return dataclasses.replace(self, points={point_id: point for point_id, point in self.points.items() if point_id not in gone})

    def noting(self, kind, ids):
        return dataclasses.replace(self, changes=(*self.changes[-2:], (kind, ids)))

    def draw(self, topics, random):
        """Returns a new vector for each of these topics. Their components fit the datatype exactly."""
        size, topics = self.settings["size"], numpy.array(topics)
        vectors = numpy.empty((len(topics), *[ROWS] * self.is_multi, size))
        for number in numpy.unique(topics):
            vectors[topics == number] = self.draw_in(number, (topics == number).sum(), random)
        # Bytes are either shifted, like quantized embeddings, or have no negative values to begin with, like SIFT descriptors.
        is_byte, is_shifted = self.settings["datatype"] == "uint8", self.settings["shifted"]
        if is_byte and not is_shifted:
            vectors = abs(vectors)
        if self.settings["lengths"] == "equal":
            vectors *= 1.2 / numpy.linalg.norm(vectors, axis=-1, keepdims=True)
        else:
            vectors *= random.uniform(0.7, 1.3, (*vectors.shape[:-1], 1))
        vectors *= size**0.5
        if is_byte:
            return (128 + 24 * vectors if is_shifted else 48 * vectors).round().clip(0, 255).astype(numpy.float32)
        return ((128 * vectors).round().clip(-2047, 2047) / 128).astype(numpy.float32)

    def draw_in(self, number, count, random):
        size, (spread, directions, era) = self.settings["size"], self.topics[number]
        shape, shift = (numpy.random.default_rng([self.settings["seed"], *key]) for key in ((0, number), (1, era)))
        center = unit(shape, size) + 1.7 * unit(shift, size)
        if self.is_multi:
            words = center + spread * unit(shape, WORDS, size)
            return words[random.integers(WORDS, size=(count, ROWS))] + 0.4 * spread * unit(random, count, ROWS, size)
        offsets = random.normal(size=(count, directions)) @ unit(shape, directions, size) / directions**0.5
        return center + spread * (offsets + 0.2 * unit(random, count, size))

    def scores(self, queries):
        """Returns what the server must report for each query and each of `points`. Distances are negated, so more is always better."""
        metric, size = self.settings["metric"], self.settings["size"]
        # The first rows of all multivectors come first, because NumPy finds the maximum of whole blocks much faster.
        stored = self.vectors_of(self.points).reshape(len(self.points), -1, size).swapaxes(0, 1).reshape(-1, size).astype(float)
        if metric == "Cosine":
            stored, queries = (one / numpy.linalg.norm(one, axis=-1, keepdims=True) for one in (stored, queries))
        squares, columns = (stored**2).sum(axis=1), stored.T.astype(numpy.float32, order="C")

        def compare(rows):
            if metric == "Manhattan":
                return -numpy.array([abs(columns - row[:, None]).sum(axis=0) for row in rows])
            products = rows @ stored.T
            if metric == "Euclid":
                return 2 * products - squares - (rows.astype(float) ** 2).sum(axis=1)[:, None]
            return products

        if self.is_multi:
            scores = numpy.array([compare(query).reshape(ROWS, ROWS, -1).max(axis=1).sum(axis=0) for query in queries])
        else:
            scores = compare(queries)
        return -numpy.sqrt(abs(scores)) if metric == "Euclid" else scores


def unit(random, *shape):
    """Returns random vectors of the length 1."""
    vectors = random.normal(size=shape)
    return vectors / numpy.linalg.norm(vectors, axis=-1, keepdims=True)


def payload_of(point_id, topic):
    return {"topic": int(topic), "n": point_id % 10}


def sample(random, values, count):
    values = list(values)
    return random.choice(values, min(count, len(values)), replace=False).tolist()
