"""Decides whether the results of steps that ran at the same time are those of some serial order."""

import itertools
import json

from checks import assert_equal, read_aliases, read_points, read_schema, soon, wait_until_settled
from client import Client
from model import assume

#: The result of a step that may or may not have taken effect.
UNKNOWN = "unknown"
#: The roles that can race. A read of several points, and a sequence of requests, may see a part of another change.
PARTNERS = {
    "write": {"write", "schema", "background", "fault"},
    "schema": {"write", "schema", "read", "background", "fault"},
    "read": {"schema", "background", "fault"},
    "sequence": {"background"},
    "background": {"write", "schema", "read", "sequence", "background", "fault"},
    "fault": {"write", "schema", "read", "background"},
    None: set(),
}


def can_race(one, other):
    if "outage" in (one.do, other.do) and not (one.tolerates_outage or other.tolerates_outage):
        return False
    # A tenant's write skips a point that becomes shared during the request, whereas either serial order would write or refuse it.
    if one.role == other.role == "write" and (one.token or other.token):
        return False
    # A vector disappears from one shard after another, so a filter on it may select only some of its points.
    for drop, read in ((one, other), (other, one)):
        if drop.do == "drop_vector" and read.role == "read" and f'"has_vector": "{drop.vector}"' in json.dumps(vars(read)):
            return False
    # A copy reserves its new name before there is a collection that a recovery could replace.
    if {one.do, other.do} == {"copy", "recover"} and one.to == other.to:
        return False
    return other.role in PARTNERS[one.role] and (one.do != other.do or one.role == "write")


def serial_orders(model, steps):
    """Yields the final model and the result of each step, for every order. The given order comes first."""
    for order in itertools.permutations(steps):
        state, results = model, {}
        for step in order:
            state, results[step] = step.predict(state)
        yield state, results


def predict(model, steps):
    """Returns the model after the steps in the given order. It raises `Inapplicable` unless every possible outcome is defined."""
    assume(all(can_race(*pair) for pair in itertools.combinations(steps, 2)))
    return list(serial_orders(model, steps))[0][0]


def explains(model, expected, step, result):
    """Returns whether a step's result fits the serial order whose results are `expected`.

    A retrieval directly before the drop of a vector may see each point as it is before the drop, or as it is after it.
    """
    wanted, order = expected[step], list(expected)
    earlier, later = order[: order.index(step)], order[order.index(step) + 1 :]
    overlaps_drop = step.do == "retrieve" and later and later[0].do == "drop_vector"
    if not overlaps_drop or not isinstance(wanted, dict) or not isinstance(result, dict):
        return wanted == result
    _, swapped = next(serial_orders(model, [*earlier, later[0], step]))
    return result.keys() == wanted.keys() and all(point in (wanted[at], swapped[step][at]) for at, point in result.items())


def possible_models(model, results):
    """Returns the final models of the orders that explain the results."""
    known = {step: result for step, result in results.items() if result != UNKNOWN}
    unknown = [step for step in results if step not in known]
    models = [
        state
        for count in range(len(unknown) + 1)
        for applied in itertools.combinations(unknown, count)
        for state, expected in serial_orders(model, [*known, *applied])
        if all(explains(model, expected, step, result) for step, result in known.items())
    ]
    if not models:
        _, expected = next(serial_orders(model, known))
        assert_equal("result", *({(at, step.do): one[step] for at, step in enumerate(known)} for one in (known, expected)))
    return models


def outline(collections, aliases):
    return {name: one.settings | {"keys": one.keys} for name, one in collections.items()} | {"aliases": aliases}


def observe(stage, models):
    """Returns the model that has come true. It reads only what differs between the models, so that other shards stay cold."""
    client, outlines = stage.client(), [outline(one.collections, one.aliases) for one in models]
    if any(one != outlines[0] for one in outlines):
        stage.heal()
        found = soon(lambda: read_outline(stage.members))
        models = [model for model, one in zip(models, outlines, strict=True) if one == found]
        if not models:
            assert_equal("schema for any serial order", found, outlines[-1])
    model = models[-1].copy()
    model.saved = {at: state for at, state in model.saved.items() if all(one.saved.get(at) == state for one in models)}
    for name, collection in model.collections.items():
        versions = [one.collections[name] for one in models]
        if any((one.origin, one.added) != (collection.origin, collection.added) for one in versions):
            collection.origin = f"one of {[one.origin for one in versions]}"
        if any(one.points != collection.points for one in versions):
            # This write selects nothing, but it follows any write with an unknown outcome that is still in a log.
            for key in collection.keys:
                client.rest.delete(name, {"filter": {"must": {"key": "n", "match": {"value": -1}}}, "shard_key": key})
            collection.points = read_points(client, name, collection.keys)
            # Each shard has its own order, and the model does not know the shard of a point.
            for at in set(collection.points).union(*(one.points for one in versions)):
                found, allowed = collection.points.get(at), [one.points.get(at) for one in versions]
                assert found in allowed, f"wrong point for any serial order\n  {name} {at} is {found}, but should be one of {allowed}"
    return model


def read_outline(nodes):
    """Returns the schema on which all nodes agree."""
    clients = [Client(node) for node in nodes]
    # This change has no effect, but it follows any change that a killed node has left in the log.
    clients[0].rest.change_aliases([{"delete_alias": {"alias_name": "none"}}])
    wait_until_settled(nodes)
    first, *others = [outline({name: read_schema(one, name) for name in one.rest.collections()}, read_aliases(one)) for one in clients]
    for other in others:
        assert_equal("schema on one node", other, first)
    return first
