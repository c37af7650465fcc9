"""The base of all steps. A step is a JSON object, whose member `do` names its class and whose other members become its attributes."""

import re

from model import Rejected

KINDS = {}


class Step:
    #: The ways to send the step, of which its member `via` has one.
    ways = ("rest",)
    #: The sizes of the deployments in which it can run.
    sizes = (1, 3)
    #: Decides which steps it can race with (see `races.PARTNERS`). Without a role, it always runs alone.
    role = None
    #: Kinds of steps that make this one possible or interesting. Its episodes have these too.
    goes_with = ()
    #: How often it is chosen within an episode. Slow steps have less.
    weight = 1
    #: If false, a node that is down is started first.
    tolerates_outage = False
    #: Whether it can abort a copy or a resharding that races with it.
    aborts_others = False
    #: Whether it belongs to the episodes that search indexes, which have a corpus instead of small collections.
    uses_corpus = False
    node, via, token = 0, "rest", None

    def __init_subclass__(cls, abstract=False):
        if not abstract:
            KINDS[re.sub(r"\B([A-Z])", r"_\1", cls.__name__).lower()] = cls

    def __init__(self, members):
        vars(self).update(members)

    def draw(self, dice, model):
        """Sets the step's members to random values."""

    def apply(self, model):
        """Changes the model, and returns what `run` must return. It may raise `Rejected` or `Inapplicable`."""

    def prepare(self, stage, model):
        """Waits for what the step needs, before any step of its race begins."""

    def run(self, client, stage, model):
        """Takes the step on the product. `model` is the state before it."""
        raise NotImplementedError

    def predict(self, model):
        """Returns the next model and the expected result."""
        after = model.copy()
        try:
            return after, self.apply(after)
        except Rejected as rejection:
            return model, rejection.args[0]


def parse(members):
    return KINDS[members["do"]](members)
