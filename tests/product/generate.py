"""Makes episodes from seeds, with the model alone. An episode is a list of turns, and a turn is a list of steps that race."""

import contextlib

import races
import steps  # noqa: F401
from dice import Dice
from model import FORBIDDEN, REFUSED, Inapplicable, Model, Rejected, assume
from step import KINDS, parse

EVERYDAY = [name for name, kind in KINDS.items() if kind.role in ("write", "read")] + ["batch", "fill", "scroll", "search"]
TURNS = 40
#: With many more replicas, the heartbeats of an unoptimized build take all the CPU time that a busy machine has left.
REPLICAS_MAX = 12


def replicas_of(collection):
    return len(collection.keys) * collection.settings["shard_number"] * collection.settings["replication_factor"]


class Script:
    def __init__(self, seed, nodes, without):
        self.dice, self.model, self.turns = Dice(f"{seed} {nodes}"), Model(nodes), []
        self.kinds = [name for name, kind in KINDS.items() if nodes in kind.sizes and name not in without]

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
    wanted = [(name, via) for name, kind in KINDS.items() if kind.sizes[0] == nodes and name not in without for via in kind.ways]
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
