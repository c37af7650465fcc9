"""What happens to the corpus, a collection that is searched through its index.

A step has a seed instead of its points. It chooses them from the model, so it still makes sense when earlier steps are left out.
"""

import contextlib
import time

import numpy
import recall
from checks import wait_until_settled
from client import Client
from corpus import MAIN, NAME, QUANTIZATIONS, STORAGES, Corpus, Topic, payload_of, sample
from model import assume
from step import Step

#: The status is green only if nearly all vectors are indexed.
INDEXING = {"indexing_threshold": 1}
GRAPHS = {"m": [8, 12], "ef_construct": [64, 100]}
TOPICS = 10


def upsert(client, corpus, ids, wait=True):
    for begin in range(0, len(ids), 500):
        part = ids[begin : begin + 500]
        payloads = list(map(payload_of, part, corpus.topics_of(part)))
        batch = {"ids": part, "vectors": {MAIN: corpus.vectors_of(part).tolist()}, "payloads": payloads}
        client.rest.upsert(NAME, {"batch": batch}, wait=wait)


def set_other_vector(client, name, ids, random):
    def draw():
        values = random.integers(1, 100, 4).tolist()
        return {"indices": sample(random, range(50), 4), "values": values} if name == "words" else values

    client.rest.update_vectors(NAME, {"points": [{"id": point_id, "vector": {name: draw()}} for point_id in ids]})


def index_settings(settings):
    """Returns the settings of the vector that can be changed."""
    vectors_on_disk, links_on_disk = STORAGES[settings["storage"]]
    hnsw = {name: settings[name] for name in GRAPHS} | {"on_disk": links_on_disk}
    return {"on_disk": vectors_on_disk, "hnsw_config": hnsw, "quantization_config": QUANTIZATIONS[settings["quantization"]]}


def clients_of(stage):
    return [Client(node) for node in stage.members]


@contextlib.contextmanager
def indexing_deferred(client):
    client.rest.patch(NAME, {"optimizers_config": {"indexing_threshold": 0}})
    yield
    client.rest.patch(NAME, {"optimizers_config": INDEXING})


class CorpusStep(Step, abstract=True):
    uses_corpus = True
    #: Whether it begins with a complete index. Other steps meet the background work that earlier ones have caused.
    needs_index = False

    def draw(self, dice, model):
        self.seed = dice.getrandbits(24)

    def random(self):
        return numpy.random.default_rng(self.seed)

    def changed(self, corpus):
        """Returns the corpus after the step."""
        return corpus

    def apply(self, model):
        assume(model.corpus)
        model.corpus = self.changed(model.corpus)
        assume(model.corpus.fewest <= len(model.corpus.points) <= 2.5 * model.corpus.fewest)

    def prepare(self, stage, model):
        if self.needs_index:
            wait_until_settled(stage.members)
            recall.wait_until_indexed(clients_of(stage), model.corpus)


class Load(CorpusStep):
    """Creates the corpus. `generate.py` chooses the members of `settings` that are not drawn here."""

    def draw(self, dice, model):
        super().draw(dice, model)
        sizes = [16, 24, 32] if self.settings["multi"] else [16, 64, 64, 64, 100, 256]
        # Vectors of up to 16 dimensions are not quantized, and one bit for each of a few more would find too little.
        self.settings = {
            "size": dice.choice(sizes if self.settings["quantization"] == "default" else sizes[1:]),
            "lengths": dice.choice(["equal", "unequal"]),
            "indexes": dice.chance(0.7),
            **{name: dice.choice(values) for name, values in GRAPHS.items()},
            "shifted": dice.chance(0.7),
            **self.settings,
        }
        if Corpus(self.settings).needs_many_lists:
            self.settings |= {"lengths": "equal", "shifted": False}

    def loaded(self):
        corpus, random = Corpus(self.settings | {"seed": self.seed}, dict.fromkeys(range(TOPICS), Topic())), self.random()
        ids = corpus.new_ids(corpus.fewest * 6 // 5)
        return corpus.with_points(ids, random.integers(TOPICS, size=len(ids)).tolist(), random)

    def apply(self, model):
        assume(not model.corpus)
        model.corpus = self.loaded()

    def run(self, client, stage, model):
        corpus, settings = self.loaded(), self.settings
        vector = {"size": settings["size"], "distance": settings["metric"], "datatype": settings["datatype"]} | index_settings(settings)
        if settings["quantization"] == "default":
            del vector["quantization_config"]
        if corpus.is_multi:
            vector["multivector_config"] = {"comparator": "max_sim"}
        body = {"vectors": {MAIN: vector, "other": {"size": 4, "distance": "Euclid"}}, "sparse_vectors": {"words": {}}}
        body |= {"hnsw_config": {"full_scan_threshold": 10}, "optimizers_config": INDEXING, "replication_factor": model.nodes}
        client.rest.create(NAME, body | {"shard_number": 1})
        for field in ["topic", "n"] * settings["indexes"]:
            client.rest.create_index(NAME, field, "integer")
        upsert(client, corpus, list(corpus.points))


class SearchIndex(CorpusStep):
    """Searches on every node, either at once or with `indexed_only` when everything is indexed."""

    ways = ("indexed", "at_once")

    @property
    def needs_index(self):
        return self.via == "indexed"

    def run(self, client, stage, model):
        for one in clients_of(stage):
            recall.wait_for_conversion(one, model.corpus)
        recall.check_index(clients_of(stage), model.corpus, self.random(), self.needs_index)


class Upserts(CorpusStep, abstract=True):
    def run(self, client, stage, model):
        after = self.changed(model.corpus)
        upsert(client, after, after.changes[-1][1])


class Arrive(Upserts):
    """Adds the points of a new topic."""

    goes_with, topic, counts = ("leave",), Topic(), (400, 600)

    def changed(self, corpus):
        random, number = self.random(), max(corpus.topics) + 1
        ids = corpus.new_ids(random.choice(self.counts))
        corpus = corpus.with_topics({number: self.topic._replace(era=corpus.topics[number - 1].era)})
        return corpus.with_points(ids, [number] * len(ids), random).noting(self.do, ids)


class Crowd(Arrive):
    """Adds a topic of near-duplicates, whose cosines are above 0.99."""

    topic, counts, weight = Topic(spread=0.1, directions=16), (1000,), 0.5

    def changed(self, corpus):
        assume(not corpus.is_multi)
        return super().changed(corpus)


class Leave(CorpusStep):
    """Deletes a topic in two parts, so that the second meets the repair after the first. Then a few new points take its place."""

    goes_with, needs_index, weight = ("arrive",), True, 2

    def draw(self, dice, model):
        super().draw(dice, model)
        self.topic = max(model.corpus.topics) if dice.chance(0.7) else dice.pick(model.corpus.topics)
        self.pause_ms = dice.choice([0, 0, 1, 3, 10])

    def changed(self, corpus):
        assume(len(old := corpus.ids_of(self.topic)) >= 100)
        ids = corpus.new_ids(30)
        return corpus.without(old).with_points(ids, [self.topic] * len(ids), self.random()).noting(self.do, ids)

    def run(self, client, stage, model):
        old, after = model.corpus.ids_of(self.topic), self.changed(model.corpus)
        client.rest.delete(NAME, {"points": old[: -len(old) // 15]}, wait=False)
        time.sleep(self.pause_ms / 1000)
        client.rest.delete(NAME, {"points": old[-len(old) // 15 :]}, wait=False)
        upsert(client, after, after.changes[-1][1])


class Overwrite(Upserts):
    """Gives points new vectors, mostly of other topics."""

    def changed(self, corpus):
        random = self.random()
        ids = sample(random, corpus.points, random.choice([20, 200, 600]))
        return corpus.with_points(ids, corpus.topics_of(sample(random, corpus.points, len(ids))), random).noting(self.do, ids)


class Drift(Upserts):
    """Embeds most topics with another model, or adds as many again. The mean moves so far that the server quantizes the vectors anew."""

    ways, weight = ("overwrite", "add"), 0.5

    def changed(self, corpus):
        random, era = self.random(), max(topic.era for topic in corpus.topics.values()) + 1
        if self.via == "add":
            moved = {max(corpus.topics) + 1 + number: Topic(era=era) for number in range(TOPICS)}
            ids = corpus.new_ids(len(corpus.points) * 4 // 5)
            topics = random.choice(list(moved), len(ids)).tolist()
        else:
            moved, ids = {}, []
            for number in sample(random, corpus.topics, len(corpus.topics)):
                if len(ids) < 0.6 * len(corpus.points):
                    moved[number] = corpus.topics[number]._replace(era=era)
                    ids += corpus.ids_of(number)
            topics = corpus.topics_of(ids)
        return corpus.with_topics(moved).with_points(ids, topics, random).noting(self.do, ids)


class Purge(CorpusStep):
    """Adds points, and deletes as many of the older ones as a compaction needs. The next step meets the compaction, or its result."""

    weight = 0.5
    #: A shard is compacted when 1,024 points have been deleted for five seconds.
    COUNT = 1_300

    def draw(self, dice, model):
        super().draw(dice, model)
        self.pause_s = dice.choice([5, 5.5, 6.5])

    def states(self, corpus):
        random, ids = self.random(), corpus.new_ids(self.COUNT)
        grown = corpus.with_points(ids, corpus.topics_of(random.choice(list(corpus.points), len(ids))), random)
        # The points in the highest slots are moved.
        return grown, grown.without(sample(random, list(grown.points)[:-300], self.COUNT)).noting(self.do, ids[-300:])

    def changed(self, corpus):
        return self.states(corpus)[1]

    def run(self, client, stage, model):
        grown, after = self.states(model.corpus)
        upsert(client, grown, model.corpus.new_ids(self.COUNT))
        client.rest.delete(NAME, {"points": sorted(grown.points.keys() - after.points.keys())})
        time.sleep(self.pause_s)


class SetOther(CorpusStep):
    """Sets another vector of some points, up to three times. Their main vectors must stay in the index, even if nothing is indexed."""

    ways, needs_index, weight = ("words", "other"), True, 2

    def draw(self, dice, model):
        super().draw(dice, model)
        # A few changes start no repair, so the next steps find the index as they have left it.
        self.count, self.times, self.defer = dice.choice([15, 15, 300]), dice.choice([1, 2, 2, 3]), dice.chance(0.5)

    def changed(self, corpus):
        return corpus.noting(self.do, sample(self.random(), corpus.points, self.count))

    def run(self, client, stage, model):
        random, ids = self.random(), self.changed(model.corpus).changes[-1][1]
        with indexing_deferred(client) if self.defer else contextlib.nullcontext():
            for _ in range(self.times):
                set_other_vector(client, self.via, ids, random)
            recall.check_found(clients_of(stage), model.corpus, "while another vector changes", ids[-30:], indexed_only=True)


class Churn(CorpusStep):
    """Searches for points while their sparse vectors are set and their neighbors are overwritten, again and again."""

    needs_index, ROUNDS = True, 12

    def rounds(self, corpus):
        """Returns the points, and for each round the neighbors that it overwrites and the corpus after it."""
        random, known, rounds = self.random(), numpy.array(list(corpus.points)), []
        ids = sample(random, known, 8)
        rankings = known[numpy.argsort(-corpus.scores(corpus.vectors_of(ids)), kind="stable")]
        for _ in range(self.ROUNDS):
            neighbors = sorted({one for ranking in rankings for one in sample(random, ranking[:40], 16)} - set(ids))
            rounds.append((neighbors, corpus := corpus.nudged(neighbors, random)))
        return ids, rounds

    def changed(self, corpus):
        ids, rounds = self.rounds(corpus)
        return rounds[-1][1].noting(self.do, ids)

    def run(self, client, stage, model):
        ids, rounds = self.rounds(model.corpus)
        random, changing = self.random(), {one for neighbors, _ in rounds for one in neighbors}

        def write():
            for neighbors, state in rounds:
                upsert(client, state, neighbors, wait=False)
                set_other_vector(client, "words", ids, random)

        searches = recall.Searches(model.corpus.without(changing), model.corpus.vectors_of(ids))
        recall.check_found_during(stage.client(self.node - 1), searches, write)


class Retune(CorpusStep):
    """Changes a setting of the index. The old index must serve until the new one is complete."""

    ways, needs_index = (*GRAPHS, "quantization", "storage"), True

    def draw(self, dice, model):
        super().draw(dice, model)
        values = (GRAPHS | {"quantization": QUANTIZATIONS, "storage": STORAGES})[self.via]
        self.value = dice.pick(set(values) - {model.corpus.settings[self.via]})

    def changed(self, corpus):
        corpus = corpus.with_settings({self.via: self.value})
        assume(not corpus.needs_many_lists)
        return corpus

    def run(self, client, stage, model):
        before, after = model.corpus, self.changed(model.corpus)
        old, new = index_settings(before.settings), index_settings(after.settings)
        queries = before.vectors_of(sample(self.random(), before.points, 5))
        client.rest.patch(NAME, {"vectors": {MAIN: {name: value for name, value in new.items() if value != old[name]}}})
        # Both kinds of index serve a search with the smaller `hnsw_ef`.
        ef, until = min(map(recall.usual_ef, (before, after))), time.monotonic() + 0.5
        while time.monotonic() < until:
            for one in clients_of(stage):
                recall.require_index(before, recall.send(one, queries, ef)[1])


class CarryIndex(CorpusStep):
    """Takes the corpus through a snapshot, a fork, a copy or the archive. Later steps use the result, unless it is on another server."""

    ways, weight = ("elsewhere", "snapshot", "fork", "copy", "cold"), 2

    def prepare(self, stage, model):
        wait_until_settled(stage.members)

    def run(self, client, stage, model):
        path = f"/collections/{NAME}"
        if self.via == "cold":
            client.call("POST", f"{path}/offload", {})
        elif self.via == "copy":
            client.rest.create(NAME, {"init_from": {"collection": NAME}})
        elif self.via == "fork":
            client.rest.create("fork", {"init_from": {"collection": NAME, "fork": True}})
            client.rest.drop(NAME)
            client.rest.change_aliases([{"rename_collection": {"old_collection_name": "fork", "new_collection_name": NAME}}])
        else:
            file = client.download(f"{path}/snapshots/{client.call('POST', f'{path}/snapshots')['name']}")
            target = Client(stage.other_server) if self.via == "elsewhere" else stage.client(self.node - 1)
            target.upload(f"{path}/snapshots/upload", file)
            if self.via == "elsewhere":
                recall.wait_until_indexed([target], model.corpus)
                recall.check_index([target], model.corpus, self.random(), indexed_only=True)
