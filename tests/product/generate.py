"""Makes episodes from seeds, with the model alone. An episode is a list of turns, and a turn is a list of steps that race."""

import contextlib
import itertools

import races
import steps  # noqa: F401
from corpus import DATATYPES, METRICS, QUANTIZATIONS
from dice import Dice
from model import FORBIDDEN, REFUSED, Inapplicable, Model, Rejected, assume
from step import KINDS, parse

EVERYDAY = [name for name, kind in KINDS.items() if kind.role in ("write", "read")] + ["batch", "fill", "scroll", "search"]
TURNS = 40
#: With many more replicas, the heartbeats of an unoptimized build take all the CPU time that a busy machine has left.
REPLICAS_MAX = 12
#: The steps of an episode that searches indexes, between which it searches.
INDEX_STEPS = [name for name, kind in KINDS.items() if kind.uses_corpus and name not in ("load", "search_index")] + ["restart"]
INDEX_TURNS = 20
LAYOUTS = {
    "graph": {"multi": False, "storage": "memory"},
    "graph on disk": {"multi": False, "storage": "vectors on disk"},
    "IVF": {"multi": False, "storage": "disk"},
    "multivectors": {"multi": True, "storage": "memory"},
}
#: Consecutive seeds take these in turn.
COMBINATIONS = list(itertools.product(LAYOUTS, METRICS, DATATYPES, QUANTIZATIONS))
Dice(0).shuffle(COMBINATIONS)
#: The number of nodes, the combination and the steps of the short run's episodes. A step takes its first way, unless it names another.
INDEX_TOURS = [
    (1, "graph, Cosine, float32, default", "set_other restart:stop search_index set_other drift:add search_index retune:m"),
    (1, "graph, Cosine, float16, scalar", "crowd search_index" + " leave arrive" * 4 + " leave"),
    (1, "graph on disk, Dot, float32, 1 bit", "churn purge search_index:at_once carry_index:fork retune:storage"),
    (1, "IVF, Euclid, float16, 4 bits", "set_other:other carry_index:elsewhere overwrite retune:quantization restart:kill"),
    (1, "multivectors, Dot, uint8, default", "set_other drift search_index carry_index:copy"),
    (1, "multivectors, Cosine, float32, default", "arrive"),
    (3, "graph, Manhattan, uint8, default", "retune:ef_construct leave carry_index:snapshot set_other carry_index:cold"),
]
#: The members that the steps of those episodes have instead of random ones. With these, a step is most likely to do harm.
TOUR_MEMBERS = {"set_other": {"count": 15, "times": 2, "defer": True}, "leave": {"pause_ms": 0}}


def replicas_of(collection):
    return len(collection.keys) * collection.settings["shard_number"] * collection.settings["replication_factor"]


class Script:
    def __init__(self, seed, nodes, without, kinds=None):
        self.dice, self.model, self.turns = Dice(f"{seed} {nodes}"), Model(nodes), []
        kinds = kinds or [name for name, kind in KINDS.items() if not kind.uses_corpus]
        self.kinds = [name for name in kinds if nodes in KINDS[name].sizes and name not in without]

    def choose(self, kinds):
        kinds = [name for name in kinds if name in self.kinds]
        return self.dice.choices(kinds, [KINDS[name].weight for name in kinds])[0]

    def draw(self, kind, via):
        assume(kind in self.kinds)
        step = parse({"do": kind, "via": via or self.dice.choice(KINDS[kind].ways), "node": self.dice.randrange(self.model.nodes)})
        step.draw(self.dice, self.model)
        return step

    def add(self, *kinds, via=None):
        """Tries to add a turn with these kinds of steps. If `via` is given, the step must also be one that succeeds."""
        for _ in range(4):
            with contextlib.suppress(Inapplicable, Rejected):
                turn, before = [self.draw(kind, via) for kind in kinds], self.model
                assume(not via or turn[0].predict(before)[1] not in (REFUSED, FORBIDDEN))
                after = races.predict(before, turn)
                assume(sum(map(replicas_of, after.collections.values())) <= REPLICAS_MAX)
                self.model = after
                for step in self.dice.sample(turn, len(turn) - 1):
                    step.delay_ms = self.dice.choice([0, 0, 2, 5, 10, 20, 50, 150])
                self.turns.append([vars(step) for step in turn])
                if kinds == ("create",) and self.model is not before:
                    self.populate(turn[0])
                return True
        return False

    def populate(self, creation):
        for kind in ["create_key"] * self.dice.randint(2, 3) * creation.custom + ["fill"]:
            self.dice.focus = creation.name
            self.add(kind)

    def finish(self):
        return [*self.turns, [{"do": "check"}]]


class IndexScript(Script):
    def __init__(self, seed, nodes, without, combination, is_tour=False):
        super().__init__(f"index {seed}", nodes, without, [*INDEX_STEPS, "search_index"])
        layout, metric, datatype, quantization = combination
        settings = LAYOUTS[layout] | {"metric": metric, "datatype": datatype, "quantization": quantization}
        self.members = TOUR_MEMBERS if is_tour else {}
        if is_tour:
            settings |= {"size": 24 if settings["multi"] else 64, "m": 8, "shifted": True, "indexes": True}
        load = parse({"do": "load", "settings": settings})
        load.draw(self.dice, self.model)
        self.model = races.predict(self.model, [load])
        self.turns.append([vars(load)])

    def draw(self, kind, via):
        return parse(vars(super().draw(kind, via)) | self.members.get(kind, {}))

    def finish(self):
        self.add("search_index", via="indexed")
        return self.turns


def episode(seed, nodes, without=()):
    """Mixes reads and writes with only a few other kinds of steps, so that these meet each other often."""
    script = Script(seed, nodes, without)
    dice = script.dice
    featured = dice.sample([name for name in script.kinds if name not in EVERYDAY], 5)
    featured += [other for name in featured for other in KINDS[name].goes_with]
    featured = list(dict.fromkeys(featured + [name for name in ("offload", "restart") if dice.chance(0.5)]))
    racing = 0 if "race" in without else dice.choice([0.1, 0.5, 0.9])
    offloading = dice.choice([0, 0, 0.5])
    if "advance_clock" not in featured and dice.chance(0.4):
        script.add("move_archive")
    while len(script.turns) < TURNS:
        while not script.model.collections:
            script.add("create")
        kinds = [script.choose(featured if dice.chance(0.8) else EVERYDAY)]
        for _ in range(4 * dice.chance(racing)):
            other = script.choose(dice.choice([featured, featured, EVERYDAY, EVERYDAY, script.kinds]))
            if len(kinds) < 3 and all(KINDS[other].role in races.PARTNERS[KINDS[name].role] for name in kinds):
                kinds.append(other)
        if dice.chance(offloading) and script.turns[-1][0]["do"] != "offload":
            script.add("offload")
        if any(script.add(*kinds[:length]) for length in range(len(kinds), 0, -1)) and dice.chance(0.7):
            script.add("check" if dice.chance(0.15) else script.choose(EVERYDAY))
    return script.finish()


def tours(nodes, without=()):
    """Yields episodes that together take every kind of step in every way. Three nodes take the steps that one cannot."""
    kinds = {name: kind for name, kind in KINDS.items() if kind.sizes[0] == nodes and not kind.uses_corpus and name not in without}
    wanted = [(name, via) for name, kind in kinds.items() for via in kind.ways]
    Dice(0).shuffle(wanted)
    for seed in range(100):
        script, count = Script(f"tour {seed}", nodes, without), len(wanted)
        for name, via in list(wanted):
            if len(script.turns) > TURNS:
                break
            if not script.model.collections:
                script.add("create")
            for helper in [*KINDS[name].goes_with, None]:
                if script.add(name, via=via):
                    wanted.remove((name, via))
                    script.add(script.choose([*EVERYDAY, "offload", "check"]))
                    break
                script.add(helper)
        if len(wanted) < count:
            yield script.finish()
    assert without or not wanted, f"no episode has these steps: {wanted}"


def index_episode(seed, nodes, without=()):
    """Returns a name and an episode that changes the corpus with a few kinds of steps, and searches it in between."""
    combination = COMBINATIONS[seed % len(COMBINATIONS)]
    script = IndexScript(seed, nodes, without, combination)
    dice = script.dice
    featured = dice.sample(INDEX_STEPS, 4)
    featured += [other for name in featured for other in KINDS[name].goes_with]
    for _ in range(INDEX_TURNS):
        kinds = [name for name in (featured if dice.chance(0.7) else INDEX_STEPS) if name not in without]
        if kinds and script.add(script.choose(kinds)) and dice.chance(0.4):
            script.add("search_index", via="indexed" if dice.chance(0.7) else "at_once")
    return f"index seed {seed} ({', '.join(combination)})", script.finish()


def index_tours(nodes, without=()):
    """Yields names and episodes that together take every step on the corpus in every way."""
    taken = set()
    for number, (size, combination, words) in enumerate(INDEX_TOURS):
        script = IndexScript(f"tour {number}", size, without, combination.split(", "), is_tour=True)
        for kind, _, via in (word.partition(":") for word in words.split()):
            assert script.add(kind, via=via or KINDS[kind].ways[0]) or without, f"index tour {number} cannot take {kind}"
        taken |= {(step["do"], step.get("via")) for (step,) in script.finish()}
        if size == nodes:
            yield f"index tour {number} ({combination})", script.turns
    wanted = {(name, via) for name in [*INDEX_STEPS, "search_index"] for via in KINDS[name].ways}
    assert without or wanted <= taken, f"no episode has these steps: {wanted - taken}"
